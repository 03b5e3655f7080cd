name: check

on:
  push:
    branches: [main]
  pull_request:
  # New advisories appear without a change of the source.
  schedule:
    - cron: "17 2 * * *"

permissions:
  contents: read

concurrency:
  group: check-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  check:
    if: github.event_name != 'schedule'
    # No job container: Docker's default seccomp profile would leave io_uring untested.
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 240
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
      # The second tier needs etcd and Chromium, which the Arm runner lacks.
      - name: The README's tests and the default gate
        if: runner.arch != 'X64'
        run: .ci/run
      - name: The same, and the second tier for the changed files
        if: runner.arch == 'X64'
        env:
          BASE: ${{ github.event.pull_request.base.sha || github.event.before }}
        # After a forced push, the clone lacks the previous commit. The first commit selects the whole tier.
        run: |
          git cat-file -e "$BASE^{commit}" || BASE=$(git rev-list --max-parents=0 HEAD | tail -n 1)
          .ci/run --changed "$BASE"
      - name: Save the logs
        if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: check-logs-${{ matrix.runner }}
          path: target/check

  dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Advisories and licences
        run: |
          drills/servers/tools install cargo-deny
          target/servers/bin/cargo-deny --workspace --locked check advisories licenses sources
