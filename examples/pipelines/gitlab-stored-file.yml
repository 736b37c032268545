# Builds and deploys the stack shop with a credential file in the variable SWARM_ACCESS.
# Copy it to .gitlab-ci.yml; README.md has the setup.
deploy:
  stage: deploy
  image: python:3.13
  timeout: 30m
  environment: production
  resource_group: production
  rules:
    - if: $CI_COMMIT_BRANCH == "main"
  variables:
    # The URL of your copy of swarmd, and the release that the swarm runs.
    SWARMD_SOURCE: git+https://git.example.com/swarmd.git@RELEASE
  before_script:
    - pip install "$SWARMD_SOURCE"
  script:
    - swarmctl stack deploy --build --atomic --prune --wait-timeout 15m shop
