name: Thorough

on:
  schedule:
    - cron: "23 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  checks:
    name: ${{ matrix.step }} ${{ matrix.shard }}
    strategy:
      fail-fast: false
      matrix:
        step: [exhaustive]
        shard: [1/9, 2/9, 3/9, 4/9, 5/9, 6/9, 7/9, 8/9, 9/9]
        include:
          - step: ids
          - step: bare lowest newest variants
          - step: deployment
          - step: coverage
    runs-on: ubuntu-latest
    # The steps install Debian packages, create network namespaces and mount file systems.
    container:
      image: debian:12
      options: --privileged --init
    timeout-minutes: 75
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends bzip2 ca-certificates git python3-venv
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the upgrade tests build earlier releases from the history
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - if: matrix.step == 'deployment'
        uses: mamba-org/setup-micromamba@v2
      - run: .ci/run ${{ matrix.step }}
        env:
          SHARD: ${{ matrix.shard }}
      - if: matrix.step == 'coverage' && !cancelled()
        uses: actions/upload-artifact@v4
        with:
          name: branch-coverage
          path: htmlcov
