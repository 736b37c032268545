# Builds and deploys the stack shop without a stored secret.
# Copy it to .github/workflows/deploy.yml; README.md has the setup.
name: Deploy

on:
  push:
    branches: [main]
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: production
  cancel-in-progress: false

jobs:
  deploy:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    environment: production
    permissions:
      contents: read
      id-token: write
    env:
      # The URL of your copy of swarmd, and the release that the swarm runs.
      SWARMD_SOURCE: git+https://git.example.com/swarmd.git@RELEASE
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

      - name: Build and deploy
        run: swarmctl stack deploy --build --atomic --prune --wait-timeout 15m shop
