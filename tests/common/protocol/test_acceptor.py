"""Connections are let in as they come, within bounds."""

import asyncio
import logging
import socket
import ssl
from contextlib import ExitStack

from typing_extensions import override

from common.aio.background import BackgroundTasks
from common.protocol.acceptor import (
    HANDSHAKES_PER_TURN_MAX,
    AcceptBounds,
    Acceptor,
    bound_tcp,
    start_listening,
)

CLIENTS = 20


class Taken(asyncio.Protocol):
    """A connection that was let in."""

    def __init__(self, taken: list["Taken"]) -> None:
        self._taken = taken
        self.transport: asyncio.BaseTransport | None = None

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport
        self._taken.append(self)


async def let_in(handshakes_max: int, turns: int) -> int:
    """How many of the clients that wait already are let in within so many turns of the loop."""
    taken: list[Taken] = []
    bounds = AcceptBounds(
        connections_max=2 * CLIENTS,
        handshakes_max=handshakes_max,
        handshakes_per_address_max=CLIENTS,
        handshake_seconds=1.0,
    )
    acceptor = Acceptor(lambda: Taken(taken), lambda: len(taken), bounds, logging.getLogger("test"))
    keeper = BackgroundTasks()
    with ExitStack() as stack:
        bound = stack.enter_context(bound_tcp("127.0.0.1:0"))
        start_listening(bound)
        for _ in range(CLIENTS):
            stack.enter_context(socket.create_connection(bound.getsockname()))
        await keeper.open()
        keeper.spawn(acceptor.run(bound, None, keeper))
        for _ in range(turns):
            await asyncio.sleep(0)
        found = len(taken)
        for one in taken:
            assert isinstance(one.transport, asyncio.Transport)
            one.transport.abort()
        await keeper.close(None)
        await asyncio.sleep(0)
    return found


async def test_all_that_have_come_are_let_in_together_however_long_a_turn_of_the_loop_takes() -> (
    None
):
    assert await let_in(handshakes_max=CLIENTS, turns=5) == CLIENTS


async def test_no_more_are_let_in_at_a_time_than_may_shake_hands() -> None:
    assert await let_in(handshakes_max=3, turns=3) <= 3


async def handshakes_by_turn(waiting: int, abandoned: int) -> list[int]:
    """How many TLS handshakes have started after each turn, of clients that are in the backlog."""
    started: list[ssl.SSLContext] = []

    def context() -> ssl.SSLContext:
        started.append(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER))
        return started[-1]

    bounds = AcceptBounds(
        connections_max=999,
        handshakes_max=999,
        handshakes_per_address_max=999,
        handshake_seconds=60.0,
    )
    acceptor = Acceptor(asyncio.Protocol, int, bounds, logging.getLogger("test"))
    keeper, counts = BackgroundTasks(), []
    with ExitStack() as stack:
        bound = stack.enter_context(bound_tcp("127.0.0.1:0"))
        start_listening(bound)
        for _ in range(abandoned):
            with socket.create_connection(bound.getsockname()) as client:
                client.sendall(b"hello")
        for _ in range(waiting):
            stack.enter_context(socket.create_connection(bound.getsockname()))
        await keeper.open()
        keeper.spawn(acceptor.run(bound, context, keeper))
        for _ in range(30):
            await asyncio.sleep(0)
            counts.append(len(started))
        await keeper.close(None)
        await asyncio.sleep(0)
    return counts


async def test_other_work_runs_between_batches_of_handshakes() -> None:
    counts = await handshakes_by_turn(waiting=100, abandoned=0)
    steps = [later - count for count, later in zip([0, *counts], counts, strict=False)]
    assert counts[-1] == 100
    assert max(steps) <= HANDSHAKES_PER_TURN_MAX


async def test_no_handshake_starts_for_a_client_that_has_given_up() -> None:
    assert (await handshakes_by_turn(waiting=2, abandoned=50))[-1] == 2


def test_both_ends_of_a_connection_fit_a_path_of_1280_bytes():
    with bound_tcp("127.0.0.1:0") as listener:
        listener.listen()
        with (
            socket.create_connection(listener.getsockname()) as client,
            listener.accept()[0] as server,
        ):
            for end in (client, server):
                assert end.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) <= 1220
