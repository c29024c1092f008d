# Runs the long suite each night, and on request. It also checks the documentation, the fuzz targets and the server alone.
# docs/testing.md describes it.
#
# This workflow has never run. A test checks it with actionlint.

name: long suite

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
    inputs:
      seed:
        description: The seed of an earlier run; by default, a new one
        type: string

permissions:
  contents: read

jobs:
  long:
    uses: ./.github/workflows/suite.yml
    with:
      script: .ci/long
      seed: ${{ inputs.seed }}
