name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  checks:
    name: ${{ matrix.command }}
    strategy:
      fail-fast: false
      matrix:
        command:
          - .ci/run lint site ids
          - .ci/run quick
          - .ci/run lowest newest
          - .ci/run simulations
          - .ci/run lab
          - .ci/run processes
          - .ci/wheel
    runs-on: ubuntu-latest
    # The steps install Debian packages, create network namespaces and mount file systems.
    container:
      image: debian:12
      options: --privileged --init
    timeout-minutes: 40
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends ca-certificates git python3-venv
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the upgrade tests build earlier releases from the history
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - run: ${{ matrix.command }}
