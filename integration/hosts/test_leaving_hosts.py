"""``quickstart.sh down`` and ``install.sh uninstall`` on a host with containers that were started by hand."""

import secrets
import shutil
from collections.abc import Iterator

import pytest

from integration.support.host import REPOSITORY, wait_for
from integration.support.pretend_host import PretendHost, pretend_host

QUICKSTART, INSTALL = REPOSITORY / "quickstart.sh", REPOSITORY / "install.sh"
BIN = REPOSITORY / ".venv/bin"
SECONDS_MAX = 300
TRACEFS = "/sys/kernel/tracing"


@pytest.fixture
def host() -> Iterator[PretendHost]:
    with pretend_host() as host:
        host.run("nft", "list", "ruleset")
        yield host


def test_down_removes_containers_that_were_started_by_hand(host: PretendHost) -> None:
    before = host.picture()
    host.run(QUICKSTART, seconds=SECONDS_MAX)
    host.run(BIN / "swarmctl", "network", "create", "mine")
    host.run(BIN / "swarmctl", "run", "-d", "--name", "byhand", "--network", "mine", "hello:1")
    done = host.run(QUICKSTART, "down", seconds=SECONDS_MAX).stdout
    assert "standalone containers: byhand" in done
    assert host.picture() ^ before == set()
    assert "nothing to undo" in host.run(QUICKSTART, "down").stdout


def test_down_ends_containers_whose_swarmd_and_files_are_gone(host: PretendHost) -> None:
    before = host.picture()
    _start(host)
    host.run(BIN / "swarmctl", "run", "-d", "-p", "9000:80", "hello:1")
    host.run("sh", "-c", "kill -9 $(cat /run/swarmd/swarmd.pid); sleep 0.2")
    for name in ("/var/lib/swarmd", "/run/swarmd"):
        host.run("sh", "-c", f"rm -rf {name} 2>/dev/null", check=False)  # mounts stay
    assert "removing leftovers" in host.run(QUICKSTART, "down").stdout
    # The record of the host's settings went with the files.
    assert {line for line in host.picture() ^ before if not line.startswith("sysctl")} == set()
    assert "nothing to undo" in host.run(QUICKSTART, "down").stdout


@pytest.mark.parametrize("purge", [(), ("--purge",)], ids=["data is kept", "all goes"])
def test_uninstall_is_refused_while_containers_run_unless_forced(
    host: PretendHost, purge: tuple[str, ...]
) -> None:
    before = host.picture()
    _install(host)
    _start(host)
    host.run(BIN / "swarmctl", "run", "-d", "--restart", "always", "--name", "byhand", "hello:1")
    refused = host.run(INSTALL, "uninstall", *purge, check=False)
    assert refused.returncode == 1
    assert "containers are running on this host: byhand. Stop them" in refused.stderr
    assert host.run(BIN / "swarmctl", "ps", "-q").stdout
    unused_trace = f"swarmd-{secrets.token_hex(8)}"  # as a killed swarmd leaves it
    _in_trace_instances(host, f"mkdir {unused_trace}")
    host.run(INSTALL, "uninstall", "--force", *purge)
    assert unused_trace not in _in_trace_instances(host, "ls")
    assert host.picture() ^ before == set()
    assert host.path("/var/lib/swarmd").exists() != bool(purge)
    assert not host.path("/opt/swarmd").exists()


@pytest.mark.parametrize("tools", ["usual", "busybox"])
def test_a_second_uninstall_ends_what_is_left(host: PretendHost, tools: str) -> None:
    """As after an uninstall by a release that left containers running; also where busybox is all tools."""
    host.run("sh", "-c", "mkdir /run/busybox; busybox --install -s /run/busybox")
    first = "/run/busybox:" if tools == "busybox" else ""
    install = ("env", f"PATH={first}/usr/sbin:/usr/bin:/sbin:/bin", "sh", INSTALL)
    before = host.picture()
    _start(host)
    container = host.run(BIN / "swarmctl", "run", "-d", "hello:1").stdout[:12]
    host.run("sh", "-c", "kill -9 $(cat /run/swarmd/swarmd.pid); sleep 0.2")
    refused = host.run(*install, "uninstall", check=False)
    assert f"containers are running on this host: {container}" in refused.stderr
    host.run(*install, "uninstall", "--force")
    assert host.picture() ^ before == set()
    assert "is not installed" in host.run(*install, "uninstall", check=False).stderr


def test_quickstart_leaves_an_installed_swarmd_alone(host: PretendHost) -> None:
    _install(host)
    _start(host)
    for words in ("up", "down"):
        refused = host.run(QUICKSTART, words, check=False)
        assert refused.returncode == 1
        assert "installed on this host by install.sh; nothing was changed" in refused.stderr
    host.run(BIN / "swarmctl", "version")
    host.run(INSTALL, "uninstall")
    for words in ("up", "down"):
        assert "uninstall --purge" in host.run(QUICKSTART, words, check=False).stderr
    host.run(INSTALL, "uninstall", "--purge")
    assert not host.path("/var/lib/swarmd").exists()
    assert "nothing to undo" in host.run(QUICKSTART, "down").stdout


def _in_trace_instances(host: PretendHost, command: str) -> str:
    script = f"mount -t tracefs tracefs {TRACEFS} && cd {TRACEFS}/instances && {command}"
    return host.run("unshare", "--mount", "sh", "-c", script).stdout


def _install(host: PretendHost) -> None:
    """What ``install.sh`` leaves, with the programs of these tests."""
    release = host.path("/opt/swarmd/releases/test/bin")
    release.mkdir(parents=True)
    for name in ("swarmd", "swarmctl"):
        shutil.copy(BIN / name, release / name)
        host.path(f"/usr/local/bin/{name}").symlink_to(f"/opt/swarmd/current/bin/{name}")
    host.path("/opt/swarmd/current").symlink_to("releases/test")


def _start(host: PretendHost) -> None:
    host.run("sh", "-c", f"setsid {BIN}/swarmd >/var/log/swarmd.log 2>&1 </dev/null &")
    wait_for("swarmd", lambda: host.run(BIN / "swarmctl", "version", check=False).returncode == 0)
    build = REPOSITORY / "examples/hello/build.sh"
    change = "--change 'CMD [\"/serve\"]'"
    host.run("sh", "-c", f"{build} | {BIN}/swarmctl image import {change} - hello:1")
