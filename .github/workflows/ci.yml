name: CI
on:
  push:
    branches: ['**']
  pull_request:
  # release.yml runs the checks of a tag.
  workflow_call:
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
        part: [short, rest, guide, upgrade]
    runs-on: ubuntu-24.04
    # The tests mount, and create network namespaces.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          # The last release is built from the history.
          fetch-depth: 0
          persist-credentials: false
      - run: git config --global --add safe.directory "$PWD" && rustup component add clippy rustfmt && mkdir -p target
      - uses: actions/cache@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
        with:
          path: |
            /usr/local/cargo/registry
            target/debug
            target/releases
            target/tools/bin
            target/tools/.crates*
          key: ${{ matrix.part }}-${{ hashFiles('Cargo.*', 'scripts/lib/*', '.github/workflows/ci.yml') }}
      - run: .ci/run "$PART" 2>&1 | tee target/ci.log
        env:
          PART: ${{ matrix.part }}
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        if: always()
        with:
          name: logs-${{ matrix.part }}
          path: |
            target/ci.log
            target/tmpfs
  # Not a part of .ci/run, which must work without access to GitHub.
  advisories:
    runs-on: ubuntu-24.04
    container: rust:1.100-bookworm
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/cache@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
        with:
          path: target/tools
          key: advisories-${{ hashFiles('scripts/lib/install.sh') }}
      - run: scripts/campaigns/advisories
