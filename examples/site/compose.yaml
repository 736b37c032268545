services:
  web:
    build: .
    environment:
      GREETING: ${GREETING:-Hello}
    depends_on:
      db: {condition: service_healthy}
    healthcheck:
      test: wget -q -O /dev/null http://127.0.0.1:8000/health
      start_period: 1m
      start_interval: 1s
    deploy:
      replicas: 2
      labels:
        swarmd.route: ${SITE:-site.localhost}:8000

  db:
    image: redis:7
    command: redis-server --appendonly yes
    volumes: ["data:/data"]
    healthcheck:
      test: redis-cli ping | grep -q PONG
      start_period: 1m
      start_interval: 1s

volumes:
  data:
