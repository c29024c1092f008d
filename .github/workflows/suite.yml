# Runs one of the scripts in .ci on Debian, for merge-check.yml and long-suite.yml, and keeps the logs of failed tests.

name: suite

on:
  workflow_call:
    inputs:
      script:
        required: true
        type: string
      seed:
        type: string

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: rust:1-bookworm
      # The tests of faults need network namespaces and loop devices. Some tests leave their orphans to an init process.
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          # The long suite builds earlier releases from the history.
          fetch-depth: 0
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Install Rust
        run: |
          git config --global --add safe.directory "$PWD"
          version=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
          rustup toolchain install --profile minimal --component clippy,rustfmt "$version"
          rustup default "$version"
      - name: Run the checks
        env:
          SCRIPT: ${{ inputs.script }}
          LARDER_SEED: ${{ inputs.seed }}
        run: bash "$SCRIPT"
      - if: failure() || cancelled()
        uses: actions/upload-artifact@v4
        with:
          name: failures
          path: target/failures
          if-no-files-found: ignore
