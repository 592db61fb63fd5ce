# For GitHub Actions. This file has not been run on a forge yet; .ci/run itself does all the work.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the version counts the commits
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v6 # for the provider in the tests of single sign-on
        with:
          node-version-file: .node-version
      - uses: mamba-org/setup-micromamba@v2 # some slow tests take their programs from conda-forge
      - name: Run the checks and the tests
        # The tests mount filesystems and create network namespaces, so they need root.
        run: |
          sudo git config --system --add safe.directory '*'
          sudo env "PATH=$PATH" .ci/run
