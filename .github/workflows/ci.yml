name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * *"

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  unprivileged:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
      - run: rustup default 1.100
      - uses: Swatinem/rust-cache@v2
      - run: cargo test --locked

  clusters:
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
        # Every night, four machines of each architecture share all tests.
        slice: ${{ fromJSON(github.event_name == 'schedule' && '[1, 2, 3, 4]' || '[0]') }}
    # The tests use Debian's packages, and create namespaces, cgroups and loop devices.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --cgroupns=host --tmpfs /dev/shm:exec,size=8g
    steps:
      - uses: actions/checkout@v5
        with:
          # The upgrade tests build earlier releases.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-nextest
      - uses: Swatinem/rust-cache@v2
      - run: bash .ci/run
        if: matrix.slice == 0
      - run: cargo xtask test --all --slice ${{ matrix.slice }}/4
        if: matrix.slice != 0
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: test-logs-${{ runner.arch }}-${{ matrix.slice }}
          path: |
            target/test-logs
            target/nextest/*/junit.xml

  dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-deny
      - run: cargo deny check
