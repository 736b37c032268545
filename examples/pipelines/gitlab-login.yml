# Builds and deploys the stack shop without a stored secret.
# Copy it to .gitlab-ci.yml; README.md has the setup.
deploy:
  stage: deploy
  image: python:3.13
  timeout: 30m
  environment: production
  resource_group: production
  rules:
    - if: $CI_COMMIT_BRANCH == "main"
  id_tokens:
    SWARM_ID_TOKEN:
      aud: swarmd:SWARM_ID # as printed by `swarmctl access trust create`
  variables:
    # The URL of your copy of swarmd, and the release that the swarm runs.
    SWARMD_SOURCE: git+https://git.example.com/swarmd.git@RELEASE
  before_script:
    - pip install "$SWARMD_SOURCE"
  script:
    # Outside of the checkout, so that the file is in no build context or artifact.
    - swarmctl access login -o /tmp/swarm.tar
    - export SWARM_ACCESS=/tmp/swarm.tar
    - swarmctl stack deploy --build --atomic --prune --wait-timeout 15m shop
