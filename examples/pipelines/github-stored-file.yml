# Builds and deploys the stack shop with a credential file in the secret SWARM_ACCESS.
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
    env:
      # The URL of your copy of swarmd, and the release that the swarm runs.
      SWARMD_SOURCE: git+https://git.example.com/swarmd.git@RELEASE
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false

      - name: Install swarmctl
        run: pipx install "$SWARMD_SOURCE"

      - name: Build and deploy
        env:
          SWARM_ACCESS: ${{ secrets.SWARM_ACCESS }}
        run: swarmctl stack deploy --build --atomic --prune --wait-timeout 15m shop
