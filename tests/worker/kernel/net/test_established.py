import asyncio
import os
import socket
from contextlib import nullcontext
from pathlib import Path

import pytest

from tests.support.fake_clock import FakeClock
from worker.kernel.net.established import Established, incoming

HEAD = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode"
LISTENS = (
    "   0: 00000000:0050 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 1"
)
CLIENT = (
    "   1: 0501000A:0050 0901000A:C350 01 00000000:00000000 00:00000000 00000000     0        0 2"
)
OUTGOING = (
    "   2: 0501000A:C351 0901000A:1538 01 00000000:00000000 00:00000000 00000000     0        0 3"
)
ITSELF = (
    "   3: 0100007F:0050 0100007F:C352 01 00000000:00000000 00:00000000 00000000     0        0 4"
)
CLOSING = (
    "   4: 0501000A:0050 0901000A:C353 06 00000000:00000000 00:00000000 00000000     0        0 0"
)
LISTENS6 = f"   0: {'0' * 32}:0050 {'0' * 32}:0000 0A 0:0 0:0 0 0 0 5"
MAPPED = f"   1: 0000000000000000FFFF00000501000A:0050 {'0' * 20}FFFF00000901000A:C350 01 0:0 0:0 0 0 0 6"


@pytest.mark.parametrize(
    ("lines", "count"),
    [
        ((), 0),
        ((HEAD, LISTENS), 0),
        ((HEAD, LISTENS, CLIENT), 1),
        ((HEAD, CLIENT), 0),
        ((HEAD, LISTENS, OUTGOING, ITSELF, CLOSING), 0),
        ((HEAD, LISTENS6, MAPPED), 1),
        ((HEAD, "torn", "  1:"), 0),
    ],
)
def test_connections_of_others_to_what_listens_are_counted(
    lines: tuple[str, ...], count: int
) -> None:
    assert incoming(lines) == count


class Process:
    def __init__(self, proc: Path) -> None:
        self.proc, self.net = proc, proc / "7" / "net"
        self.net.mkdir(parents=True)

    def shows(self, *lines: str) -> None:
        (self.net / "tcp").write_text("\n".join((HEAD, LISTENS, *lines)))


async def test_a_process_without_clients_is_drained_at_once(tmp_path: Path) -> None:
    process, clock = Process(tmp_path), FakeClock()
    process.shows(OUTGOING)
    before = clock.monotonic()
    assert await Established(clock, tmp_path).drained(7, limit_seconds=2.0)
    assert await Established(clock, tmp_path).drained(8, limit_seconds=2.0), "it is gone"
    assert clock.monotonic() == before


@pytest.mark.parametrize(("established", "is_drained"), [(0, True), (1, False)])
async def test_sockets_are_listed_only_if_the_kernel_counts_a_connection(
    tmp_path: Path, established: int, is_drained: bool
) -> None:
    process = Process(tmp_path)
    process.shows(CLIENT)
    (process.net / "snmp").write_text(
        f"Tcp: EstabResets CurrEstab InSegs\nTcp: 0 {established} 0\nUdp: NoPorts\nUdp: 0\n"
    )
    assert await Established(FakeClock(), tmp_path).drained(7, limit_seconds=0) is is_drained


async def test_clients_are_waited_for_up_to_the_limit(tmp_path: Path) -> None:
    process, clock = Process(tmp_path), FakeClock()
    process.shows(CLIENT)
    waiting = asyncio.ensure_future(Established(clock, tmp_path).drained(7, limit_seconds=2.0))
    await clock.advance(1.0)
    assert not waiting.done()
    process.shows()
    await clock.advance(0.5)
    assert await waiting
    process.shows(CLIENT)
    waiting = asyncio.ensure_future(Established(clock, tmp_path).drained(7, limit_seconds=2.0))
    await clock.advance(2.0)
    assert not await waiting


@pytest.mark.parametrize("has_sock_diag", [True, False])
@pytest.mark.parametrize(("address", "is_listed"), [("", True), ("127.0.0.1", False)])
async def test_listening_ports_exclude_loopback_addresses(
    monkeypatch, address, is_listed, has_sock_diag
) -> None:
    # Entering even the own namespace needs a privilege.
    monkeypatch.setattr("worker.kernel.net.listeners.in_network_namespace", nullcontext)
    if not has_sock_diag:
        monkeypatch.setattr("worker.kernel.net.listeners._has_sock_diag", lambda: False)
    with socket.create_server((address, 0)) as server:
        ports = await Established(FakeClock()).listening_ports(os.getpid())
        assert (server.getsockname()[1] in ports) is is_listed
