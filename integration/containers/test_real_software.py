"""Software as Debian packages it.

Servers start, serve, stop cleanly and keep their data. Dockerfiles of the usual kinds become images of it, which run as
services and which other programs can read.
"""

import os
import signal
import subprocess
import zipfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from integration.conftest import make_host
from integration.support.debian_image import root_of
from integration.support.host import Host, wait_for
from integration.support.links import inside
from integration.support.registries import PORT, Registry, running

PACKAGES = (
    "nginx", "nginx-common", "redis-server", "redis-tools", "postgresql-15", "postgresql-client-15", "tzdata",
    "tcc", "libc6-dev", "python3", "python3-minimal", "python3.11", "python3.11-minimal", "python3-pip",
    "python3-setuptools", "python3-wheel", "python3-distutils", "python3-lib2to3",
)  # fmt: skip
IMAGE = "debian-servers:1"
CLUSTER = "/var/lib/postgresql/15/main"
SERVERS = f"""FROM debian-root:1
ENV PATH=/usr/lib/postgresql/15/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin
RUN echo redis:x:101:101::/var/lib/redis:/bin/sh >>/etc/passwd \\
    && echo postgres:x:102:102::/var/lib/postgresql:/bin/sh >>/etc/passwd \\
    && mkdir -p /var/lib/redis /var/lib/postgresql /var/run/postgresql \\
    && chown redis /var/lib/redis \\
    && chown postgres /var/lib/postgresql /var/run/postgresql
USER postgres
RUN initdb -D {CLUSTER} --auth=trust --locale=C --encoding=UTF8
USER root
"""
"""What the packages' own scripts would do: users, their directories, and a cluster of databases."""


@pytest.fixture(scope="module")
def host(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Host]:
    made = make_host()
    try:
        subprocess.run(
            ["docker", "import", "-", "debian-root:1"],
            env={"DOCKER_HOST": made.socket, "PATH": os.environ["PATH"]},
            input=root_of(PACKAGES),
            check=True,
        )
        built(made, tmp_path_factory.mktemp("servers"), IMAGE, SERVERS)
        yield made
        made.docker("rm", "-f", *made.docker("ps", "-aq").stdout.split(), check=False)
    finally:
        made.erase()


def address(host: Host, name: str) -> str:
    return host.docker(
        "inspect", "-f", "{{.NetworkSettings.Networks.bridge.IPAddress}}", name
    ).stdout.strip()


def stops_cleanly(host: Host, name: str) -> None:
    """By its stop signal, in time, with the code of an orderly end."""
    host.docker("stop", "-t", "60", name)
    state = host.docker("inspect", "-f", "{{.State.Status}} {{.State.ExitCode}}", name).stdout
    assert state.strip() == "exited 0", host.docker("logs", "--tail", "20", name).stdout


def test_nginx_serves_and_stops(host: Host) -> None:
    host.docker(
        "run", "-d", "--name", "web", "--stop-signal", "SIGQUIT", IMAGE,
        "nginx", "-g", "daemon off;",
    )  # fmt: skip
    url = f"http://{address(host, 'web')}/"
    page = wait_for("nginx", lambda: host.inside("curl", "-sS", "-m", "5", url, check=False).stdout)
    assert "Welcome to nginx!" in page
    processes = host.docker("top", "web").stdout
    assert "nginx: master process" in processes
    assert "nginx: worker process" in processes
    host.docker("exec", "web", "nginx", "-s", "reload")
    assert "Welcome" in host.inside("curl", "-sS", "-m", "5", url).stdout
    stops_cleanly(host, "web")
    host.docker("rm", "web")


def test_redis_keeps_what_it_was_told_over_a_restart(host: Host) -> None:
    host.docker(
        "run", "-d", "--name", "cache", "--user", "redis", "-v", "cache:/var/lib/redis",
        "--workdir", "/var/lib/redis", IMAGE, "redis-server", "--appendonly", "yes",
    )  # fmt: skip

    def ask(*words: str) -> str:
        return host.docker("exec", "cache", "redis-cli", *words, check=False).stdout.strip()

    wait_for("redis", lambda: ask("ping") == "PONG")
    assert ask("set", "answer", "42") == "OK"
    stops_cleanly(host, "cache")
    host.docker("start", "cache")
    wait_for("redis again", lambda: ask("ping") == "PONG")
    assert ask("get", "answer") == "42"
    stops_cleanly(host, "cache")
    host.docker("rm", "cache")


