name: Advisories

on:
  push:
    branches: [main]
  pull_request:
    paths: [Cargo.lock, deny.toml, .github/workflows/advisories.yml]
  # An advisory can appear for code that has not changed.
  schedule:
    - cron: "17 5 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Get the tools
        run: |
          rustup default stable
          cargo install --locked --debug cargo-deny@0.20.2
      - name: Check the dependencies against RustSec
        run: cargo deny --locked --all-features check advisories
