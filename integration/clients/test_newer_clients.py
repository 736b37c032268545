"""The docker CLI 29 and compose 5 decode answers more strictly than Debian's client: each does its usual work."""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from integration.conftest import lone_host
from integration.support.host import Host, wait_for
from integration.support.links import run

PLACE = Path(sys.executable).parent.parent / "clients/bin"
"""Where test.sh puts them."""
DOCKER, COMPOSE = (shutil.which(name, path=PLACE) for name in ("docker", "docker-compose"))
CLIENTS = {"Debian's": shutil.which("docker"), "29": DOCKER}
PROJECT = """
name: shop
services:
  web:
    image: hello:1
    pull_policy: never
    ports: ["127.0.0.1:0:80"]
    volumes: ["data:/data"]
    configs: [greeting]
  other:
    image: hello:1
    pull_policy: never
    depends_on: {web: {condition: service_healthy}}
    scale: 2
configs: {greeting: {content: hello}}
volumes: {data: {}}
"""

Client = Callable[..., subprocess.CompletedProcess[str]]


@pytest.fixture(scope="module")
def host() -> Iterator[Host]:
    with lone_host() as made:
        yield made


def client_of(program: str | None, host: Host) -> Client:
    if program is None:
        pytest.skip("this client is not here: see ./test.sh integration")

    def client(*arguments: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        home = {"DOCKER_CONFIG": str(host.logins), "HOME": str(host.directory)}
        environment = {"DOCKER_HOST": host.socket, "PATH": os.environ["PATH"], **home}
        return run(program, *arguments, check=check, env=environment)

    return client


@pytest.fixture(params=CLIENTS)
def docker(host: Host, request: pytest.FixtureRequest) -> Client:
    return client_of(CLIENTS[request.param], host)


@pytest.fixture
def container(docker: Client) -> Iterator[str]:
    docker("run", "-d", "--name", "one", "--publish", "127.0.0.1:0:80", "hello:1")
    yield "one"
    docker("rm", "--force", "--volumes", "one")


def test_exec(docker: Client, container: str) -> None:
    said = docker(
        "exec", "--env", "A=2", "-w", "/tmp", container, "/bin/busybox", "sh", "-c", "echo $A; pwd"
    )
    assert said.stdout == "2\n/tmp\n"
    ended = docker(
        "exec",
        "--detach-keys",
        "ctrl-x,q",
        container,
        "/bin/busybox",
        "sh",
        "-c",
        "exit 7",
        check=False,
    )
    assert ended.returncode == 7
    missing = docker("exec", container, "nosuch", check=False)
    assert (missing.returncode, "nosuch" in missing.stdout + missing.stderr) == (127, True)


def test_looking_at_a_container(docker: Client, container: str) -> None:
    (shown,) = json.loads(docker("inspect", container).stdout)
    assert shown["NetworkSettings"]["Networks"]["bridge"]["IPAddress"]
    assert "127.0.0.1:" in docker("port", container, "80").stdout
    assert container in docker("ps").stdout
    wait_for("its server", lambda: "httpd" in docker("top", container).stdout)
    assert container in docker("stats", "--no-stream", container).stdout
    wait_for("its page", lambda: "/www/index.html" in docker("diff", container).stdout)
    wait_for("its log", lambda: "serves" in docker("logs", container).stdout)
    moment = docker("logs", "--timestamps", container).stdout.split()[0]
    assert "serves" in docker("logs", "--since", moment, container).stdout
    assert "start" in docker("events", "--since", "1h", "--until", "0s").stdout
    assert container in docker("network", "inspect", "bridge").stdout


def test_a_containers_end_is_seen_at_once(docker: Client, container: str) -> None:
    docker("kill", container)
    assert docker("inspect", "--format", "{{.State.Status}}", container).stdout == "exited\n"
    assert docker("wait", container).stdout == "137\n"


def test_images_volumes_networks_and_the_node(docker: Client, host: Host, container: str) -> None:
    docker("commit", container, "made:1")
    archive = str(host.directory / "made.tar")
    docker("save", "--output", archive, "made:1")
    docker("rmi", "made:1")
    assert "made:1" in docker("load", "--input", archive).stdout
    assert "made" in docker("image", "ls").stdout
    assert "/serve" in docker("history", "made:1").stdout
    docker("rmi", "made:1")
    bad = docker("load", "--input", str(host.log), check=False)
    assert (bad.returncode, "invalid archive" in bad.stderr) == (1, True)
    for kind in ("volume", "network"):
        docker(kind, "create", "made")
        assert "made" in docker(kind, "ls").stdout
        assert json.loads(docker(kind, "inspect", "made").stdout)[0]["Name"] == "made"
        docker(kind, "rm", "made")
    assert "hello" in docker("system", "df", "--verbose").stdout
    assert "Swarm: inactive" in docker("info").stdout
    assert "swarmd" in docker("version").stdout


def test_a_swarm_takes_a_service_at_once(docker: Client, host: Host) -> None:
    docker("swarm", "init", "--advertise-addr", host.address)
    try:
        assert " Ready " in docker("node", "ls").stdout
        secret = host.directory / "secret"
        secret.write_text("x")
        docker("secret", "create", "key", str(secret))
        docker(
            "service",
            "create",
            "--quiet",
            "--no-resolve-image",
            "--name",
            "web",
            "--secret",
            "key",
            "hello:1",
        )
        assert "1/1" in docker("service", "ls").stdout
        assert "Running" in docker("service", "ps", "web").stdout
        assert "hello:1" in docker("service", "inspect", "--pretty", "web").stdout
        wait_for("its log", lambda: "serves" in docker("service", "logs", "web").stdout)
        docker("service", "rm", "web")
    finally:
        docker("swarm", "leave", "--force")


def test_compose(host: Host) -> None:
    compose = client_of(COMPOSE, host)
    file = host.directory / "compose.yaml"
    file.write_text(PROJECT)

    def do(*arguments: str) -> str:
        return compose("--file", str(file), *arguments).stdout

    do("up", "--detach")
    try:
        assert len(do("ps", "--quiet").splitlines()) == 3
        assert do("exec", "-T", "web", "/bin/busybox", "cat", "/greeting") == "hello"
        wait_for("their logs", lambda: do("logs", "--no-color").count("serves") == 3)
        assert do("port", "web", "80").startswith("127.0.0.1:")
        assert do("run", "--rm", "-T", "web", "/bin/busybox", "echo", "once") == "once\n"
        do("up", "--detach", "--scale", "other=1")
        assert len(do("ps", "--quiet").splitlines()) == 2
    finally:
        do("down", "--volumes", "--timeout", "1")
    assert do("ps", "--all", "--quiet") == ""
