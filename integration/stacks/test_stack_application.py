"""An application as people have it, on three managers and three workers: nginx, an API, a worker, PostgreSQL, Redis."""

import os
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

import pytest

from integration.support import debian_image
from integration.support.cluster import Cluster, lab
from integration.support.host import Host, wait_for
from integration.support.image_layouts import Layout
from integration.support.links import inside
from integration.support.registries import Registry, User, running
from tests.support.archives import directory, entry, file, symlink, tar

Images = dict[str, str]
"""Where skopeo finds each, by its name in the registry."""
MANAGERS, WORKERS = ("m1", "m2", "m3"), ("w1", "w2", "w3")
PORT = 8080
REDIS = {
    "Cmd": ["redis-server", "--protected-mode", "no", "--save", ""],
    "User": "1",
    "WorkingDir": "/data",
}
START_DATABASE = """\
PATH=$PATH:/usr/lib/postgresql/15/bin
[ -f /data/db/PG_VERSION ] || initdb -D /data/db -U shop --auth=trust --locale=C >/dev/null
[ -f /data/db/opened ] || { echo 'host all all all trust' >>/data/db/pg_hba.conf; touch /data/db/opened; }
exec postgres -D /data/db -c listen_addresses='*' -c unix_socket_directories=/tmp
"""
SHOP = """
x-update: &update
  update_config: {order: start-first, monitor: 1s, failure_action: rollback}
services:
  web:
    image: ${REGISTRY}/nginx:1
    ports: ["8080:80"]
    configs: [{source: nginx, target: /etc/nginx/sites-available/default}]
    healthcheck: {test: wget -q -O /dev/null http://127.0.0.1/, interval: 1s, start_interval: 200ms, start_period: 20s}
    deploy: {replicas: 3, <<: *update}
    depends_on: {api: {condition: service_healthy}}
    stop_grace_period: 20s
  api:
    image: ${REGISTRY}/api:${API:-1}
    labels: {swarmd.health.http: 80/}
    healthcheck: {interval: 1s, start_interval: 200ms, start_period: 20s}
    deploy: {replicas: 2, <<: *update}
    depends_on: {redis: {condition: service_started}, migrate: {condition: service_completed_successfully}}
  worker:
    image: ${REGISTRY}/postgres:1
    command:
      - sh
      - -c
      - while :; do psql -h db -U shop -d postgres -qc "insert into jobs default values"; sleep 1; done
    environment: &path {PATH: /usr/bin:/bin:/usr/lib/postgresql/15/bin}
    depends_on: {migrate: {condition: service_completed_successfully}}
  migrate:
    image: ${REGISTRY}/postgres:1
    command: [psql, -h, db, -U, shop, -d, postgres, -c, create table if not exists jobs (id serial)]
    environment: *path
    depends_on: {db: {condition: service_healthy}}
  db:
    image: ${REGISTRY}/postgres:1
    command: [sh, /start]
    configs: [{source: start, target: /start}]
    volumes: ["db:/data"]
    shm_size: 64m
    environment: *path
    healthcheck: {test: pg_isready -h 127.0.0.1 -U shop, interval: 1s, start_interval: 500ms, start_period: 60s}
    stop_signal: SIGINT
  redis:
    image: ${REGISTRY}/redis:1
    restart: unless-stopped
configs:
  start: {file: ./start}
  nginx:
    content: |
      server {
        listen 80 default_server;
        add_header X-Page "${PAGE:-one}";
        location / { proxy_pass http://api/; }
      }
volumes:
  db:
"""


@pytest.fixture(scope="module")
def images(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Future[Images]]:
    """All images of the application, which are made while the hosts start."""
    with ThreadPoolExecutor(1) as pool:
        yield pool.submit(make_images, tmp_path_factory.mktemp("images"))


@pytest.fixture(scope="module")
def cluster(images: Future[Images]) -> Iterator[Cluster]:
    with lab(f"swarmd-a{os.getpid()}", (*MANAGERS, *WORKERS)) as made:
        made.start()
        made.form(MANAGERS, WORKERS)
        yield made


