name: Release

# A tag builds, tests and publishes a release. A manual run stops before publishing.
on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  tests:
    uses: ./.github/workflows/ci.yml

  sdist:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - name: Check that the tag is the package's version
        if: github.ref_type == 'tag'
        run: grep -Fx "VERSION = \"${GITHUB_REF_NAME#v}\"" streamlog/version.py
      - name: Build the sdist and the pure wheel, and test them
        run: .ci/distributions dist
      - uses: actions/upload-artifact@v4
        with:
          name: dist-source
          path: dist/*

  wheels:
    needs: sdist
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, ubuntu-24.04-arm, macos-latest, macos-15-intel]
    runs-on: ${{ matrix.os }}
    continue-on-error: ${{ startsWith(matrix.os, 'macos') }}  # until it has passed once
    timeout-minutes: 90
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: dist-source
          path: dist
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - run: pip install 'cibuildwheel>=3.1'
      - name: Build the wheels from the sdist, for glibc, musl and macOS, and test them
        run: cibuildwheel --output-dir wheelhouse dist/*.tar.gz
      - uses: actions/upload-artifact@v4
        with:
          name: dist-${{ matrix.os }}
          path: wheelhouse/*.whl

  pure-wheel-on-windows:
    needs: sdist
    runs-on: windows-latest
    continue-on-error: true  # until it has passed once
    timeout-minutes: 20
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: dist-source
          path: dist
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - shell: bash
        run: pip install dist/*.whl && streamlog demo

  publish:
    if: github.ref_type == 'tag'
    needs: [tests, sdist, wheels, pure-wheel-on-windows]
    runs-on: ubuntu-latest
    timeout-minutes: 20
    environment: pypi
    permissions:
      id-token: write  # for trusted publishing, which needs no stored token
    steps:
      - uses: actions/download-artifact@v5
        with:
          pattern: dist-*
          merge-multiple: true
          path: dist
      - uses: pypa/gh-action-pypi-publish@release/v1
