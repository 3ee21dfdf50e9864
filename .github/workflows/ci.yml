# This workflow has not yet run on GitHub. It has only been checked with actionlint: see tests/README.md.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 4 * * 1"

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container:
      # Debian 12 with make and a C compiler. Steps run as root here, which .ci/packages needs to install anything.
      # .ci/newcomer gives up root for `make test`.
      image: python:3.15-bookworm
      # Tests kill processes and check that their children end. Without an init process, those would stay as zombies.
      # The tests that are marked `privileged` filter a socket's packets and create a PID namespace.
      options: --init --privileged
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
          # The test of a rolling deploy takes the last release from the history.
          fetch-depth: 0
      - name: Let git read the checkout, which belongs to another user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Install micromamba, which fetches two of the servers
        uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
          generate-run-shell: false
      - name: Run each test once
        if: github.event_name != 'schedule'
        run: bash .ci/run
      - name: Run all tests and their repeats with the newest release of every dependency, once a week
        if: github.event_name == 'schedule'
        run: |
          sh .ci/packages
          make pins
          cat pins.txt
          make test-all
