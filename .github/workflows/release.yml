name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: write

jobs:
  release:
    # The binary needs the build host's glibc or a newer one.
    runs-on: ubuntu-22.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Install the tools
        run: |
          rustup toolchain install 1.95 --profile minimal --component rust-docs
          rustup default 1.95
          sudo apt-get update
          sudo apt-get install -y gcc g++ make pkg-config libssl-dev dpkg-dev podman
      - uses: azure/setup-helm@v4
      - name: Build the packages, the image and the chart
        run: engine/packaging/release "${GITHUB_REF_NAME#v}"
      - name: Create a draft of the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." target/release-files/*
