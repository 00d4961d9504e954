name: CI

# A pull request or a push to main starts seven jobs. Nightly runs, manual runs and releases use the whole matrix.
# Jobs on macOS and Windows have `continue-on-error` until they have passed once.
on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-latest
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: .ci/run --no-suite

  readme:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    continue-on-error: ${{ matrix.os != 'ubuntu-latest' }}
    timeout-minutes: 30
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: pip install '.[cli,test]' && pytest

  suite:
    strategy:
      fail-fast: false
      matrix:
        # Many tests of the internals use POSIX features.
        os: >-
          ${{ fromJSON((github.event_name == 'pull_request' || github.event_name == 'push' && github.ref_type == 'branch')
          && '["ubuntu-latest"]' || '["ubuntu-latest", "macos-latest"]') }}
        shard: [1/3, 2/3, 3/3]
    runs-on: ${{ matrix.os }}
    continue-on-error: ${{ matrix.os != 'ubuntu-latest' }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: pip install -e '.[cli,test,check]'
      - run: pytest tests --shard=${{ matrix.shard }}

  full-steps:
    if: github.workflow == 'CI' && (github.event_name == 'schedule' || github.event_name == 'workflow_dispatch')
    runs-on: ubuntu-latest
    timeout-minutes: 5
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v5
      - id: list
        run: echo "names=$(.ci/full --list | jq -cRn '[inputs]')" >>"$GITHUB_OUTPUT"

  full:
    needs: full-steps
    strategy:
      fail-fast: false
      matrix:
        step: ${{ fromJSON(needs.full-steps.outputs.names) }}  # Together they exceed a job's six hours.
    runs-on: ubuntu-latest
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: .ci/full ${{ matrix.step }}

  long:
    if: github.workflow == 'CI' && (github.event_name == 'schedule' || github.event_name == 'workflow_dispatch')
    runs-on: ubuntu-latest
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: pip install -e '.[dev]'
      - run: make long
