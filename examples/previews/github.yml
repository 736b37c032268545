# Gives each pull request a sleeping preview, and removes it when the pull request is closed.
# Copy it to .github/workflows/preview.yml; README.md has the setup.
name: Preview

on:
  pull_request:
    types: [opened, reopened, synchronize, closed]

permissions:
  contents: read

concurrency:
  group: preview-${{ github.event.number }}
  cancel-in-progress: false

jobs:
  preview:
    # A pull request from a fork gets no identity token.
    if: github.event.pull_request.head.repo.full_name == github.repository
    runs-on: ubuntu-latest
    timeout-minutes: 30
    environment: preview
    permissions:
      contents: read
      id-token: write
    env:
      # The URL of your copy of swarmd, and the release that the swarm runs.
      SWARMD_SOURCE: git+https://git.example.com/swarmd.git@RELEASE
      PREVIEW_DOMAIN: preview.example.com
      PREVIEW_PORT: "80"
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Install swarmctl
        run: pipx install "$SWARMD_SOURCE"
      - name: Log in
        env:
          SWARM_CONNECTION: ${{ vars.SWARM_CONNECTION }}
        run: |
          swarmctl access login -o "$RUNNER_TEMP/swarm.tar"
          echo "SWARM_ACCESS=$RUNNER_TEMP/swarm.tar" >>"$GITHUB_ENV"
      - name: Deploy or remove
        run: sh preview.sh ${{ github.event.action == 'closed' && 'remove' || 'deploy' }} ${{ github.event.number }}
