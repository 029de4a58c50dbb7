name: CI

on:
  push:
    branches: [main]
  pull_request:
  # New advisories appear without any change here.
  schedule:
    - cron: "17 4 * * 1"

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  # .ci/run installs Debian's packages. This container has no Docker engine, so the test of Compose is in the next job.
  checks:
    strategy:
      fail-fast: false
      matrix:
        run: [".ci/run && .ci/run doc", ".ci/run production && .ci/run chart"]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: rust:1.100-bookworm
      # The tests of full disks mount file systems.
      options: --init --privileged
    steps:
      - uses: actions/checkout@v4
      - run: rustup component add clippy rustfmt
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: .ci/prepare-container
      - run: ${{ matrix.run }}

  containers-and-advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install 1.100 --profile minimal && rustup default 1.100
      - run: .ci/run advisories containers

  # .ci/run needs Linux, so this job runs the README's two commands.
  macos:
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install 1.100 --profile minimal && rustup default 1.100
      - run: cargo run --locked -- quickstart
      - run: cargo test --workspace --locked --no-fail-fast
