# The fast tests and the linters. They need neither root nor servers; .ci/run also runs the tests that do.
name: checks

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 50
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
          cache: pip
          cache-dependency-path: requirements*.txt
      - id: install
        run: make install-dev
      - run: make test
      - run: make lint
        if: ${{ !cancelled() && steps.install.outcome == 'success' }}
