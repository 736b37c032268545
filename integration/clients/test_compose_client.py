"""The real ``docker compose`` on our socket: conditions, changed services, restarts while ``up`` is attached, watch."""

import json
import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from integration.clients.test_newer_clients import COMPOSE, DOCKER, Client, client_of
from integration.conftest import lone_host
from integration.support.host import Host, wait_for

SHOP = """
name: shop
services:
  web:
    image: hello:1
    pull_policy: never
    environment: {VERSION: "${V:-1}"}
    depends_on: {db: {condition: service_healthy}, migrate: {condition: service_completed_successfully}}
    stop_grace_period: 1s
    develop: {watch: [{action: sync, path: ./source, target: /source}]}
  db:
    image: hello:1
    pull_policy: never
    healthcheck:
      test: [CMD, /bin/busybox, wget, -q, -O, /dev/null, "http://127.0.0.1/"]
      start_period: 30s
      start_interval: 200ms
    stop_grace_period: 1s
  migrate:
    image: hello:1
    pull_policy: never
    entrypoint: [/bin/busybox, "true"]
    depends_on: {db: {condition: service_healthy}}
"""
AGAIN = """
name: again
services:
  web:
    image: hello:1
    pull_policy: never
    restart: always
    entrypoint: [/bin/busybox, sh, -c, "echo run $$(cat /runs | wc -l); echo >>/runs; sleep 1; exit 3"]
"""
SECONDS_MAX = 60


@pytest.fixture(scope="module")
def host() -> Iterator[Host]:
    with lone_host() as made:
        yield made


@pytest.fixture
def compose(host: Host, tmp_path: Path) -> Iterator[Client]:
    """``docker compose`` with the file of a folder, whose project is removed in the end."""
    program = client_of(COMPOSE, host)
    (tmp_path / "compose.yaml").write_text(SHOP)

    def do(*words: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        return program("--project-directory", str(tmp_path), *_file(tmp_path), *words, check=check)

    yield do
    do("down", "--volumes", "--timeout", "1")


def _file(folder: Path) -> tuple[str, str]:
    return "--file", str(folder / "compose.yaml")


@contextmanager
def running(host: Host, folder: Path, *words: str) -> Iterator[Path]:
    """Runs a command of compose in the foreground, and interrupts it; gives the file with what it says."""
    said = folder / "said"
    home = {"DOCKER_CONFIG": str(host.logins), "HOME": str(host.directory)}
    environment = {"DOCKER_HOST": host.socket, "PATH": os.environ["PATH"], **home}
    with said.open("w") as output:
        process = subprocess.Popen(
            [str(COMPOSE), *_file(folder), *words], env=environment, stdout=output, stderr=output
        )
    try:
        yield said
        assert process.poll() is None, said.read_text()
    finally:
        process.send_signal(signal.SIGINT)
        process.wait(SECONDS_MAX)


def containers(compose: Client) -> dict[str, str]:
    """The ids of the project's containers by service."""
    lines = compose("ps", "--all", "--format", "json").stdout.splitlines()
    return {one["Service"]: one["ID"] for one in map(json.loads, lines)}


def test_conditions_hold_and_only_changed_services_are_recreated(
    host: Host, compose: Client, tmp_path: Path
) -> None:
    compose("up", "--detach")
    first = containers(compose)
    moments = {
        name: host.engine.get(f"/containers/{one}/json")["State"] for name, one in first.items()
    }
    assert moments["db"]["StartedAt"] < moments["migrate"]["StartedAt"]
    assert moments["migrate"]["FinishedAt"] <= moments["web"]["StartedAt"]
    compose("up", "--detach")
    assert containers(compose) == first
    (tmp_path / ".env").write_text("V=2\n")
    compose("up", "--detach")
    second = containers(compose)
    assert {name for name in first if first[name] != second[name]} == {"web"}


def runs_shown(said: Path) -> int:
    """How often the web server has said that it serves."""
    lines = said.read_text().splitlines()
    return sum(line.startswith("web-1") and "serves" in line for line in lines)


def test_an_attached_up_goes_on_over_a_restart(host: Host, compose: Client, tmp_path: Path) -> None:
    """Its monitor takes a container for gone that neither runs nor restarts when it has died."""
    docker = client_of(DOCKER, host)
    with running(host, tmp_path, "up") as said:
        wait_for("the first run", lambda: runs_shown(said) == 1)
        # Otherwise the event of its first healthcheck may fall between those of the restart.
        health = ("inspect", "--format", "{{.State.Health.Status}}", "shop-web-1")
        wait_for("its health", lambda: docker(*health).stdout.strip() == "healthy")
        docker("restart", "shop-web-1")
        wait_for("the second run", lambda: runs_shown(said) == 2)
        assert "web-1 exited with code 0 (restarting)" in said.read_text()
    named = ("--filter", "container=shop-web-1", "--since", "5m", "--until", "0s")
    events = ("events", "--format", "{{.Action}}", *named)  # up to now, in whole seconds
    wait_for("the last event", lambda: "restart" in docker(*events).stdout.split("\n"))
    seen = docker(*events).stdout.split("\n")
    end = seen.index("restart") + 1
    assert seen[end - 5 : end] == ["kill", "die", "stop", "start", "restart"]


def test_each_line_of_a_container_that_starts_again_is_shown_once(
    host: Host, compose: Client, tmp_path: Path
) -> None:
    (tmp_path / "compose.yaml").write_text(AGAIN)
    with running(host, tmp_path, "up") as said:
        wait_for("three runs", lambda: "| run 3" in said.read_text())
    lines = [line for line in said.read_text().splitlines() if "| run" in line]
    assert len(lines) == len(set(lines))


def test_changed_files_are_synced_into_the_container(
    host: Host, compose: Client, tmp_path: Path
) -> None:
    (tmp_path / "source").mkdir()
    compose("up", "--detach")
    with running(host, tmp_path, "watch", "--no-up") as said:
        wait_for("it to watch", lambda: "Watch enabled" in said.read_text())
        (tmp_path / "source/page").write_text("new")
        show = ("exec", "-T", "web", "/bin/busybox", "cat", "/source/page")
        wait_for("the file", lambda: compose(*show, check=False).stdout == "new")
