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
          - .ci/run lint site
          - .ci/run quick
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

  macos:
    name: macOS
    runs-on: macos-latest
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with:
          python-version: "3.11" # lacks os.waitid, which macOS has only from Python 3.13
      - run: python3 -m venv .venv && .venv/bin/pip install -q -c .ci/constraints.txt -e '.[test]'
      - name: Quick tests
        run: .venv/bin/pytest -q -n 2 -m quick --ignore=tests/unit/chaos tests/{chaos,paper,simulation,unit}
      - name: Demo, fixtures and fault search
        if: ${{ !cancelled() }}
        run: .venv/bin/pytest -q tests/platforms tests/applications/test_real_ports.py tests/applications/test_callers.py
