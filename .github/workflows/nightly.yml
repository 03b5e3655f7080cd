name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # The full gate exceeds the six hours of one job. Each job takes every sixth part, and the soak drill has its own.
  full:
    strategy:
      fail-fast: false
      matrix:
        share: [1, 2, 3, 4, 5, 6, soak]
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          fetch-depth: 0
      # The oldest supported version: `rust-version` in Cargo.toml.
      - name: Install Rust
        run: |
          rustup toolchain install 1.100 --profile minimal --component clippy,rustfmt
          rustup default 1.100
      - uses: actions/setup-python@v6
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25
      # Otherwise the gate skips the parts that trace a process or mount a small disk.
      - name: Allow ptrace and user namespaces
        run: sudo sysctl kernel.yama.ptrace_scope=0 kernel.apparmor_restrict_unprivileged_userns=0
      # The second tier needs it for nginx, RabbitMQ and Kubernetes.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: A share of the full gate
        shell: bash
        env:
          SHARE: ${{ matrix.share }}
        run: |
          parts=soak
          if [ "$SHARE" != soak ]; then
            parts=$(drills/check --full --list | grep -vxE 'soak|first use|power-dm, guest.*' | sed -n "$SHARE~6p" | paste -sd '|')
          fi
          drills/check --full --only "^($parts)$"
      - name: Save the logs
        if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs-${{ matrix.share }}
          path: target/check

  # The guest runs Debian's kernel for x86-64. It is emulated, so the container needs no privileges.
  guest:
    runs-on: ubuntu-24.04
    container: rust:1.100-bookworm
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Power cuts in a guest
        run: |
          rustup component add clippy
          drills/check --full --only '^power-dm, guest'

  # The README's commands, for an ordinary user of the newest Ubuntu LTS and the newest stable Rust.
  first-use:
    runs-on: ubuntu-24.04
    container: ubuntu:latest
    timeout-minutes: 60
    steps:
      - name: Install the README's prerequisites
        run: apt-get update && apt-get install -y --no-install-recommends build-essential git curl ca-certificates
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Run and test
        run: |
          useradd --create-home user
          cp -r . /home/user/ankusa
          chown -R user: /home/user
          su - user -c 'curl -sSf https://sh.rustup.rs | sh -s -- -y --profile minimal'
          su - user -c ankusa/drills/manual/first-use
