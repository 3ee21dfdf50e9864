# This workflow has not yet run on GitHub. It has only been checked with actionlint: see CONTRIBUTING.md.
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
  test-all:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container:
      # Debian 12 with make and a C compiler. Steps run as root here, which .ci/packages needs to install anything.
      image: python:3.11-bookworm
      # Tests kill processes and check that their children end. Without an init process, those would stay as zombies.
      options: --init
    env:
      PYTHON: /usr/local/bin/python3
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Replace the pins with the newest releases, in the weekly run
        if: github.event_name == 'schedule'
        run: make pins && cat pins.txt
      - run: bash .ci/run
