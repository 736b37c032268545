name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  chaos:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        part: [exhaustive, properties, simulation]
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the upgrade tests take earlier releases from the history
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - name: Test with a new seed, which the run prints
        run: sudo CI=true ./test.sh chaos --rounds 5 --only ${{ matrix.part }}
