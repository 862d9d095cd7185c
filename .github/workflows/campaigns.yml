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
    runs-on: ubuntu-24.04
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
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
    runs-on: ubuntu-24.04
    # The tests mount, and create network namespaces.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          # The last release is built from the history.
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
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        if: always()
        with:
          name: logs-${{ matrix.name }}
          path: |
            target/campaign.log
            target/chaos
            target/tmpfs
            target/fuzz/*.log
            target/kernels/*.log
            target/tools/sets/*.log
