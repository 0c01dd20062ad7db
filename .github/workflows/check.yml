name: check

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  check:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    # .ci/run installs Debian's packages as root. The tests leave children behind, which --init reaps. They also
    # create namespaces and mount disk images, whose loop devices appear only in the host's /dev.
    container:
      image: rust:1.100.1-bookworm
      options: --init --privileged
      volumes:
        - /dev:/dev
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          cache: false
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: actions/cache@v6
        with:
          path: |
            /usr/local/cargo/registry
            ~/.cache/metawatch
            ~/go/bin
          key: check-${{ hashFiles('Cargo.lock', 'Cargo.toml', '.ci/run', '.ci/lint', '.github/workflows/check.yml') }}
      - name: Install Python with pip, mkfs.ext4 and systemd-analyze
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          apt-get update -q
          apt-get install -yq --no-install-recommends e2fsprogs python3-venv systemd
          # Debian's Python is older than .python-version, so it only runs uv, which downloads that version.
          python3 -m venv /opt/uv
          /opt/uv/bin/pip install uv
          /opt/uv/bin/uv venv --seed /opt/python
          echo /opt/python/bin >>"$GITHUB_PATH"
      - name: Fail if a test is skipped for lack of privileges
        run: sed -i '/rights to mount/d; /cannot make network namespaces/d' .ci/skips
      - run: bash .ci/run

  advisories:
    uses: ./.github/workflows/advisories.yml
