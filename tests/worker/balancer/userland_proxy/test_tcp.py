import asyncio
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager

import pytest

from tests.support.local_node import until
from tests.support.turned_loop import ring, turning
from worker.balancer.userland_proxy import tcp
from worker.balancer.userland_proxy.connection_quota import ConnectionQuota
from worker.balancer.userland_proxy.relay import Relay
from worker.balancer.userland_proxy.tcp import TcpProxy, header


def listening(backlog: int = 16) -> socket.socket:
    opened = socket.socket()
    opened.setblocking(False)  # noqa: FBT003 - the socket's own way
    opened.bind(("127.0.0.1", 0))
    opened.listen(backlog)
    return opened


def backend(listener: socket.socket) -> tuple[str, int]:
    address, port = listener.getsockname()
    return address, port


def connect(listener: socket.socket, source: str = "") -> socket.socket:
    client = socket.create_connection(listener.getsockname(), source_address=(source, 0))
    client.setblocking(False)  # noqa: FBT003 - the socket's own way
    return client


@asynccontextmanager
async def proxy(quota: ConnectionQuota) -> AsyncIterator[tuple[TcpProxy, socket.socket]]:
    with turning() as loop:
        listener, relay = listening(), Relay(loop, quota)
        opened = TcpProxy([listener], relay, print)
        yield opened, listener
        opened.close()
        relay.close()


async def test_more_clients_than_places_wait_their_turn() -> None:
    loop = asyncio.get_running_loop()
    with listening() as server:
        async with proxy(ConnectionQuota(1)) as (opened, listener), asyncio.timeout(30):
            opened.set_backends([backend(server)], uses_proxy_protocol=False)
            first, second = connect(listener), connect(listener)
            served, _ = await loop.sock_accept(server)
            await asyncio.sleep(0)
            with pytest.raises(BlockingIOError):
                server.accept()
            assert [pair.backend for pair in opened.relay.pairs] == [backend(server)]
            first.close()
            served.close()
            served, _ = await loop.sock_accept(server)
            served.close()
            second.close()


async def test_idle_clients_of_one_port_leave_places_for_another() -> None:
    quota = ConnectionQuota(4)
    with listening() as server:
        async with (
            proxy(quota) as (full, busy),
            proxy(quota) as (other, quiet),
            asyncio.timeout(30),
        ):
            for opened in (full, other):
                opened.set_backends([backend(server)], uses_proxy_protocol=False)
            clients = [connect(busy) for _ in range(6)]
            await until(lambda: len(full.relay.pairs) == 2)
            clients.append(connect(quiet))
            await until(lambda: len(other.relay.pairs) == 1)
            assert len(full.relay.pairs) == 2
            for client in clients:
                client.close()


async def test_a_client_with_too_many_connections_is_refused_and_others_are_not(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(tcp, "client_of", lambda address: f"client {address}")
    loop, told = asyncio.get_running_loop(), list[str]()
    with listening() as server:
        async with proxy(ConnectionQuota(4)) as (opened, listener), asyncio.timeout(30):
            opened.set_backends([backend(server)], uses_proxy_protocol=False)
            opened.log = told.append
            first = connect(listener, "127.0.0.2")
            await until(lambda: len(opened.relay.pairs) == 1)
            for _ in range(2):
                with connect(listener, "127.0.0.2") as more, pytest.raises(ConnectionResetError):
                    await loop.sock_recv(more, 1)
            other = connect(listener, "127.0.0.3")
            await until(lambda: len(opened.relay.pairs) == 2)
            assert told == [
                f"port {backend(listener)[1]}: rejecting client 127.0.0.2: too many connections"
            ]
            first.close()
            other.close()


async def test_without_a_backend_the_client_is_reset_and_its_place_free() -> None:
    async with proxy(ConnectionQuota(1)) as (opened, listener), asyncio.timeout(30):
        opened.set_backends([], uses_proxy_protocol=False)
        for _ in range(3):
            with connect(listener) as client, pytest.raises(ConnectionResetError):
                await asyncio.get_running_loop().sock_recv(client, 1)


@contextmanager
def saying_nothing() -> Iterator[socket.socket]:
    """Its backlog is full."""
    with listening(backlog=0) as silent:
        full = [socket.socket() for _ in range(4)]
        for one in full:
            one.setblocking(False)  # noqa: FBT003 - the socket's own way
            one.connect_ex(silent.getsockname())
        yield silent
        for one in full:
            one.close()


async def test_a_client_whose_backend_is_silent_is_let_go_in_time() -> None:
    loop = asyncio.get_running_loop()
    with saying_nothing() as silent:
        async with proxy(ConnectionQuota(1)) as (opened, listener), asyncio.timeout(30):
            opened.set_backends([backend(silent)], uses_proxy_protocol=False)
            with connect(listener) as client:
                await until(lambda: opened.dials)
                assert not opened.relay.pairs
                ring(opened.relay.loop, "connect")
                with pytest.raises(ConnectionResetError):
                    await loop.sock_recv(client, 1)


async def test_a_silent_backend_that_is_taken_out_is_waited_for_no_longer() -> None:
    loop = asyncio.get_running_loop()
    with saying_nothing() as silent, listening() as server:
        async with proxy(ConnectionQuota(1)) as (opened, listener), asyncio.timeout(30):
            opened.set_backends([backend(silent)], uses_proxy_protocol=False)
            with connect(listener):
                await until(lambda: opened.dials)
                opened.set_backends([backend(silent), backend(server)], uses_proxy_protocol=False)
                assert opened.dials
                opened.set_backends([backend(server)], uses_proxy_protocol=False)
                served, _ = await loop.sock_accept(server)
                served.close()


async def test_a_backend_is_told_first_who_the_client_is() -> None:
    loop = asyncio.get_running_loop()
    with listening() as server:
        async with proxy(ConnectionQuota(1)) as (opened, listener), asyncio.timeout(30):
            opened.set_backends([backend(server)], uses_proxy_protocol=True)
            client = connect(listener)
            await loop.sock_sendall(client, b"hello")
            served, _ = await loop.sock_accept(server)
            expected = header(client.getsockname(), listener.getsockname()) + b"hello"
            received = b""
            while len(received) < len(expected):
                received += await loop.sock_recv(served, 100)
            assert received == expected
            client.close()
            served.close()