@pytest.fixture(scope="module")
def registry(cluster: Cluster, images: Future[Images]) -> Iterator[Registry]:
    """A registry with all images of the application, for whose user the second manager has logged in."""
    switch, user = cluster.switch, User()
    enter = inside(switch.namespace)
    made = Registry(cluster.directory / "registry", switch.address, enter=enter, user=user)
    with running(made) as started:
        for host in cluster.hosts.values():
            started.introduce(host)
        login = ("login", "--username", user.name, "--password-stdin", started.host)
        cluster["m2"].ctl(*login, text=user.password)
        for name, place in images.result().items():
            started.push(place, name)
        yield started


def make_images(directory: Path) -> Images:
    nginx = debian_image.build(directory / "nginx")
    layout = Layout(directory / "others")
    packages = ("postgresql-15", "postgresql-client-15", "tzdata")
    debian_image.build_of(layout, "postgres", packages, {"User": "1"}, ["data"])
    debian_image.build_of(layout, "redis", ("redis-server", "redis-tools"), REDIS, ["data"])
    for version in ("1", "2", "3"):
        layout.name(_api(layout, version), f"api{version}")
    others = {f"{name}:1": layout[name] for name in ("postgres", "redis")}
    return {"nginx:1": nginx, **others, **{f"api:{n}": layout[f"api{n}"] for n in ("1", "2", "3")}}


def _api(layout: Layout, version: str) -> dict[str, object]:
    """Counts its visitors in Redis; version 3 does not start."""
    script = (
        "#!/bin/busybox sh\nprintf 'Content-Type: text/plain\\r\\n\\r\\n'\n"
        f"echo version {version}, visitor $(printf 'INCR visitors\\r\\nQUIT\\r\\n' | nc redis 6379 | head -n 1)\n"
    )
    applets = [
        symlink(f"bin/{name}", "busybox")
        for name in ("sh", "httpd", "nc", "head", "printf", "sleep")
    ]
    busybox = entry("bin/busybox", data=Path("/bin/busybox").read_bytes())
    page = entry("www/cgi-bin/index.cgi", data=script.encode(), mode=0o755)
    start = "httpd -p 80 -h /www; trap 'sleep 1; exit 0' TERM; while :; do sleep 1 & wait $!; done"
    layers = [
        tar(directory("bin"), busybox, *applets, directory("www"), directory("www/cgi-bin"), page),
        tar(file("version", version.encode())),
    ]
    command = ["sh", "-c", "echo broken; exit 4" if version == "3" else start]
    return layout.image(layers, config={"Cmd": command})


def test_deployed_updated_broken_and_removed(
    cluster: Cluster, registry: Registry, tmp_path: Path
) -> None:
    manager = cluster["m2"]
    (tmp_path / "compose.yaml").write_text(SHOP)
    (tmp_path / "start").write_text(START_DATABASE)

    def deploy(*, fails: bool = False, **variables: str) -> str:
        given = {"REGISTRY": registry.host, **variables}
        (tmp_path / ".env").write_text("".join(f"{key}={value}\n" for key, value in given.items()))
        done = manager.ctl(
            "stack",
            "deploy",
            "--with-registry-auth",
            "-c",
            str(tmp_path / "compose.yaml"),
            "shop",
            check=not fails,
        )
        assert (done.returncode == 1) is fails
        return done.stdout + done.stderr

    deploy()
    wait_for("the first visitor", lambda: "version 1, visitor :" in page(cluster))
    with manager.load(PORT) as load:
        deploy(API="2")
        assert "version 2" in page(cluster)
        deploy(API="2", PAGE="two")
        said = deploy(fails=True, API="3", PAGE="two")
    assert "service shop_api: service rolled back" in said
    assert "| broken" in said
    assert (load.requests > 100, load.failures) == (True, [])
    assert "version 2" in page(cluster)
    assert "No changes" in deploy(API="2", PAGE="two")
    manager.ctl("stack", "rm", "shop")
    assert all_gone(manager)


def page(cluster: Cluster) -> str:
    """What a client at the switch gets from a worker."""
    return cluster["w1"].page(PORT, check=False)


def all_gone(manager: Host) -> bool:
    names = manager.ctl("network", "ls", "--format", "{{.Name}}").stdout
    return manager.engine.get("/services") == [] and "shop" not in names
