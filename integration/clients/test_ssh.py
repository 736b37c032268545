"""swarmctl and the docker CLI reach a host through a real sshd, on the loopback of a host of the test's own."""

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from integration.support.host import REPOSITORY, wait_for
from integration.support.pretend_host import PretendHost, pretend_host

BIN = REPOSITORY / ".venv/bin"
PATH = f"{BIN}:{os.environ['PATH']}:/usr/sbin"
DOCKER = "/run/home/docker"
"""The real docker CLI."""
CLIENT_CONFIG = """
Host *
  IdentityFile /run/home/key
  IdentitiesOnly yes
  StrictHostKeyChecking yes
  UserKnownHostsFile /run/home/known_hosts
"""
SERVER_CONFIG = """
ListenAddress 127.0.0.1:2222
HostKey /run/home/host_key
AuthorizedKeysFile /run/home/key.pub
PermitRootLogin yes
PasswordAuthentication no
StrictModes no
PidFile none
KexAlgorithms curve25519-sha256
"""
SET_UP = """
set -e
mkdir -p -m 700 /run/home/.ssh /run/sshd
cd /run/home
ssh-keygen -q -t ed25519 -N '' -f key
ssh-keygen -q -t ed25519 -N '' -f host_key
echo "[127.0.0.1]:2222 $(cat host_key.pub)" >known_hosts
sed -e 's|^root:.*|root:x:0:0:root:/run/home:/bin/sh|' -e /^sshd:/d -i /etc/passwd
echo 'sshd:x:65533:65534::/run/sshd:/usr/sbin/nologin' >>/etc/passwd
"""


def _program(name: str) -> str:
    found = shutil.which(name, path=PATH)
    assert found, f"there is no {name}: ./test.sh integration fetches it"
    return found


@pytest.fixture(scope="module")
def host() -> Iterator[PretendHost]:
    """With swarmd, and swarmctl where sshd looks for programs; it is ``docker`` there, too."""
    with pretend_host() as host:
        host.run("sh", "-c", SET_UP)
        host.path("/run/home/.ssh/config").write_text(CLIENT_CONFIG)
        host.path("/run/home/sshd_config").write_text(SERVER_CONFIG)
        shutil.copy(BIN / "swarmctl", host.path("/usr/local/bin/swarmctl"))
        host.path("/usr/local/bin/docker").symlink_to("swarmctl")
        shutil.copy(_program("docker"), host.path(DOCKER))  # what is in /usr/local is hidden there
        host.run(_program("sshd"), "-f", "/run/home/sshd_config", "-E", "/run/home/sshd.log")
        host.run("sh", "-c", f"setsid {BIN}/swarmd >/var/log/swarmd.log 2>&1 </dev/null &")
        wait_for(
            "swarmd", lambda: host.run(BIN / "swarmctl", "version", check=False).returncode == 0
        )
        build = REPOSITORY / "examples/hello/build.sh"
        host.run("sh", "-c", f"{build} | {BIN}/swarmctl image import - hello:1")
        yield host


@pytest.mark.parametrize("program", [BIN / "swarmctl", DOCKER], ids=["swarmctl", "docker"])
def test_runs_a_container_by_ssh(host: PretendHost, program: str | Path) -> None:
    environment = ("env", "DOCKER_HOST=ssh://root@127.0.0.1:2222")
    echo = (program, "run", "--rm", "-i", "hello:1", "/bin/busybox")
    done = host.run(
        "sh", "-c", 'echo typed | "$@"', "sh", *environment, *echo, "sh", "-c", "cat; exit 7",
        check=False,
    )  # fmt: skip
    assert (done.returncode, done.stdout) == (7, "typed\n"), done.stderr
    assert "hello" in host.run(*environment, program, "images").stdout


def test_a_context_of_docker_by_ssh(host: PretendHost) -> None:
    docker = ("env", "DOCKER_CONFIG=/run/home/config", DOCKER)
    host.run(*docker, "context", "create", "far", "--docker", "host=ssh://root@127.0.0.1:2222")
    assert "hello" in host.run(*docker, "--context", "far", "images").stdout


def test_a_key_that_is_refused_is_told_as_ssh_tells_it(host: PretendHost) -> None:
    refused = host.run(BIN / "swarmctl", "-H", "ssh://stranger@127.0.0.1:2222", "ps", check=False)
    assert refused.returncode == 1
    assert "Cannot connect to swarmd at ssh://stranger@127.0.0.1:2222" in refused.stderr
    assert "Permission denied" in refused.stderr
