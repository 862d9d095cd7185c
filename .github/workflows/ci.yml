name: CI
on:
  push:
  pull_request:
  schedule:
    - cron: '0 2 * * 0'
permissions:
  contents: read
jobs:
  test:
    runs-on: ubuntu-latest
    # The tests mount, and create network namespaces.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v4
        with:
          # Earlier releases are built from the history.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$PWD" && rustup component add clippy rustfmt
      - run: .ci/run
        if: github.event_name != 'schedule'
      - run: scripts/campaigns/all
        if: github.event_name == 'schedule'
