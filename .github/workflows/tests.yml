# The whole suite on both systems that the product runs on, for whoever hosts this project on GitHub.
name: tests
on: [push, pull_request]

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, macos-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the rolling upgrade checks out the last release
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - run: make check
      # What a shell on a Mac allows; the runners allow far more.
      - run: ulimit -Sn 256 && make test test-rest

  docs:
    runs-on: ubuntu-latest
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - run: make docs

  simulate:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - run: make simulate SEEDS=1-60
