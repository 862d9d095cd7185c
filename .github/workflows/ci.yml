name: CI
on:
  push:
  pull_request:
  schedule:
    - cron: '0 2 * * 0'
permissions:
  contents: read
defaults:
  run:
    # Naming the shell sets pipefail, so tee hides no failure.
    shell: bash
jobs:
  check:
    name: ${{ matrix.part }}
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(github.event_name == 'schedule' && '["campaigns"]' || '["short", "rest", "tools", "api", "upgrade"]') }}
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
      - run: git config --global --add safe.directory "$PWD" && rustup component add clippy rustfmt && mkdir -p target
      - uses: actions/cache@v4
        if: matrix.part != 'campaigns'
        with:
          path: |
            /usr/local/cargo/registry
            target/debug
            target/quickstart
            target/releases
            target/tools/bin
            target/tools/.crates*
          key: ${{ matrix.part }}-${{ hashFiles('Cargo.*', 'scripts/lib/*', '.github/workflows/ci.yml') }}
      - run: .ci/run ${{ matrix.part }} 2>&1 | tee target/ci.log
        if: matrix.part != 'campaigns'
      - run: scripts/campaigns/all 2>&1 | tee target/ci.log
        if: matrix.part == 'campaigns'
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: logs-${{ matrix.part }}
          path: |
            target/ci.log
            target/chaos
            target/tmpfs
            target/fuzz/*.log
            target/kernels/*.log
            target/releases/*/tests.log
            target/tools/sets/*.log
