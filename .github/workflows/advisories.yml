name: advisories

# This needs the RustSec database, and can fail without any change of ours. So it is not part of .ci/run, and also
# runs every week.
on:
  schedule:
    - cron: "17 5 * * 1"
  workflow_call:

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    container:
      image: rust:1.100.1-bookworm
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: cargo install --debug --locked cargo-deny@0.19.0
      - run: cargo deny --locked check --config .ci/deny.toml advisories
