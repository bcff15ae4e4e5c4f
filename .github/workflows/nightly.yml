# The long tests, and the simulation on seeds that no earlier run has tried.
name: nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

jobs:
  list:
    runs-on: ubuntu-latest
    outputs:
      parts: ${{ steps.make.outputs.parts }}
    steps:
      - uses: actions/checkout@v7
      - id: make
        run: echo "parts=$(make long-parts)" >> "$GITHUB_OUTPUT"

  long:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list.outputs.parts) }}
    runs-on: ubuntu-latest
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the upgrade tests check out earlier releases
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - run: sudo apt-get update && sudo apt-get install --no-install-recommends prometheus
      - run: make test-long-${{ matrix.part }}

  new-examples:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - run: make test-all HYPOTHESIS_PROFILE=brokerdemo

  new-seeds:
    runs-on: ubuntu-latest
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - name: Simulate 2,000 new seeds
        shell: bash # with pipefail
        run: |
          first=$((100000 + 2000 * GITHUB_RUN_NUMBER))
          echo "commit $GITHUB_SHA" > simulation.txt
          make simulate SEEDS="$first-$((first + 1999))" 2>&1 | tee -a simulation.txt
      # A seed replays only on the commit on which it failed.
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: failing-seeds-${{ github.sha }}
          path: simulation.txt
