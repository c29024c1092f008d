# Runs the merge check on each push and pull request. docs/testing.md describes it.
#
# This workflow has never run. A test checks it with actionlint.

name: merge check

on:
  push:
    branches: ["**"]
  pull_request:

permissions:
  contents: read

jobs:
  check:
    uses: ./.github/workflows/suite.yml
    with:
      script: .ci/run
