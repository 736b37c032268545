"""Compose files that cover the specification. The real ``docker compose config`` says what each of them means."""

from collections.abc import Mapping

ENVIRONMENT = {"HOME": "/home/me", "SET": "value", "EMPTY": "", "NUMBER": "3", "SWITCH": "true"}
"""The variables that both programs have."""


def service(text: str, head: str = "", tail: str = "") -> str:
    """A file with one service, which has an image and these lines."""
    lines = "".join(f"    {line}\n" for line in text.strip("\n").split("\n"))
    return f"{head}services:\n  web:\n    image: web:1\n{lines}{tail}"


WITH_DATABASE = "  db:\n    image: db:1\n"
FILES = "secrets:\n  one: {file: ./one.txt}\nconfigs:\n  two: {file: ./two.txt}\n"

CASES: Mapping[str, str | Mapping[str, str]] = {
    # ---------------------------------------------------------------------------- texts and numbers
    "the least": "services:\n  web:\n    image: web:1\n",
    "version is obsolete": "version: '3.8'\nservices:\n  web:\n    image: web:1\n",
    "a name of its own": "name: shop\nservices:\n  web:\n    image: web:1\n",
    "extensions": service("x-a: {b: 1, c: yes, d: [1.5, null]}", head="x-top: [1, two, true]\n"),
    "anchors and merge keys": """
x-logging: &logging
  driver: json-file
  options: {max-size: 10m}
x-env: &env {A: "1", B: "2"}
services:
  web:
    image: web:1
    logging: *logging
    environment:
      <<: *env
      B: mine
  api:
    image: api:1
    logging:
      <<: *logging
      options: {max-size: 5m}
""",
    "several merge keys": """
x-a: &a {init: true, tty: true}
x-b: &b {tty: false, read_only: true}
services:
  web:
    <<: [*a, *b]
    image: web:1
""",
    "block texts": service("command: >-\n  run\n  it\nlabels:\n  a: |\n    one\n    two\n"),
    # -------------------------------------------------------------------------------- interpolation
    "variables": service("environment:\n  A: $SET\n  B: ${SET}\n  C: x${SET}y$SET.z"),
    "defaults": service(
        "environment:\n  A: ${EMPTY:-d}\n  B: ${EMPTY-d}\n  C: ${GONE:-d}\n  D: ${GONE-d}\n  E: ${SET:-d}"
    ),
    "alternatives": service(
        "environment:\n  A: ${EMPTY:+a}\n  B: ${EMPTY+a}\n  C: ${GONE:+a}\n  D: ${GONE+a}\n  E: ${SET:+a}"
    ),
    "required variables that are there": service(
        'environment:\n  A: "${SET:?must be set}"\n  B: ${EMPTY?no}'
    ),
    "nested defaults": service("environment:\n  A: ${GONE:-${SET}}\n  B: ${GONE:-a${EMPTY:-b}c}"),
    "dollar signs": service(
        "environment:\n  A: a$$b\n  B: $$SET\n  C: $${SET}\ncommand: echo $$HOME"
    ),
    "defaults with colons and slashes": service(
        "image2: x".replace("image2: x", "user: ${GONE:-1000:1000}")
    ),
    "an image from variables": "services:\n  web:\n    image: ${GONE:-registry:5000/web}:${NUMBER}\n",
    "numbers from variables": service(
        "deploy:\n  replicas: ${NUMBER}\nprivileged: ${SWITCH}\nmem_limit: ${GONE:-64m}"
    ),
    "ports from variables": service('ports:\n  - "${NUMBER}000:80"\n  - "${GONE:-81}:81"'),
    "keys are not interpolated": service("labels:\n  $SET: x"),
    "a file .env": {
        "compose.yaml": service("environment:\n  A: $A\n  B: $B\n  C: $C\n  D: ${SET}\n  E:"),
        ".env": "A=1\nB='two $A'\nC=\"three ${A}\"\nSET=from the file\nE=passed on\n",
    },
    "all kinds of lines in .env": {
        "compose.yaml": service(
            "\n".join(["environment:", *(f"  {key}: ${key}" for key in "ABCDEFGHIJKLMNOP")])
        ),
        ".env": (
            'A=a b # comment\nB=a#b\nC = spaced\nexport D=exported\nE: yaml\nF="two\nlines"\nG=$A-x\nH=\n'
            'I="quoted" # comment\nJ=\'it\\\'s\'\nK=a\\nb\nL="tab\\there"\nM=x\'y\'\nN="\\$A"\nO=\'$A\'\nP="a\\\\b"\n'
        ),
    },
    # --------------------------------------------------------------------------------- environment
    "an environment as a list": service(
        'environment:\n  - A=1\n  - B=\n  - C\n  - SET\n  - "D=a=b"'
    ),
    "an environment as a mapping": service(
        'environment:\n  A: "1"\n  B: ""\n  C:\n  SET:\n  D: true\n  E: 5'
    ),
    "an env file": {
        "compose.yaml": service("env_file: web.env\nenvironment: {B: mine}"),
        "web.env": "A=1\nB=2\nC=$A$SET\nD\nSET\n",
    },
    "several env files": {
        "compose.yaml": service(
            "env_file:\n  - one.env\n  - path: two.env\n  - path: gone.env\n    required: false"
        ),
        "one.env": "A=1\nB=1\n",
        "two.env": "B=2\nC=$A\n",
    },
    "a raw env file": {
        "compose.yaml": service("env_file:\n  - path: raw.env\n    format: raw"),
        "raw.env": "A='1'\nB=$SET # here\n",
    },
    "a label file": {
        "compose.yaml": service("label_file: web.labels\nlabels: [b=mine]"),
        "web.labels": "a=1\nb=2\n",
    },
    # -------------------------------------------------------------------------------------- commands
    "commands as texts": service("command: run \"a b\" 'c d' e\\ f\nentrypoint: /bin/sh -c"),
    "commands as lists": service('command: ["run", "a b", ""]\nentrypoint: [/entry]'),
    "an empty command": service("command: []\nentrypoint: []"),
    "null commands": service("command:\nentrypoint: null"),
    # ----------------------------------------------------------------------------------------- ports
    "ports in short": service(
        'ports:\n  - "80"\n  - 8080:80\n  - 443:443/tcp\n  - "53:53/udp"\n  - 9000'
    ),
    "ports with addresses": service(
        'ports:\n  - "127.0.0.1:80:80"\n  - "127.0.0.1::81"\n  - "[::1]:82:82"\n  - "0.0.0.0:83:83/udp"'
    ),
    "ranges of ports": service(
        'ports:\n  - "3000-3002"\n  - "9090-9091:8080-8081"\n  - "5000-5010:5000"\n  - "127.0.0.1:5001-5002:5001-5002"'
    ),
    "ports in long": service(
        """
ports:
  - target: 80
  - {target: 81, published: 8081, mode: host}
  - {target: 82, published: "8082", protocol: udp, host_ip: 127.0.0.1}
  - {name: web, target: 83, published: 8083-8085, app_protocol: http}
"""
    ),
    "the same port twice": service('ports:\n  - "80:80"\n  - "80:80"\n  - "80:80/udp"'),
    "exposed ports": service('expose:\n  - 3000\n  - "4000"\n  - "5000-5001"'),
    # --------------------------------------------------------------------------------------- volumes
    "volumes in short": service(
        "volumes:\n  - data:/data\n  - data:/more:ro\n  - /anonymous\n  - data:/copy:nocopy",
        tail="volumes:\n  data:\n",
    ),
    "binds in short": service(
        "volumes:\n  - ./a:/a\n  - ../b:/b:ro\n  - /abs:/c:rw\n  - ~/d:/d\n  - .:/e:z\n"
        "  - ./f/../g:/f:rshared\n  - ./h/:/h/"
    ),
    "volumes in long": service(
        """
volumes:
  - {type: volume, source: data, target: /data, read_only: true, volume: {nocopy: true, subpath: a}}
  - {type: bind, source: ./x, target: /x, bind: {propagation: rslave, create_host_path: false}}
  - {type: bind, source: /y, target: /y, consistency: cached}
  - {type: tmpfs, target: /t, tmpfs: {size: 64m, mode: 0755}}
  - {type: tmpfs, target: /u, tmpfs: {size: 1000}}
  - {type: volume, target: /anonymous}
""",
        tail="volumes: {data: {}}\n",
    ),
    "an image as a volume": service(
        "volumes:\n  - {type: image, source: web:2, target: /i, image: {subpath: a}}"
    ),
    "named volumes": service(
        "volumes: ['aa:/a', 'bb:/b', 'cc:/c', 'dd:/d']",
        tail="""
volumes:
  aa: {driver: local, driver_opts: {type: nfs, o: "addr=10.0.0.1,rw", device: ":/path"}}
  bb: {name: other, labels: {x: "1"}}
  cc: {external: true}
  dd: {external: true, name: outside}
""",
    ),
    "volumes that bind by options": service(
        "volumes: [aa:/a]",
        tail="volumes:\n  aa: {driver: local, driver_opts: {type: none, o: bind, device: ./data}}\n",
    ),
    "tmpfs": service("tmpfs: /run"),
    "several tmpfs": service("tmpfs:\n  - /run:size=64m\n  - /tmp"),
    "volumes from": service("volumes_from:\n  - db:ro\n  - container:other", tail=WITH_DATABASE),
    # -------------------------------------------------------------------------------------- networks
    "networks in short": service(
        "networks: [front, back]", tail="networks:\n  front:\n  back: {}\n"
    ),
    "networks in long": service(
        """
networks:
  front:
    aliases: [shop, www]
    ipv4_address: 172.16.238.10
    priority: 100
  back:
""",
        tail="""
networks:
  front:
    driver: bridge
    ipam:
      driver: default
      config:
        - {subnet: 172.16.238.0/24, gateway: 172.16.238.1, ip_range: 172.16.238.0/25, aux_addresses: {h: 172.16.238.5}}
  back: {internal: true, attachable: true, enable_ipv6: true, labels: [a=b], driver_opts: {mtu: 1400}}
""",
    ),
    "external networks": service(
        "networks: [a, b, default]",
        tail="networks:\n  a: {external: true}\n  b: {external: true, name: other}\n  default: {name: mine}\n",
    ),
    "the host's network": service("network_mode: host"),
    "the network of a service": service("network_mode: service:db", tail=WITH_DATABASE),
    "no network": service("network_mode: none"),
    "hosts": service(
        'extra_hosts:\n  - "a:10.0.0.1"\n  - "b=10.0.0.2"\n  - "six:::1"\n  - "h:host-gateway"'
    ),
    "hosts as a mapping": service("extra_hosts:\n  a: 10.0.0.1\n  b: 10.0.0.2"),
    "name servers": service("dns: 8.8.8.8\ndns_search: [a.example, b.example]\ndns_opt: [use-vc]"),
    "links": service("links: [db, 'db:postgres']", tail=WITH_DATABASE),
    # ---------------------------------------------------------------------------------- dependencies
    "dependencies in short": service("depends_on: [db]", tail=WITH_DATABASE),
    "dependencies in long": service(
        "depends_on:\n  db: {condition: service_healthy, restart: true}\n"
        "  init:\n    condition: service_completed_successfully",
        tail=WITH_DATABASE + "  init:\n    image: init:1\n",
    ),
    "a dependency that may be missing": service(
        "depends_on:\n  db: {condition: service_started, required: false}",
        tail="  db:\n    image: db:1\n    profiles: [more]\n",
    ),
    # ----------------------------------------------------------------------------------- healthchecks
    "a healthcheck as a text": service(
        "healthcheck:\n  test: curl -f localhost || exit 1\n  interval: 90s"
    ),
    "a healthcheck as a list": service(
        "healthcheck:\n  test: [CMD, curl, -f, localhost]\n  interval: 1m30s\n  timeout: 10s\n  retries: 3\n"
        "  start_period: 1h\n  start_interval: 500ms"
    ),
    "no healthcheck": service("healthcheck:\n  disable: true"),
    "a healthcheck that is none": service('healthcheck:\n  test: ["NONE"]'),
    # ------------------------------------------------------------------------------ secrets and configs
    "secrets and configs in short": service("secrets: [one]\nconfigs: [two]", tail=FILES),
    "secrets and configs in long": service(
        "secrets:\n  - {source: one, target: a, uid: '103', gid: '103', mode: 0440}\n"
        "configs:\n  - {source: two, target: /etc/two, mode: 0444}\n  - source: two",
        tail=FILES,
    ),
    "secrets and configs from elsewhere": service(
        "secrets: [a, b, c]\nconfigs: [d, e]",
        tail="""
secrets:
  a: {environment: SET}
  b: {external: true}
  c: {external: true, name: other}
configs:
  d:
    content: |
      a=${SET}
      b=$$HOME
  e: {environment: SET, name: named}
""",
    ),
    # ------------------------------------------------------------------------------------------ deploy
    "deploy": service(
        """
deploy:
  mode: replicated
  replicas: 6
  endpoint_mode: dnsrr
  labels: [a=b]
  placement:
    constraints: [node.role==worker, "node.labels.a != b"]
    preferences: [{spread: node.labels.zone}]
    max_replicas_per_node: 2
  resources:
    limits: {cpus: "0.50", memory: 50M, pids: 10}
    reservations: {cpus: 0.25, memory: 20m}
  restart_policy: {condition: on-failure, delay: 5s, max_attempts: 3, window: 120s}
  update_config:
    {parallelism: 2, delay: 10s, order: start-first, failure_action: rollback, monitor: 60s, max_failure_ratio: 0.3}
  rollback_config: {parallelism: 0, delay: 0s, order: stop-first}
"""
    ),
    "a global service": service("deploy: {mode: global}"),
    "devices in deploy": service(
        "deploy:\n  resources:\n    reservations:\n      devices:\n"
        "        - {driver: nvidia, count: 1, capabilities: [gpu]}\n"
        "      generic_resources:\n        - discrete_resource_spec: {kind: ssd, value: 2}"
    ),
    "all devices": service(
        "deploy:\n  resources:\n    reservations:\n      devices:\n        - {count: all, capabilities: [gpu]}"
    ),
    "gpus": service("gpus: all"),
    "certain gpus": service("gpus:\n  - {driver: nvidia, count: 2}"),
    "scale": service("scale: 3"),
    # ---------------------------------------------------------------------------------------- resources
    "old limits": service(
        "mem_limit: 512m\nmemswap_limit: 1g\nmem_reservation: 64m\ncpus: 1.5\npids_limit: 100\nmem_swappiness: 10"
    ),
    "limits of processors": service(
        "cpu_shares: 512\ncpuset: 0-2\ncpu_quota: 50000\ncpu_period: 100000"
    ),
    "sizes": service("shm_size: 1gb\ntmpfs: [/a]\nmem_limit: 1.5g"),
    "sizes as numbers": service("shm_size: 67108864\nmem_limit: 67108864"),
    "ulimits": service("ulimits:\n  nproc: 65535\n  nofile: {soft: 20000, hard: 40000}"),
    "block input and output": service(
        "blkio_config:\n  weight: 300\n  weight_device: [{path: /dev/sda, weight: 400}]\n"
        "  device_read_bps: [{path: /dev/sdb, rate: 12mb}]\n  device_write_iops: [{path: /dev/sdb, rate: 30}]"
    ),
    "oom": service("oom_score_adj: -500\noom_kill_disable: true"),
    # ------------------------------------------------------------------------------------------ security
    "capabilities": service(
        "cap_add: [NET_ADMIN, ALL]\ncap_drop:\n  - SYS_ADMIN\nprivileged: true"
    ),
    "security options": service(
        "security_opt: [no-new-privileges:true, seccomp:unconfined]\nread_only: true\n"
        "userns_mode: host\ngroup_add: [mail, 1000]"
    ),
    "devices": service(
        "devices:\n  - /dev/ttyUSB0:/dev/ttyUSB0\n  - /dev/sda:/dev/xvda:rwm\n"
        "  - {source: /dev/a, target: /dev/b, permissions: r}"
    ),
    "device rules": service("device_cgroup_rules: ['c 1:3 mr', 'a 7:* rmw']"),
    "namespaces": service(
        "pid: host\nipc: shareable\nuts: host\ncgroup: host\ncgroup_parent: m-executor-abcd"
    ),
    "sysctls as a mapping": service(
        "sysctls:\n  net.core.somaxconn: 1024\n  net.ipv4.tcp_syncookies: 0"
    ),
    "sysctls as a list": service("sysctls: [net.core.somaxconn=1024]"),
    # ---------------------------------------------------------------------------------------- the container
    "names": service(
        "container_name: shop\nhostname: web\ndomainname: example.com\nmac_address: 02:42:ac:11:65:43"
    ),
    "stopping": service("stop_signal: SIGUSR1\nstop_grace_period: 1m30s"),
    "restart": service("restart: unless-stopped"),
    "restart no": service('restart: "no"'),
    "restart after failures": service("restart: on-failure:3"),
    "terminals": service("tty: true\nstdin_open: true\ninit: true"),
    "switches that are off": service(
        "tty: false\ninit: false\nread_only: false\nprivileged: false"
    ),
    "users and folders": service('user: "1000:1000"\nworking_dir: /app'),
    "labels": service('labels:\n  a: "1"\n  b: ""\n  c:\n  d: true\nannotations: [x=y]'),
    "labels as a list": service(
        'labels:\n  - "a=1"\n  - "b"\n  - "traefik.http.routers.web.rule=Host(`a.example`)"'
    ),
    "logging": service(
        "logging:\n  driver: syslog\n  options: {syslog-address: 'tcp://192.168.0.42:123', max-file: 3}"
    ),
    "platforms and pulls": service(
        "platform: linux/arm64\npull_policy: if_not_present\nruntime: runc"
    ),
    "attach": service("attach: false"),
    "hooks": service(
        "post_start:\n  - {command: ./a.sh, user: root, privileged: true, environment: [A=b]}\n"
        "pre_stop:\n  - command: [./b.sh]"
    ),
    "develop": service(
        "develop:\n  watch:\n    - {path: ./src, action: sync, target: /src, ignore: [node_modules/]}"
    ),
    "storage options": service("storage_opt: {size: 1G}"),
    # ------------------------------------------------------------------------------------------------ build
    "a build in short": "services:\n  web:\n    build: ./app\n",
    "a build here": "services:\n  web:\n    build: .\n",
    "a build of a repository": "services:\n  web:\n    build: https://example.com/a.git#main\n",
    "a build in long": service(
        """
build:
  context: app
  dockerfile: ../Dockerfile.web
  target: prod
  args: {A: 1, SET: null, GONE: null}
  labels: [a=b]
  cache_from: [web:cache]
  extra_hosts: [a=10.0.0.1]
  network: host
  shm_size: 128m
  platforms: [linux/amd64]
  tags: [web:2]
  no_cache: true
"""
    ),
    "an inline Dockerfile": """
services:
  web:
    build:
      dockerfile_inline: |
        FROM base
        RUN a
""",
    "contexts of a build": service(
        "build:\n  context: .\n  additional_contexts: {a: ./a, b: 'docker-image://b:1'}\n  args: [X=1, SET]"
    ),
    "secrets of a build": service(
        "build:\n  context: .\n  secrets: [token, {source: other, target: id}]\n  ssh: [default]",
        tail="secrets: {token: {file: ./t}, other: {environment: SET}, unused: {file: ./u}}\n",
    ),
    # --------------------------------------------------------------------------------------------- profiles
    "profiles that are not active": service(
        "init: true", tail="  debug:\n    image: debug:1\n    profiles: [debug]\n"
    ),
    # -------------------------------------------------------------------------------------------- extending
    "extends in one file": """
services:
  base:
    image: base:1
    environment: {A: "1", B: "1"}
    command: [a]
    ports: ["80:80"]
    labels: [x=1]
  web:
    extends: base
    environment: [B=2, C=3]
    command: [b]
    ports: ["81:81"]
""",
    "extends of another file": {
        "compose.yaml": """
services:
  web:
    extends: {file: common/base.yaml, service: app}
    environment: {B: '2'}
""",
        "common/base.yaml": """
services:
  app:
    extends: root
    build: ./app
    volumes: ['./data:/data']
    environment: [A=1, B=1]
    env_file: app.env
  root:
    image: root:1
    init: true
""",
        "common/app.env": "F=file\n",
    },
    "extends with reset": """
services:
  base: {image: base:1, ports: ["80:80"], environment: {A: "1"}, privileged: true}
  web:
    extends: {service: base}
    ports: !override ["81:81"]
    privileged: !reset null
""",
    "extends with dependencies": """
services:
  base: {image: base:1, depends_on: [db], volumes: ["aa:/a"]}
  web: {extends: {service: base}}
  db: {image: db:1}
volumes: {aa: {}}
""",
    # --------------------------------------------------------------------------------------------- including
    "include": {
        "compose.yaml": "include: [db/compose.yaml]\n" + service("depends_on: [db]"),
        "db/compose.yaml": """
services:
  db:
    image: db:${TAG}
    volumes: ['./data:/data', 'data:/more']
volumes: {data: {}}
""",
        "db/.env": "TAG=from-db\n",
    },
    "include in long": {
        "compose.yaml": "include:\n  - path: [a.yaml, b/b.yaml]\n    project_directory: .\n    env_file: inner.env\n"
        + service("init: true"),
        "a.yaml": "services:\n  a:\n    image: a:${TAG}\n    volumes: ['./x:/x']\n",
        "b/b.yaml": "services:\n  a:\n    init: true\n",
        "inner.env": "TAG=inner\n",
    },
    # ------------------------------------------------------------------------------------------------ merging
    "two files": {
        "compose.yaml": service(
            """
command: [a]
environment: {A: "1", B: "1"}
labels: [a=1]
ports: ["80:80"]
volumes: ["./a:/data", "./b:/b"]
dns: 1.1.1.1
logging: {driver: json-file, options: {max-size: 1m, max-file: "2"}}
healthcheck: {test: [CMD, a], interval: 5s}
deploy: {replicas: 2, labels: {a: "1"}}
ulimits: {nofile: 100}
depends_on: [db]
networks: [one]
expose: ["1"]
cap_add: [A]
""",
            tail=WITH_DATABASE + "networks: {one: {}, two: {}}\n",
        ),
        "compose.override.yaml": service(
            """
command: [b, c]
environment: [B=2, C=3]
labels: {b: "2"}
ports: ["81:81", "80:80"]
volumes: ["./c:/data"]
dns: [8.8.8.8]
logging: {options: {max-size: 2m}}
healthcheck: {test: [CMD, b]}
deploy: {replicas: 3, labels: [b=2]}
ulimits: {nofile: {soft: 1, hard: 2}}
depends_on: {db: {condition: service_healthy}}
networks: {two: {aliases: [x]}}
expose: [1, 2]
cap_add: [A, B]
"""
        ),
    },
    "another log driver": {
        "compose.yaml": service("logging: {driver: json-file, options: {max-size: 1m}}"),
        "compose.override.yaml": service("logging: {driver: syslog, options: {tag: a}}"),
    },
    "reset and override": {
        "compose.yaml": service(
            'ports: ["80:80"]\nenvironment: {A: "1", B: "2"}\nprivileged: true\ncommand: [a]'
        ),
        "compose.override.yaml": service(
            'ports: !override ["81:81"]\nenvironment: {A: !reset null}\nprivileged: !reset false\ncommand: !reset null'
        ),
    },
    "several documents": service("init: true") + "---\n" + service("init: false\ntty: true"),
    "networks and volumes merged": {
        "compose.yaml": service(
            "networks: [n]\nvolumes: [vv:/v]",
            tail="networks: {n: {driver: bridge, labels: [a=1]}}\nvolumes: {vv: {labels: {a: '1'}}}\n",
        ),
        "compose.override.yaml": "networks: {n: {internal: true, labels: {b: '2'}}}\nvolumes: {vv: {driver: local}}\n",
    },
    # ------------------------------------------------------------------------------------------ a whole application
    "an application": """
name: shop
x-app: &app
  image: registry.example/shop:${TAG:-latest}
  restart: unless-stopped
  environment: &env
    DATABASE_URL: postgres://shop:${DB_PASSWORD:-secret}@db:5432/shop
    REDIS_URL: redis://redis:6379/0
  depends_on:
    db: {condition: service_healthy}
    redis: {condition: service_started}
services:
  web:
    <<: *app
    ports: ["${WEB_PORT:-8080}:3000"]
    labels:
      traefik.enable: "true"
    healthcheck:
      test: ["CMD", "wget", "-q", "--spider", "http://localhost:3000/health"]
      interval: 30s
  worker:
    <<: *app
    command: bundle exec sidekiq -c 5
    environment:
      <<: *env
      QUEUE: default
  db:
    image: postgres:16-alpine
    volumes: [db:/var/lib/postgresql/data]
    environment: [POSTGRES_USER=shop, "POSTGRES_PASSWORD=${DB_PASSWORD:-secret}"]
    healthcheck: {test: ["CMD-SHELL", "pg_isready -U shop"], interval: 5s, retries: 10}
    shm_size: 128m
  redis:
    image: redis:7
    command: redis-server --save 60 1 --loglevel warning
volumes:
  db:
""",
}
