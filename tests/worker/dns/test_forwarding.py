"""Questions that are passed on, to servers on the loopback."""

import asyncio
import random
import socket
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import ExitStack, asynccontextmanager

import pytest

from worker.dns import forwarding
from worker.dns.forwarding import Forwarder, Resolvers
from worker.dns.messages import ResponseCode, code_of, parse

pytestmark = pytest.mark.usefixtures("idle_time")

QUERY = b"\x12\x34\x01\0\0\1\0\0\0\0\0\0\7example\0\0\1\0\1"
ADDRESS = b"\xc0\x0c\0\1\0\1\0\0\0\x3c\0\4\1\2\3\4"
Answering = Callable[[bytes], Sequence[bytes]]


def reply(query: bytes, code: int = 0, records: bytes = ADDRESS) -> bytes:
    count = len(records) // len(ADDRESS)
    return query[:2] + bytes((0x81, 0x80 | code, 0, 1, 0, count, 0, 0, 0, 0)) + query[12:] + records


SERVERS: dict[str, Answering] = {
    "silent": lambda _: [],
    "right": lambda query: [reply(query)],
    "failing": lambda query: [reply(query, ResponseCode.SERVER_FAILURE, b"")],
    "unknowing": lambda query: [reply(query, 3, b"")],
    "guessed at": lambda query: [
        bytes((query[0] ^ 1,)) + reply(query)[1:],
        reply(query).replace(b"example", b"exemple"),
        query,
        reply(query),
    ],
    "wordy": lambda query: [reply(query, records=ADDRESS * 40)],
    "raving": lambda _: [b"what?"] * 40,
}


@pytest.fixture(autouse=True)
def _impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(forwarding, "FORWARD_SECONDS_MAX", 0.4)


def bound(address: str, port: int) -> tuple[socket.socket, socket.socket]:
    tcp = socket.create_server((address, port))
    udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    udp.bind(tcp.getsockname())
    tcp.settimeout(0)
    udp.settimeout(0)
    return tcp, udp


async def by_udp(server: socket.socket, answering: Answering) -> None:
    loop = asyncio.get_running_loop()
    while True:
        query, client = await loop.sock_recvfrom(server, 4096)
        for answer in answering(query):
            await loop.sock_sendto(server, answer, client)


async def by_tcp(server: socket.socket, answering: Answering) -> None:
    """Gives the last answer alone, in two pieces."""
    loop = asyncio.get_running_loop()
    while True:
        client, _ = await loop.sock_accept(server)
        with client:
            query = (await loop.sock_recv(client, 4096))[2:]
            for answer in answering(query)[-1:]:
                framed = len(answer).to_bytes(2, "big") + answer
                await loop.sock_sendall(client, framed[:5])
                await loop.sock_sendall(client, framed[5:])


@asynccontextmanager
async def serving(*kinds: str) -> AsyncIterator[Forwarder]:
    """Servers at 127.0.0.2, 127.0.0.3, … of one port."""
    port, addresses = 0, [f"127.0.0.{number}" for number, _ in enumerate(kinds, 2)]
    async with asyncio.TaskGroup() as group:
        with ExitStack() as stack:
            for address, kind in zip(addresses, kinds, strict=True):
                tcp, udp = bound(address, port)
                port = tcp.getsockname()[1]
                for server, serve in ((tcp, by_tcp), (udp, by_udp)):
                    stack.enter_context(server)
                    stack.callback(group.create_task(serve(server, SERVERS[kind])).cancel)
            yield Forwarder(lambda: addresses, random.Random(1), port=port)


CASES: dict[str, tuple[Sequence[str], bool, int, int]] = {
    "one answers": (["right"], False, 0, 1),
    "by TCP as well": (["right"], True, 0, 1),
    "the second does": (["silent", "right"], False, 0, 1),
    "whoever fails is not believed": (["failing", "right"], False, 0, 1),
    "unless all do": (["failing", "failing"], False, 2, 0),
    "who does not know is believed": (["unknowing", "right"], False, 3, 0),
    "answers to something else are not": (["guessed at"], False, 0, 1),
    "nor is nonsense": (["raving", "right"], False, 0, 1),
    "nor by TCP": (["raving", "right"], True, 0, 1),
    "nobody answers": (["silent"], False, 2, 0),
    "there is nobody": ([], False, 2, 0),
    "a long answer comes by TCP": (["wordy"], True, 0, 40),
}


@pytest.mark.parametrize(("kinds", "by_tcp", "code", "count"), CASES.values(), ids=CASES.keys())
async def test_an_answer(kinds: Sequence[str], by_tcp: bool, code: int, count: int) -> None:
    async with serving(*kinds) as forwarder:
        answer = await forwarder.ask(QUERY, parse(QUERY), Resolvers(), by_tcp=by_tcp)
    assert (answer[:2], code_of(answer), answer[7]) == (QUERY[:2], code, count)


async def test_an_answer_that_is_too_long_for_a_datagram_has_the_client_ask_by_tcp() -> None:
    async with serving("wordy") as forwarder:
        answer = await forwarder.ask(QUERY, parse(QUERY), Resolvers(), by_tcp=False)
    assert answer[2] & 2
    assert answer[7] == 0


async def test_containers_whose_servers_are_silent_leave_places_to_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(forwarding, "QUERIES_MAX", 80)
    monkeypatch.setattr(forwarding, "FORWARD_SECONDS_MAX", 600.0)  # None ends by itself.
    everything: list[asyncio.Task[bytes]] = []
    async with serving("silent") as forwarder, asyncio.TaskGroup() as group:

        async def waiting(container: str) -> list[asyncio.Task[bytes]]:
            """Those of a hundred questions that do not fail at once."""
            resolvers = Resolvers(namespace=container)
            asked = [
                group.create_task(forwarder.ask(QUERY, parse(QUERY), resolvers, by_tcp=False))
                for _ in range(100)
            ]
            everything.extend(asked)
            await asyncio.sleep(0)
            return [one for one in asked if not one.done()]

        found = [len(await waiting(str(number))) for number in range(20)]
        assert found[:3] == [9, 8, 7]
        assert found[-1] == 1
        for one in everything:
            one.cancel()
