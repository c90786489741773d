# Runs .ci/run on each pull request.
name: ci

on:
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  ci:
    runs-on: ubuntu-24.04
    container:
      # The tests install Debian's packages. The Rust version is fixed, since a new Clippy lint would fail the run.
      image: rust:1.95-bookworm
      # Tests mount file systems on loop devices, create network namespaces, and need an init that reaps orphans.
      options: --privileged --init --volume /dev:/dev
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The upgrade tests build the previous release from the history.
          fetch-depth: 0
      - uses: actions/setup-node@v5
        with:
          node-version: 20
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: git config --system --add safe.directory "$PWD"
      - run: .ci/run
