name: failover
on: pull_request

jobs:
  compare:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
        with: { path: branch }
      - uses: actions/checkout@v7
        with: { path: main, ref: "${{ github.base_ref }}" }
      - uses: actions/setup-python@v7
        with: { python-version: "3.15" }
      - working-directory: branch
        run: |
          pip install -e .
          brokerdemo scenario run kill_master --against ../main \
              --threshold 'writable_ms:ratio<1.3' --markdown "$GITHUB_STEP_SUMMARY"
