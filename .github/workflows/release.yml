name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: write

jobs:
  advisories:
    permissions:
      contents: read
    uses: ./.github/workflows/advisories.yml

  test:
    permissions:
      contents: read
    uses: ./.github/workflows/test.yml

  release:
    needs: [advisories, test]
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Get the tools
        run: |
          rustup default "$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)"
          sudo apt-get update
          sudo apt-get install -y --no-install-recommends rpm
      - name: Make the release
        run: cli/package/release --tag "$GITHUB_REF_NAME"
      - name: Attach it to a draft
        run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "skein $GITHUB_REF_NAME" --notes "See CHANGELOG.md." target/dist/*
        env:
          GH_TOKEN: ${{ github.token }}
