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
    # .ci/run installs Debian's packages as root. The tests leave children behind, which --init reaps.
    container:
      image: rust:1-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: stable
          cache: false
      - uses: actions/setup-node@v5
        with:
          node-version: 24
      - name: Install Python with pip, and systemd-analyze
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          apt-get update -q
          apt-get install -yq --no-install-recommends python3-venv systemd
          python3 -m venv /opt/python
          echo /opt/python/bin >>"$GITHUB_PATH"
      - run: bash .ci/run

  # This needs the database of RustSec, and can fail without any change of ours. So it is no part of .ci/run.
  advisories:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    container:
      image: rust:1-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: cargo install --debug --locked cargo-deny@0.19.0
      - run: cargo deny --locked check --config .ci/deny.toml advisories
