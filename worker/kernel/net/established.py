"""The TCP connections of a task: whether it accepts one, and when its clients have disconnected."""

import asyncio
import socket
from collections.abc import Iterable
from contextlib import closing
from pathlib import Path
from typing import Final

from common.aio.backoff import doubling
from common.network.data_path import stand_in_text
from common.system.clock import Clock

LOOK_SECONDS: Final = 0.02
LOOK_SECONDS_MAX: Final = 0.25
"""The pause between two checks grows up to this: the list may be long."""
CONNECT_SECONDS: Final = 1.0
_MESH: Final = "FEA9"
"""169.254, as the end of an address in /proc/net/tcp: the nodes' addresses on the ingress network."""
_ESTABLISHED: Final = "01"
_LISTENING: Final = "0A"
_LOOPBACKS: Final = ("0100007F", "00000000000000000000000001000000")


class Established:
    """Counts the open connections to listening ports in a network namespace."""

    def __init__(self, clock: Clock, proc: Path = Path("/proc")) -> None:
        self._clock, self._proc = clock, proc

    async def drained(self, pid: int, *, limit_seconds: float) -> bool:
        """Waits until no TCP client from outside of the process's network namespace is connected.

        Returns False if the limit passed first. A process that has ended has no clients.
        """
        return await self._wait(pid, limit_seconds, "")

    async def requests_ended(self, pid: int, *, limit_seconds: float) -> bool:
        """As ``drained``, for the connections of routers only: other services keep idle ones open."""
        return await self._wait(pid, limit_seconds, _MESH)

    async def accepts(self, address: str, port: int) -> bool:
        """Whether this host can connect to a task's address on the ingress network, as a router does."""
        with socket.socket(socket.AF_INET, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as client:
            try:
                async with asyncio.timeout(CONNECT_SECONDS):
                    await asyncio.get_running_loop().sock_connect(
                        client, (stand_in_text(address), port)
                    )
            except OSError:
                return False
        return True

    async def listening_ports(self, pid: int) -> set[int]:
        """The TCP ports that listen for outside clients in the process's network namespace. It opens no connection."""
        return await asyncio.to_thread(_listening_ports, pid)

    async def _wait(self, pid: int, limit_seconds: float, client_suffix: str) -> bool:
        until = self._clock.monotonic() + limit_seconds
        pauses = doubling(LOOK_SECONDS, LOOK_SECONDS_MAX)
        while self._count(pid, client_suffix):
            left = until - self._clock.monotonic()
            if left <= 0:
                return False
            await self._clock.sleep(min(next(pauses), left))
        return True

    def _count(self, pid: int, client_suffix: str) -> int:
        # Listing the sockets walks the table of the whole machine, which takes 10 ms.
        if _has_no_connection(self._lines(pid, "snmp")):
            return 0
        return incoming([*self._lines(pid, "tcp"), *self._lines(pid, "tcp6")], client_suffix)

    def _lines(self, pid: int, name: str) -> list[str]:
        try:
            return (self._proc / str(pid) / "net" / name).read_text().splitlines()
        except OSError:  # the process has ended, or the kernel has no IPv6
            return []


def _listening_ports(pid: int) -> set[int]:
    from worker.kernel.net.listeners import ProcessNetwork  # noqa: PLC0415 - only in updates

    try:
        with closing(ProcessNetwork(pid)) as network:
            return network.open_ports()
    except OSError:  # the process has ended
        return set()


def _has_no_connection(snmp: Iterable[str]) -> bool:
    """Whether ``/proc/net/snmp`` counts no established TCP connection, of IPv4 or IPv6."""
    rows = [line.split() for line in snmp if line.startswith("Tcp:")]
    return ("CurrEstab", "0") in zip(*rows, strict=False)


def incoming(lines: Iterable[str], client_suffix: str = "") -> int:
    """The number of connections from outside to a listening port, in the lines of ``/proc/net/tcp``."""
    rows = [line.split() for line in lines]
    found = [row[1:4] for row in rows if len(row) > 3 and ":" in row[1]]  # noqa: PLR2004 - its columns
    listening = {_port(local) for local, _, state in found if state == _LISTENING}
    return sum(
        1
        for local, remote, state in found
        if state == _ESTABLISHED
        and _port(local) in listening
        and local.partition(":")[0] not in _LOOPBACKS
        and remote.partition(":")[0].endswith(client_suffix)
    )


def _port(local: str) -> str:
    return local.partition(":")[2]
