"""A doorkeeper of the former release becomes today's and is used by both, with its connections; on the loopback."""

import asyncio
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from common.system.clock import SystemClock
from integration.support import former_release
from integration.support.host import REPOSITORY
from worker.balancer.userland_proxy.client import UserlandProxy
from worker.dataplane.dns_standby import DnsStandby
from worker.dns.server import StandbyState

ANSWER_SECONDS_MAX = 30.0
HERE = "127.0.0.1"
LEAD = """
import asyncio, sys
from pathlib import Path
from common.model.endpoint import Protocol
from worker.balancer.table import Backend, PublishedPort

try:
    from common.system.clock import SystemClock
except ImportError:  # both earlier releases
    from common.clock import SystemClock
try:
    from worker.balancer.userland_proxy.client import UserlandProxy
except ImportError:  # the former release
    from worker.balancer.doors.client import Doors as UserlandProxy

async def lead(root, port, backend):
    proxy, here = UserlandProxy(Path(root), SystemClock()), "127.0.0.1"
    led = PublishedPort(
        protocol=Protocol.TCP, port=int(port), address=here, backends=(Backend(here, int(backend)),)
    )
    assert await proxy.lead({(Protocol.TCP, int(port), here): led}) == {}
    await proxy.close()

asyncio.run(lead(*sys.argv[1:]))
"""
"""Has a port lead to a backend, as the swarmd does whose source is the working directory."""


@pytest.fixture
def root() -> Iterator[Path]:
    """An exec root whose path is short enough for unix sockets."""
    with tempfile.TemporaryDirectory(prefix="sd-") as place:
        yield Path(place, "run")


def free_port() -> int:
    with socket.socket() as found:
        found.bind((HERE, 0))
        return int(found.getsockname()[1])


@pytest.mark.parametrize(
    "commit",
    [
        pytest.param(former_release.V0_2_0, id="0.2.0"),
        pytest.param(former_release.FIRST, id="0.1.0", marks=pytest.mark.exhaustive),
    ],
)
def test_connections_and_names_go_on_through_an_upgrade_and_back(root: Path, commit: str) -> None:
    former, port = former_release.checkout(commit).source, free_port()

    def lead(source: Path, backend: int) -> int:
        """By the swarmd of a release; the doorkeeper's pid."""
        words = [sys.executable, "-c", LEAD, str(root), str(port), str(backend)]
        done = subprocess.run(words, cwd=source, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        return int((root / "doorkeeper.pid").read_text())

    async def leave_names(sockets: tuple[socket.socket, socket.socket]) -> None:
        doors = UserlandProxy(root, SystemClock())
        standby = DnsStandby(doors)
        await standby.leave("c", sockets, StandbyState(answers={b" web?": b" web!"}))
        standby.close()
        await doors.close()

    with socket.create_server((HERE, 0)) as server:
        server.settimeout(ANSWER_SECONDS_MAX)
        backend = server.getsockname()[1]
        first = lead(former, backend)
        try:
            with (
                socket.create_connection((HERE, port), ANSWER_SECONDS_MAX) as client,
                server.accept()[0] as accepted,
                socket.socket(type=socket.SOCK_DGRAM) as asking,
            ):
                accepted.settimeout(ANSWER_SECONDS_MAX)
                asking.settimeout(ANSWER_SECONDS_MAX)
                assert lead(REPOSITORY, backend) == first
                with socket.socket(type=socket.SOCK_DGRAM) as udp, socket.socket() as tcp:
                    udp.bind((HERE, 0))
                    asking.connect(udp.getsockname())
                    asyncio.run(leave_names((udp, tcp)))
                for source in (former, REPOSITORY):
                    assert lead(source, backend) == first
                    client.sendall(b"on")
                    assert accepted.recv(2) == b"on"
                    asking.send(b"11 web?")
                    assert asking.recv(100) == b"11 web!"
        finally:
            asyncio.run(UserlandProxy(root, SystemClock()).shutdown())
