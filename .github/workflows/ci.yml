name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    if: github.event_name != 'schedule'
    runs-on: ubuntu-latest
    timeout-minutes: 40
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.14"]
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # .ci/run clones the checkout.
      - uses: actions/setup-python@v5
        with:
          python-version: ${{ matrix.python }}
      - run: .ci/run

  nightly:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        part: [mutants, simulations, processes, power-cuts, damage, fuzz, soak, packages, coverage]
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: actions/setup-python@v5
        with:
          # The part `packages` needs all three. The last one becomes `python3`.
          python-version: |
            3.13
            3.12
            3.11
      - if: matrix.part != 'power-cuts'
        run: .ci/nightly ${{ matrix.part }}
      # This part needs root for its loop devices.
      - if: matrix.part == 'power-cuts'
        run: sudo env "PATH=$PATH" .ci/nightly power-cuts
