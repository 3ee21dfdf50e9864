# This workflow has not yet run on GitHub. It has only been checked with actionlint: see tests/README.md.
name: Install

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # Each platform builds its own wheel and tries it. A release is made from these artifacts.
  build:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, ubuntu-24.04-arm, macos-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: make PYTHON=python dist
      - run: python .ci/try_install.py build/dist/*
      - uses: actions/upload-artifact@v6
        with:
          name: dist-${{ matrix.os }}
          path: build/dist/

  pure-wheel:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: actions/download-artifact@v7
        with:
          name: dist-ubuntu-latest
          path: build/dist
      - run: python .ci/try_install.py build/dist/*-any.whl
        shell: bash
