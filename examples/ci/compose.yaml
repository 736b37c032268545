# Two services that are released together (docs/guides/ci.md).
x-deploy: &deploy
  update_config: {order: start-first, monitor: 1s}
  rollback_config: {order: start-first, monitor: 1s}

services:
  front:
    image: blog:${FRONT}
    ports: ["8091:80"]
    deploy: *deploy
  api:
    image: blog:${API}
    deploy: *deploy
