x-wordpress: &wordpress
  image: wordpress:${WORDPRESS_TAG:-6}
  environment:
    WORDPRESS_DB_HOST: db
    WORDPRESS_DB_NAME: wordpress
    WORDPRESS_DB_USER: wordpress
    WORDPRESS_DB_PASSWORD_FILE: /run/secrets/db_password
    WORDPRESS_CONFIG_EXTRA: |
      define('WP_HOME', 'https://${SITE:-blog.localhost}');
      define('WP_SITEURL', WP_HOME);
      define('DISABLE_WP_CRON', true);
  secrets: [db_password]
  volumes: ["files:/var/www/html"]
  depends_on:
    db: {condition: service_healthy}

services:
  web:
    <<: *wordpress
    # A static file: restarting the web server would not help while the database is down.
    healthcheck:
      test: curl -fsS -o /dev/null http://127.0.0.1/wp-includes/images/blank.gif
      interval: 10s
      start_period: 2m
      start_interval: 1s
    deploy:
      labels:
        swarmd.route: ${SITE:-blog.localhost}:80

  # Publishes scheduled posts and runs the plugins' events, also while the site has no visitors.
  cron:
    <<: *wordpress
    command: php wp-cron.php
    user: www-data
    deploy:
      mode: replicated-job
      labels:
        swarmd.schedule: "* * * * *"
        swarmd.job.timeout: 10m

  db:
    image: mariadb:10.11
    environment:
      MARIADB_DATABASE: wordpress
      MARIADB_USER: wordpress
      MARIADB_PASSWORD_FILE: /run/secrets/db_password
      MARIADB_RANDOM_ROOT_PASSWORD: "1"
    secrets: [db_password]
    volumes: ["db:/var/lib/mysql"]
    healthcheck:
      test: healthcheck.sh --connect --innodb_initialized
      interval: 10s
      start_period: 2m
      start_interval: 1s
    deploy:
      labels:
        swarmd.backup.dump: MYSQL_PWD=$$(cat /run/secrets/db_password) mariadb-dump -u wordpress --single-transaction wordpress

secrets:
  db_password: {external: true, name: wordpress-db-password}

volumes:
  files:
  db:
