name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the upgrade tests take earlier releases from the history
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: ${{ runner.temp }}/bin/micromamba
          init-shell: none
      - name: Prepare the runner
        run: |
          # sudo resets PATH.
          sudo install "$RUNNER_TEMP/bin/micromamba" /usr/local/bin/
          # Ubuntu has no package chromium-headless-shell, which test.sh would install.
          sudo ln -s "$(command -v google-chrome)" /usr/local/bin/chromium-headless-shell
          # Else git refuses, as root, a repository of another user.
          sudo git config --system --add safe.directory '*'
      - name: Test
        run: sudo .ci/run
