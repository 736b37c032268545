"""swarmd's end and the real doorkeeper, which is started by it; all on this machine's loopback."""

import asyncio
import errno
import os
import shutil
import signal
import socket
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from common.model.endpoint import Protocol
from common.system.clock import SystemClock
from tests.support.privileges import needs_root
from worker.balancer.table import Backend, Key, PublishedPort
from worker.balancer.userland_proxy.client import UserlandProxy
from worker.balancer.userland_proxy.main import KEPT

pytestmark = needs_root

HERE = "127.0.0.1"
TCP, UDP = Protocol.TCP, Protocol.UDP
KINDS = {TCP: socket.SOCK_STREAM, UDP: socket.SOCK_DGRAM}


@pytest.fixture
def root() -> Iterator[Path]:
    """Short: the path of a unix socket has a limit."""
    path = Path(tempfile.mkdtemp(prefix="dk-"))
    yield path
    shutil.rmtree(path)


@pytest.fixture
async def doors(root: Path) -> AsyncIterator[UserlandProxy]:
    opened = UserlandProxy(root, SystemClock())
    yield opened
    await opened.shutdown()
    assert files(root) <= {"doorkeeper.log", "doorkeeper.lock"}


def doorkeeper(root: Path) -> int:
    return int((root / "doorkeeper.pid").read_text())


def files(root: Path) -> set[str]:
    return {path.name for path in root.iterdir()}


def status_of(pid: int) -> dict[str, str]:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return dict(line.split(":\t", 1) for line in lines if ":\t" in line)


def free_port(protocol: Protocol = TCP) -> Key:
    with socket.socket(type=KINDS[protocol]) as found:
        found.bind((HERE, 0))
        return protocol, found.getsockname()[1], HERE


def led(key: Key, *backends: Backend, lost: tuple[Backend, ...] = ()) -> dict[Key, PublishedPort]:
    protocol, port, address = key
    made = PublishedPort(
        protocol=protocol, port=port, address=address, backends=backends, lost=lost
    )
    return {key: made}


@asynccontextmanager
async def echoing(name: bytes) -> AsyncIterator[Backend]:
    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while state := await reader.read(100):
            writer.write(name + state)
        writer.close()

    server = await asyncio.start_server(answer, HERE, 0)
    async with server:
        address, port = server.sockets[0].getsockname()
        yield Backend(address=address, port=port)


@contextmanager
def connected(key: Key) -> Iterator[Callable[[bytes], Awaitable[bytes]]]:
    """A client of a published port, which asks and is answered."""
    with socket.socket(type=KINDS[key[0]]) as client:
        client.settimeout(30)
        client.connect((HERE, key[1]))

        def ask(state: bytes) -> bytes:
            client.sendall(state)
            return client.recv(100)

        yield lambda state: asyncio.to_thread(ask, state)


async def asked_once(key: Key) -> bytes:
    with connected(key) as ask:
        return await ask(b"?")


async def test_where_nothing_is_wanted_nothing_is_started(root: Path, doors: UserlandProxy) -> None:
    assert await doors.hold([]) == await doors.lead({}) == {}
    assert await doors.live([Backend(address=HERE, port=1)]) == 0
    assert files(root) == set()


async def test_ports_lead_where_the_last_table_said(doors: UserlandProxy) -> None:
    one, other = free_port(), free_port()
    async with echoing(b"a") as a, echoing(b"b") as b:
        assert await doors.hold([one, other]) == {}
        with connected(one) as ask:  # as the kernel leads it here while rules change
            assert await doors.lead({**led(one, a), **led(other, b)}) == {}
            assert await ask(b"!") == b"a!"
        assert [await asked_once(one), await asked_once(other)] == [b"a?", b"b?"]
        assert await doors.lead(led(one, b)) == {}
        assert await asked_once(one) == b"b?"
        with pytest.raises(ConnectionRefusedError):
            await asked_once(other)


async def test_clients_of_a_lost_backend_are_reset_and_those_of_one_that_stops_are_not(
    doors: UserlandProxy,
) -> None:
    port = free_port()
    async with echoing(b"a") as a, echoing(b"b") as b:
        await doors.lead(led(port, a, b))
        with connected(port) as ask, connected(port) as ask_other:
            assert [await ask(b"1"), await ask_other(b"1")] == [b"a1", b"b1"]
            await doors.lead(led(port))
            assert [await ask(b"2"), await ask_other(b"2")] == [b"a2", b"b2"]
            await doors.lead(led(port, lost=(a,)))
            with pytest.raises(ConnectionResetError):
                await ask(b"")
            assert await ask_other(b"3") == b"b3"


async def test_a_port_that_somebody_has_is_refused_and_others_are_not(doors: UserlandProxy) -> None:
    with socket.create_server((HERE, 0)) as somebody:
        taken, free = (TCP, somebody.getsockname()[1], HERE), free_port()
        assert await doors.hold([taken, free]) == {taken: errno.EADDRINUSE}


