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
        part: [short, rest, tools, api, upgrade]
    runs-on: ubuntu-latest
    # The tests mount, and create network namespaces.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@34e114876b0b11c390a56381ad16ebd13914f8d5 # v4.3.1
        with:
          # Earlier releases are built from the history.
          fetch-depth: 0
          persist-credentials: false
      - run: git config --global --add safe.directory "$PWD" && rustup component add clippy rustfmt && mkdir -p target
      - uses: actions/cache@0057852bfaa89a56745cba8c7296529d2fc39830 # v4.3.0
        with:
          path: |
            /usr/local/cargo/registry
            target/debug
            target/quickstart
            target/releases
            target/tools/bin
            target/tools/.crates*
          key: ${{ matrix.part }}-${{ hashFiles('Cargo.*', 'scripts/lib/*', '.github/workflows/ci.yml') }}
      - run: .ci/run "$PART" 2>&1 | tee target/ci.log
        env:
          PART: ${{ matrix.part }}
      - uses: actions/upload-artifact@ea165f8d65b6e75b540449e92b4886f43607fa02 # v4.6.2
        if: always()
        with:
          name: logs-${{ matrix.part }}
          path: |
            target/ci.log
            target/tmpfs
            target/tools/sets/*.log
  # Not a part of .ci/run, which must work without access to GitHub.
  advisories:
    runs-on: ubuntu-latest
    container: rust:1.95-bookworm
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@34e114876b0b11c390a56381ad16ebd13914f8d5 # v4.3.1
        with:
          persist-credentials: false
      - uses: actions/cache@0057852bfaa89a56745cba8c7296529d2fc39830 # v4.3.0
        with:
          path: target/tools
          key: advisories-${{ hashFiles('scripts/lib/install.sh') }}
      - run: scripts/campaigns/advisories