def test_postgres_keeps_what_was_committed_though_swarmd_is_killed(host: Host) -> None:
    host.docker(
        "run", "-d", "--name", "base", "--user", "postgres", "--stop-signal", "SIGINT",
        "--shm-size", "128m", "-v", f"base:{CLUSTER}",  # which the image fills
        IMAGE, "postgres", "-D", CLUSTER,
    )  # fmt: skip

    def sql(text: str) -> str:
        return host.docker("exec", "base", "psql", "-Atc", text, "postgres", check=False).stdout

    wait_for("postgres", lambda: sql("select 1") == "1\n")
    assert sql("create table t as select generate_series(1, 10000) as n") == "SELECT 10000\n"
    host.stop(signal.SIGKILL)
    host.start()
    assert sql("select sum(n) from t") == "50005000\n"
    stops_cleanly(host, "base")
    host.docker("start", "base")
    wait_for("postgres again", lambda: sql("select 1") == "1\n")
    assert sql(
        "select count(*), pg_postmaster_start_time() > now() - interval '1 hour' from t"
    ) == ("10000|t\n")
    stops_cleanly(host, "base")
    host.docker("rm", "base")


C_PROGRAM = r"""
#include <stdio.h>
int main(void) { puts("compiled"); return 0; }
"""
COMPILED = f"""# syntax=docker/dockerfile:1
ARG BASE={IMAGE}
FROM $BASE AS build
WORKDIR /src
COPY hello.c .
RUN tcc -o /hello hello.c

FROM $BASE
COPY --from=build /hello /usr/local/bin/
ENTRYPOINT ["hello"]
"""
PYTHON_SERVICE = f"""FROM {IMAGE}
WORKDIR /app
COPY requirements.txt *.whl ./
RUN --mount=type=cache,target=/root/.cache/pip \\
    pip install --break-system-packages --no-index --find-links . -r requirements.txt
COPY --chown=www-data app.py .
USER www-data
EXPOSE 8000
HEALTHCHECK --interval=1s CMD python3 -c "import urllib.request as r; r.urlopen('http://127.0.0.1:8000')"
CMD ["python3", "app.py"]
"""
APP = """
import http.server, greeting
class Page(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(greeting.TEXT.encode())
http.server.HTTPServer(("", 8000), Page).serve_forever()
"""
WEB_SERVER = f"""FROM {IMAGE}
COPY <<EOF /etc/nginx/sites-enabled/default
server {{
    listen 80;
    location / {{ return 200 "from a heredoc\\n"; }}
}}
EOF
STOPSIGNAL SIGQUIT
CMD ["nginx", "-g", "daemon off;"]
"""


def built(host: Host, place: Path, name: str, dockerfile: str) -> str:
    (place / "Dockerfile").write_text(dockerfile)
    return host.docker("build", "-t", name, str(place)).stdout


def test_a_program_is_compiled_in_a_stage_and_read_by_others(host: Host, tmp_path: Path) -> None:
    (tmp_path / "hello.c").write_text(C_PROGRAM)
    name = f"127.0.0.1:{PORT}/hello:1"
    built(host, tmp_path, name, COMPILED)
    assert host.docker("run", "--rm", name).stdout == "compiled\n"
    with running(Registry(tmp_path / "hub", enter=inside(host.name), port=PORT)) as registry:
        host.docker("push", name)
        registry.skopeo(
            "copy", "-q", f"docker://{registry.name('hello:1')}", f"dir:{tmp_path}/copy"
        )
        below = host.docker("inspect", "-f", "{{len .RootFS.Layers}}", IMAGE).stdout
        assert len(registry.manifest("hello:1")["layers"]) == int(below) + 1


def test_built_services_answer(host: Host, tmp_path: Path) -> None:
    with zipfile.ZipFile(tmp_path / "greeting-1.0-py3-none-any.whl", "w") as wheel:
        wheel.writestr("greeting.py", "TEXT = 'from a wheel'")
        about = "greeting-1.0.dist-info"
        wheel.writestr(f"{about}/METADATA", "Metadata-Version: 2.1\nName: greeting\nVersion: 1.0\n")
        wheel.writestr(
            f"{about}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n"
        )
        wheel.writestr(f"{about}/RECORD", "")
    (tmp_path / "requirements.txt").write_text("greeting==1.0\n")
    (tmp_path / "app.py").write_text(APP)
    built(host, tmp_path, "app:1", PYTHON_SERVICE)
    assert built(host, tmp_path, "app:1", PYTHON_SERVICE).count("Using cache") >= 3
    built(host, tmp_path, "pages:1", WEB_SERVER)
    host.init()
    for name, port, expected in (("app", 8000, "from a wheel"), ("pages", 80, "from a heredoc\n")):
        host.docker("service", "create", "--name", name, "--publish", f"{port}:{port}", f"{name}:1")
        url = f"http://127.0.0.1:{port}/"
        page = wait_for(
            name, lambda url=url: host.inside("curl", "-sS", "-m", "5", url, check=False).stdout
        )
        assert page == expected
