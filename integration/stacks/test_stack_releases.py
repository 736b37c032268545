"""Releases of a stack with real containers: --atomic, rollback, a resumed update, and two deploys at once."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from integration.conftest import make_swarm
from integration.support.exhaustive import bound
from integration.support.host import Host, wait_for

SHOP = """
x-service: &service
  image: hello:1
  pull_policy: never
  stop_signal: SIGKILL
  healthcheck: {disable: true}
  configs: [page]
  deploy:
    restart_policy: {delay: 200ms}
    update_config: {monitor: 700ms}
    rollback_config: {monitor: 100ms}
services:
  api: {<<: *service, command: /bin/busybox sleep 600}
  web:
    <<: *service
    volumes: ["./gates:/gates"]
    command: /bin/busybox sh -c 'echo needs ${GATE}; test -e /gates/${GATE} && exec /bin/busybox sleep 600'
    healthcheck: {test: [CMD, /bin/busybox, test, "${GATE}", "!=", slow], start_period: 60s, start_interval: 100ms}
configs: {page: {content: "${PAGE}"}}
"""


class Shop:
    """The stack; its service web fails unless the file ``gates/GATE`` exists."""

    def __init__(self, host: Host, path: Path) -> None:
        self.host, self.path = host, path

    def words(self, page: str, gate: str) -> list[str]:
        """The arguments of a deploy."""
        file = self.path / f"{page}.env"
        file.write_text(f"PAGE={page}\nGATE={gate}\n")
        return [
            "stack",
            "deploy",
            "-c",
            str(self.path / "compose.yaml"),
            "--env-file",
            str(file),
            "shop",
        ]

    def deploy(self, page: str, gate: str, *more: str) -> subprocess.CompletedProcess[str]:
        return self.host.ctl(*self.words(page, gate), *more, check=False)

    def pages(self) -> list[str]:
        """What the containers of both services see."""
        read = ("/bin/busybox", "cat", "/page")
        return [self.host.ctl("exec", f"shop_{name}.1", *read).stdout for name in ("api", "web")]


@pytest.fixture(scope="module")
def shop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shop]:
    path, host = tmp_path_factory.mktemp("shop"), make_swarm()
    (path / "compose.yaml").write_text(SHOP)
    (path / "gates").mkdir()
    for gate in ("open", "slow"):
        (path / "gates" / gate).touch()
    yield Shop(host, path)
    host.remove()


def test_an_atomic_deploy_and_a_rollback_restore_all_services_with_their_configs(
    shop: Shop,
) -> None:
    assert shop.deploy("one", "open").returncode == 0
    failed = shop.deploy("two", "closed", "--atomic")
    assert (failed.returncode, shop.pages()) == (1, ["one", "one"])
    assert "  | needs closed\nThe stack shop was rolled back to release " in failed.stderr
    assert shop.deploy("three", "open").returncode == 0
    shop.host.ctl("stack", "rollback", "shop")
    assert shop.pages() == ["one", "one"]
    outcomes = shop.host.ctl("stack", "history", "--format", "{{.Outcome}}", "shop").stdout.split()
    assert outcomes[-4:] == ["failed", "succeeded", "succeeded", "succeeded"]


def test_the_same_deploy_resumes_a_paused_update(shop: Shop) -> None:
    assert shop.deploy("one", "open").returncode == 0
    assert "update paused" in shop.deploy("one", "later").stderr
    (shop.path / "gates" / "later").touch()
    again = shop.deploy("one", "later")
    assert (again.returncode, "Resuming the update of service shop_web" in again.stdout) == (
        0,
        True,
    )


def test_a_deploy_that_another_one_supersedes_fails(shop: Shop) -> None:
    host = shop.host
    with subprocess.Popen(
        [
            sys.executable,
            "-m",
            "cli.swarmctl.main",
            "-H",
            host.socket,
            *shop.words("stuck", "slow"),
        ],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
        cwd=host.release.source,
        env=host.release.environment,
    ) as first:
        wait_for("the first deploy", lambda: "needs slow" in str(host.engine.get("/services")))
        assert shop.deploy("four", "open").returncode == 0
        # In virtual time: test_a_newer_release_supersedes in
        # tests/manager/status/progress/test_rollouts_and_releases.py.
        assert "superseded by release" in first.communicate(timeout=bound(10))[1]
    assert (first.returncode, shop.pages()) == (1, ["four", "four"])
    host.ctl("stack", "rm", "shop")
    assert "nothing found" in host.ctl("stack", "history", "shop", check=False).stderr