async def test_connections_go_on_without_swarmd_and_the_next_one_finds_them(
    root: Path, doors: UserlandProxy
) -> None:
    port = free_port()
    async with echoing(b"a") as a, echoing(b"b") as b:
        await doors.lead(led(port, a))
        following = UserlandProxy(root, SystemClock())
        with connected(port) as ask:
            assert await ask(b"1") == b"a1"
            await doors.close()
            assert [await ask(b"2"), await asked_once(port)] == [b"a2", b"a?"]
            assert await following.live([a]) >= 1
            await following.lead(led(port, b))
            assert [await ask(b"3"), await asked_once(port)] == [b"a3", b"b?"]
        async with asyncio.timeout(30):
            while await following.live([a]):
                await asyncio.sleep(0.01)
        await following.close()


async def test_newer_code_goes_on_with_everything_in_place(
    root: Path, doors: UserlandProxy
) -> None:
    port, datagrams = free_port(), free_port(UDP)
    loop = asyncio.get_running_loop()
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind((HERE, 0))

        def answer() -> None:
            state, flow = server.recvfrom(100)
            server.sendto(state + str(flow[1]).encode(), flow)

        loop.add_reader(server, answer)
        async with echoing(b"a") as a:
            there = Backend(address=HERE, port=server.getsockname()[1])
            await doors.lead({**led(port, a), **led(datagrams, there)})
            before, newer = doorkeeper(root), UserlandProxy(root, SystemClock())
            newer.stamp = "other"
            with connected(port) as ask, connected(datagrams) as send:
                assert await ask(b"1") == b"a1"
                flow = await send(b"from ")
                assert await newer.live([a]) == 1
                assert doorkeeper(root) == before
                assert [await ask(b"2"), await asked_once(port)] == [b"a2", b"a?"]
                assert await send(b"from ") == flow
            await newer.close()
        loop.remove_reader(server)


async def test_datagrams_go_on_to_a_suspected_backend_until_it_is_taken_out(
    doors: UserlandProxy,
) -> None:
    port, loop = free_port(UDP), asyncio.get_running_loop()
    with ExitStack() as stack:
        backends = []
        for name in (b"a", b"b"):
            server = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
            server.bind((HERE, 0))

            def answer(server: socket.socket = server, name: bytes = name) -> None:
                state, flow = server.recvfrom(100)
                server.sendto(name + state, flow)

            loop.add_reader(server, answer)
            stack.callback(loop.remove_reader, server.fileno())
            backends.append(Backend(address=HERE, port=server.getsockname()[1]))
        a, b = backends
        await doors.lead(led(port, a))
        with connected(port) as old, connected(port) as new:
            assert await old(b"1") == b"a1"
            [only] = led(port, b).values()
            await doors.lead({port: replace(only, suspected=(a,))})
            assert [await old(b"2"), await new(b"2")] == [b"a2", b"b2"]
            await doors.lead({port: only})
            assert await old(b"3") == b"b3"


async def test_one_that_would_not_be_understood_makes_room(
    root: Path, doors: UserlandProxy
) -> None:
    port = free_port()
    async with echoing(b"a") as a:
        await doors.lead(led(port, a))
        before = doorkeeper(root)
        older = type("Older", (UserlandProxy,), {"protocol": 0, "handover": 0})(root, SystemClock())
        older.stamp = "other"
        assert await older.lead(led(port, a)) == {}
        assert await asked_once(port) == b"a?"
        assert doorkeeper(root) != before
        await older.close()


async def test_whoever_waits_is_told_of_its_death_and_another_takes_over(
    root: Path, doors: UserlandProxy
) -> None:
    port = free_port()
    async with echoing(b"a") as a, asyncio.timeout(30):
        await doors.lead(led(port, a))
        killed = doorkeeper(root)
        os.kill(killed, signal.SIGKILL)
        await doors.table_lost()
        assert await doors.live([a]) == 0
        await doors.lead(led(port, a))
        assert await asked_once(port) == b"a?"
        assert doorkeeper(root) != killed


async def test_it_has_little_to_say_on_the_host(root: Path, doors: UserlandProxy) -> None:
    await doors.hold([free_port()])
    state = status_of(doorkeeper(root))
    assert int(state["CapBnd"], 16) & ~sum(1 << number for number in KEPT) == 0
    assert (state["CapPrm"], state["NoNewPrivs"]) == (state["CapBnd"], "1")
    assert (root / "doorkeeper.sock").stat().st_mode & 0o777 == 0o600


async def test_the_table_stays_lost_when_another_request_has_started_a_new_proxy(
    root: Path, doors: UserlandProxy
) -> None:
    """The DNS standby starts a proxy too, which has no ports."""
    port = free_port()
    async with echoing(b"a") as a, asyncio.timeout(30):
        await doors.lead(led(port, a))
        os.kill(doorkeeper(root), signal.SIGKILL)
        await doors.table_lost()
        await doors.hold([free_port()])

        await doors.table_lost()

        await doors.lead(led(port, a))
        assert await asked_once(port) == b"a?"
