"""A container's name server, at some port of the loopback."""

import asyncio
import random
import socket
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from common.aio.background import BackgroundTasks
from common.model.network import Network, NetworkSpec
from common.protocol.network_records import NetworkRecord, Record, ServiceRecord, record_key
from worker.dns import server as server_module
from worker.dns.forwarding import Forwarder, Resolvers
from worker.dns.messages import ResponseCode, code_of
from worker.dns.names import LocalEndpoint, Names
from worker.dns.server import (
    EMPTY_STANDBY_STATE,
    NameServer,
    Scope,
    ServerDependencies,
    StandbyState,
)

WEB = b"\x12\x34\x01\0\0\1\0\0\0\0\0\0\3web\0\0\1\0\1"
OTHER = WEB.replace(b"web", b"org")
SCOPE = Scope(networks=("n",), resolvers=Resolvers(), has_way_out=True)


def names() -> Names:
    known = Names()
    known.set_local("c", [LocalEndpoint(network_id="n", names=("web",), addresses=("10.0.0.2",))])
    return known


@asynccontextmanager
async def serving(
    known: Names | None = None,
    wait_for_records: asyncio.Event | None = None,
    scope: Scope = SCOPE,
    left: StandbyState = EMPTY_STANDBY_STATE,
) -> AsyncIterator[tuple[NameServer, int]]:
    udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    tcp = socket.socket(socket.AF_INET, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    tcp.bind(("127.0.0.1", 0))
    tcp.listen()
    udp.bind(tcp.getsockname())
    keeper, rng = BackgroundTasks(), random.Random(1)
    await keeper.open()

    def spawn(work: Coroutine[Any, Any, Any]) -> object:
        return keeper.spawn(work)

    async def told_or_never() -> None:
        await (wait_for_records or asyncio.Event()).wait()

    deps = ServerDependencies(
        names=names() if known is None else known,
        forwarder=Forwarder(tuple[str, ...], rng),
        spawn=spawn,
        wait_for_records=told_or_never,
        rng=rng,
    )
    under_test = NameServer((udp, tcp), scope, deps, left)
    try:
        yield under_test, under_test.port
    finally:
        under_test.close()
        await keeper.close(None)


async def ask(port: int, data: bytes) -> bytes:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as client:
        client.connect(("127.0.0.1", port))
        client.send(data)
        async with asyncio.timeout(30):
            return await asyncio.get_running_loop().sock_recv(client, 4096)


async def test_it_answers_what_it_knows_and_fails_where_nobody_else_can_be_asked() -> None:
    async with serving() as (_, port):
        assert (await ask(port, WEB))[-4:] == b"\x0a\0\0\2"
        assert code_of(await ask(port, OTHER)) == ResponseCode.SERVER_FAILURE
        assert code_of(await ask(port, WEB[:14])) == ResponseCode.FORMAT_ERROR


async def test_a_change_of_names_changes_the_next_answer() -> None:
    known = names()
    async with serving(known) as (under_test, port):
        assert (await ask(port, WEB))[-4:] == b"\x0a\0\0\2"
        known.set_local(
            "c", [LocalEndpoint(network_id="n", names=("web",), addresses=("10.0.0.3",))]
        )
        assert (await ask(port, WEB))[-4:] == b"\x0a\0\0\3"
        under_test.set_scope(Scope(networks=("m",), resolvers=Resolvers(), has_way_out=True))
        assert code_of(await ask(port, WEB)) == ResponseCode.SERVER_FAILURE


async def test_a_question_waits_for_the_first_word_of_the_managers() -> None:
    known, wait_for_records = Names(), asyncio.Event()
    network = NetworkRecord(network=Network(id="n", spec=NetworkSpec(name="front")))
    web = ServiceRecord(service_id="s", network_id="n", name="web", virtual_ips=("10.0.0.9",))
    records: dict[str, Record] = {record_key(one): one for one in (network, web)}
    async with serving(known, wait_for_records) as (under_test, port), asyncio.TaskGroup() as group:
        under_test.set_scope(replace(SCOPE, clusters=("n",)))
        asking = group.create_task(ask(port, WEB))
        while not under_test._forwarded:
            await asyncio.sleep(0)
        known.update(records, records.keys())
        wait_for_records.set()
        assert (await asking)[-4:] == b"\x0a\0\0\x09"


async def test_it_leaves_the_answers_to_what_was_asked_lately_as_they_are_now() -> None:
    known = names()
    async with serving(known) as (under_test, port):
        assert (await ask(port, WEB))[-4:] == b"\x0a\0\0\2"
        version = under_test.version
        assert code_of(await ask(port, OTHER)) == ResponseCode.SERVER_FAILURE
        assert under_test.version == version, "a failure is nothing to repeat"
        known.set_local(
            "c", [LocalEndpoint(network_id="n", names=("web",), addresses=("10.0.0.3",))]
        )
        assert under_test.version != version
        left = under_test.left()
        assert left.questions == ()
        [(key, answer)] = left.answers.items()
        assert (key, answer[-4:]) == (WEB[2:], b"\x0a\0\0\3")
        under_test.pause()
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
            client.sendto(WEB, ("127.0.0.1", port))
            async with asyncio.timeout(30):
                got, _ = await asyncio.get_running_loop().sock_recvfrom(under_test.sockets[0], 100)
            assert got == WEB, "it is there for somebody else"


async def test_what_an_earlier_swarmd_left_is_answered_until_the_managers_have_spoken() -> None:
    known = Names()
    scope = replace(SCOPE, clusters=("n",))
    network = NetworkRecord(network=Network(id="n", spec=NetworkSpec(name="front")))
    web = ServiceRecord(service_id="s", network_id="n", name="web", virtual_ips=("10.0.0.9",))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as waiting:
        waiting.bind(("127.0.0.1", 0))
        left = StandbyState(answers={WEB[2:]: b"left"}, questions=[(WEB, waiting.getsockname())])
        async with serving(known, scope=scope, left=left) as (_, port):
            async with asyncio.timeout(30):
                assert await asyncio.get_running_loop().sock_recv(waiting, 100) == b"\x12\x34left"
            assert await ask(port, WEB) == b"\x12\x34left"
            records: dict[str, Record] = {record_key(one): one for one in (network, web)}
            known.update(records, records.keys())
            assert (await ask(port, WEB))[-4:] == b"\x0a\0\0\x09"


@pytest.mark.parametrize(
    ("limit", "question"),
    [("RECORDS_SECONDS_MAX", WEB.replace(b"\3web", b"\1w\1b")), ("SINGLE_LABEL_SECONDS_MAX", WEB)],
    ids=["with a dot", "without"],
)
async def test_it_waits_only_so_long(
    monkeypatch: pytest.MonkeyPatch, limit: str, question: bytes
) -> None:
    for one in ("RECORDS_SECONDS_MAX", "SINGLE_LABEL_SECONDS_MAX"):
        monkeypatch.setattr(server_module, one, 0.01 if one == limit else 600.0)
    async with serving(Names()) as (under_test, port):
        under_test.set_scope(replace(SCOPE, clusters=("n",)))
        assert code_of(await ask(port, question)) == ResponseCode.SERVER_FAILURE


async def test_questions_by_tcp_may_come_in_pieces_and_several_at_once() -> None:
    framed = b"\0\x15" + WEB
    assert len(WEB) == 21
    async with serving() as (_, port):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        for part in (framed[:1], framed[1:9], framed[9:] + framed + framed[:4], framed[4:]):
            writer.write(part)
            await writer.drain()
            await asyncio.sleep(0)
        async with asyncio.timeout(30):
            for _ in range(3):
                length = int.from_bytes(await reader.readexactly(2), "big")
                assert (await reader.readexactly(length))[-4:] == b"\x0a\0\0\2"
            writer.write(b"\0\x01x")
            assert await reader.read() == b""
        writer.close()


async def test_who_asks_without_end_is_answered_in_portions() -> None:
    loop = asyncio.get_running_loop()
    async with serving() as (under_test, port):
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as client:
            client.connect(("127.0.0.1", port))
            for _ in range(server_module.READ_MAX + 1):
                client.send(WEB)
            under_test._read()
            for _ in range(server_module.READ_MAX):
                assert client.recv(512)[:2] == WEB[:2]
            with pytest.raises(BlockingIOError):
                client.recv(512)
            async with asyncio.timeout(30):
                assert (await loop.sock_recv(client, 512))[:2] == WEB[:2]


async def test_there_are_so_many_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server_module, "CONNECTIONS_MAX", 1)
    async with serving() as (_, port), asyncio.timeout(30):
        first, first_writer = await asyncio.open_connection("127.0.0.1", port)
        second, second_writer = await asyncio.open_connection("127.0.0.1", port)
        assert await second.read() == b""
        first_writer.write(b"\0\x15" + WEB)
        assert (await first.readexactly(2 + 37))[-4:] == b"\x0a\0\0\2"
        for writer in (first_writer, second_writer):
            writer.close()


async def test_what_is_remembered_has_a_bound() -> None:
    async with serving() as (under_test, _):
        for number in range(1000):
            under_test.answer(WEB[:2] + number.to_bytes(2, "big")[1:] + b"\0" + WEB[4:])
            under_test.answer(WEB + bytes(number))
        assert len(under_test._ready) <= server_module.REMEMBERED_MAX
        assert max(map(len, under_test._ready)) <= server_module.REMEMBERED_BYTES_MAX


@settings(deadline=None)
@given(
    st.lists(st.binary(max_size=200) | st.builds(lambda tail: WEB + tail, st.binary()), max_size=8)
)
def test_it_answers_after_whatever_it_was_sent(sent: list[bytes]) -> None:
    async def body() -> None:
        async with serving() as (_, port):
            with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
                for data in sent:
                    client.sendto(data, ("127.0.0.1", port))
            _, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(b"".join(sent))
            assert (await ask(port, WEB))[-4:] == b"\x0a\0\0\2"
            writer.close()

    asyncio.run(body())
