name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: write

jobs:
  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Install Rust
        run: |
          rustup toolchain install 1.100 --profile minimal --component rust-docs
          rustup default 1.100
      - uses: azure/setup-helm@v4
      # The binary needs the container's glibc or a newer one. Podman needs the privileges and the volume.
      - name: Build the packages, the image and the chart
        run: |
          docker run --detach --name build --privileged --volume /var/lib/containers --volume "$PWD:/src" --workdir /src \
            --volume "$(rustc --print sysroot):/opt/rust:ro" --volume "$(command -v helm):/usr/bin/helm:ro" \
            --env PATH=/opt/rust/bin:/usr/sbin:/usr/bin ubuntu:22.04 sleep infinity
          docker exec build drills/servers/tools packages gcc g++ make pkg-config libssl-dev dpkg-dev podman python3 git ca-certificates
          docker exec build git config --global safe.directory /src
          docker exec build engine/packaging/release "${GITHUB_REF_NAME#v}"
      - name: Create a draft of the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." target/release-files/*
