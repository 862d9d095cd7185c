version: 2
updates:
  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
    groups:
      actions:
        patterns: ['*']
  - package-ecosystem: cargo
    directory: /
    schedule:
      interval: monthly
    groups:
      crates:
        update-types: [minor, patch]
    # Cargo.toml says why these stay.
    ignore:
      - dependency-name: bincode
        versions: ['>= 3']
      - dependency-name: foldhash
