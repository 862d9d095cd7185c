name: Campaigns
on:
  schedule:
    - cron: '0 2 * * 0'
  workflow_dispatch:
permissions:
  contents: read
defaults:
  run:
    # Naming the shell sets pipefail, so tee hides no failure.
    shell: bash
jobs:
  list:
    runs-on: ubuntu-latest
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@34e114876b0b11c390a56381ad16ebd13914f8d5 # v4.3.1
        with:
          persist-credentials: false
      - id: list
        run: |
          names=$(scripts/campaigns/all --list | jq --raw-input . | jq --slurp --compact-output .)
          echo "names=$names" >>"$GITHUB_OUTPUT"
          echo "::warning::skipped campaigns: $SKIP"
        env:
          # Its nodes need cgroup v1, and GitHub's runners have v2.
          SKIP: kubernetes
  campaign:
    name: ${{ matrix.name }}
    needs: list
    strategy:
      fail-fast: false
      matrix:
        name: ${{ fromJSON(needs.list.outputs.names) }}
    runs-on: ubuntu-latest
    # The tests mount, and create network namespaces.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@34e114876b0b11c390a56381ad16ebd13914f8d5 # v4.3.1
        with:
          # Earlier releases are built from the history.
          fetch-depth: 0
          persist-credentials: false
      - run: git config --global --add safe.directory "$PWD" && mkdir -p target
      # Other versions of GNU coreutils come from conda-forge.
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        if: matrix.name == 'tools'
        with:
          init-shell: none
      - run: scripts/campaigns/all --only "$NAME" 2>&1 | tee target/campaign.log
        env:
          NAME: ${{ matrix.name }}
      - uses: actions/upload-artifact@ea165f8d65b6e75b540449e92b4886f43607fa02 # v4.6.2
        if: always()
        with:
          name: logs-${{ matrix.name }}
          path: |
            target/campaign.log
            target/chaos
            target/tmpfs
            target/fuzz/*.log
            target/kernels/*.log
            target/releases/*/tests.log
            target/tools/sets/*.log
