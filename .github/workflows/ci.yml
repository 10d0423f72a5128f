# Runs the checks and tests that gate a change with .ci/run, which contributors can also run locally.
name: ci

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 50
    container:
      image: rust:1.100-bookworm
      # Tests mount file systems on loop devices and create network namespaces. Tests of `kill -9` need an init that
      # reaps orphans.
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - name: Test
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup component add clippy rustfmt
          .ci/run

  # Runs the quick tests, as described in the README. Tests that need Linux are ignored here.
  macos:
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
      - name: Test
        run: |
          rustup default 1.100
          ulimit -n 4096
          cargo test --locked --no-fail-fast
