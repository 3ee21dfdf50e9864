# This workflow has not yet run on GitHub. It has only been checked with actionlint: see CONTRIBUTING.md.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test-all:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container:
      # Debian 12 with make and a C compiler. Steps run as root here, which .ci/packages needs to install anything.
      image: python:3.11-bookworm
      # Tests kill processes and check that their children end. Without an init process, those would stay as zombies.
      options: --init
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: bash .ci/run
        env:
          PYTHON: /usr/local/bin/python3
