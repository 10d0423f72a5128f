# Runs the checks that take too long to gate a change with .ci/nightly, which contributors can also run locally.
name: nightly

on:
  schedule:
    - cron: "23 2 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        stage: [features, cross, crates, tests, upgrade, sweep]
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      # The same container as in ci.yml, which explains the options.
      image: rust:1.100-bookworm
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v7
        with:
          # The rolling upgrade test builds an earlier commit.
          fetch-depth: 0
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - name: Test
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup component add clippy rustfmt
          .ci/nightly ${{ matrix.stage }}
