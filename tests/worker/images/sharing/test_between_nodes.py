"""One node reads blobs of another, over mutual TLS on loopback."""

import asyncio
import random
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import aiohttp
import pytest
from aiohttp import web

import worker.images.sharing.client as client_module
import worker.images.sharing.server as server_module
from common.cluster_listener import Access, Caller, ClusterEndpoint, ClusterListener
from common.errors import UnavailableError
from common.model.node import Role
from common.protocol.byte_stream import BOUNDS, ByteStream
from common.protocol.image_messages import BlobSource
from common.system.clock import SystemClock
from tests.support.archives import digest
from tests.support.fake_clock import FakeClock
from tests.support.fake_nodes import FakeManagers, FakeNodes
from tests.support.local_node import until
from tests.support.pki import CLUSTER_ID, contexts, files_of, identity
from tests.support.stream_pairs import stream_pair
from worker.images.blobs import Blobs
from worker.images.readable import ReadableBlobs
from worker.images.sharing.client import DIGEST, PATH, NodeBlobsClient
from worker.images.sharing.interfaces import PIECE_BYTES, SlowError, UnreachableError
from worker.images.sharing.rate import ShareRate
from worker.images.sharing.server import DECISION_SECONDS, BlobServer
from worker.images.unpacker.process import DownloadProgress

pytestmark = pytest.mark.usefixtures("idle_time")

ALLOWED_ALGORITHMS = Path("/proc/sys/net/ipv4/tcp_allowed_congestion_control")
DATA = random.Random(1).randbytes(3 * PIECE_BYTES + 77)
BLOB = digest(DATA)
Handler = Callable[[web.Request, Caller], Awaitable[web.StreamResponse]]


class Giver:
    """A node that gives blobs; ``handler`` may take its server's place."""

    def __init__(self, root: Path) -> None:
        self.blobs = Blobs(root)
        self.blobs.open((), 0.0)
        self.readable = ReadableBlobs(
            self.blobs, lambda key: root / f"config-{key[7:]}", lambda _: False
        )
        self.managers, self.clock = FakeManagers(FakeNodes()), FakeClock()
        self.server = BlobServer(self.readable, self.managers, ShareRate(0, self.clock), self.clock)
        self.handler: Handler = lambda request, caller: self.server.answer(
            request, caller.identity.node_id
        )
        self.address = ""

    def source(self, node_id: str = "giver") -> BlobSource:
        return BlobSource(node_id=node_id, name=node_id, address=self.address)

    def add(self, data: bytes = DATA) -> None:
        self.blobs.path(digest(data)).write_bytes(data)


@pytest.fixture
async def giver(tmp_path: Path) -> AsyncIterator[Giver]:
    made = Giver(tmp_path)
    server_context, _ = contexts(files_of(tmp_path / "tls", identity("giver", Role.WORKER)))

    async def handle(request: web.Request, caller: Caller) -> web.StreamResponse:
        return await made.handler(request, caller)

    endpoints = [
        ClusterEndpoint(method=method, path=PATH, access=Access.NODE, handler=handle)
        for method in ("GET", "HEAD")
    ]
    async with ClusterListener(
        "127.0.0.1:0", lambda: server_context, CLUSTER_ID, endpoints
    ) as listener:
        made.address = f"127.0.0.1:{listener.port}"
        yield made


@pytest.fixture
async def reader(tmp_path: Path) -> AsyncIterator[NodeBlobsClient]:
    _, context = contexts(files_of(tmp_path / "tls", identity("reader", Role.WORKER)))

    async def relay(node_id: str, digest: str, offset: int):
        raise UnavailableError("not in this test")

    async with NodeBlobsClient(lambda: context, relay, SystemClock()) as client:
        yield client


@pytest.mark.parametrize(("start", "count"), [(0, 1), (5, PIECE_BYTES), (len(DATA) - 9, 9)])
async def test_a_node_gets_the_bytes_that_it_asks_for(
    giver: Giver, reader: NodeBlobsClient, start: int, count: int
) -> None:
    giver.add()

    await reader.greet(giver.source(), BLOB)
    found = await reader.piece(giver.source(), BLOB, start, count, 5.0)

    assert b"".join(found) == DATA[start : start + count]
    assert giver.managers.asked["may_serve"] == 1


async def test_packets_of_containers_go_first(giver: Giver, reader: NodeBlobsClient) -> None:
    priorities = []

    async def handle(request: web.Request, caller: Caller) -> web.StreamResponse:
        response = await giver.server.answer(request, caller.identity.node_id)
        used = request.get_extra_info("socket")
        priorities.append(used.getsockopt(socket.SOL_SOCKET, socket.SO_PRIORITY))
        return response

    giver.handler = handle
    giver.add()

    await reader.piece(giver.source(), BLOB, 0, 9, 5.0)

    assert priorities == [server_module.BULK_PRIORITY]


async def test_blobs_are_sent_with_bbr(giver: Giver, reader: NodeBlobsClient) -> None:
    option, names = (socket.IPPROTO_TCP, socket.TCP_CONGESTION), []
    if "bbr" not in ALLOWED_ALGORITHMS.read_text().split():
        pytest.skip("BBR is not available")

    async def handle(request: web.Request, caller: Caller) -> web.StreamResponse:
        used = request.get_extra_info("socket")
        used.setsockopt(*option, b"reno")
        response = await giver.server.answer(request, caller.identity.node_id)
        names.append(used.getsockopt(*option, 4))
        return response

    giver.handler = handle
    giver.add()

    await reader.piece(giver.source(), BLOB, 0, 9, 5.0)

    assert names == [b"bbr\0"]


async def test_a_blob_is_sent_through_a_manager(giver: Giver) -> None:
    """As far as it is here; the rest as it comes."""
    ours, theirs = map(ByteStream, await stream_pair(BOUNDS))
    progress = DownloadProgress(len(DATA), 1000)
    giver.blobs.partial(BLOB).write_bytes(DATA)
    with giver.readable.pull() as pull:
        pull.add_download(BLOB, progress)
        sending = asyncio.ensure_future(giver.server.send(ours, BLOB, 5))
        came = b""
        while len(came) < 995:
            came += await theirs.read()
        assert came == DATA[5:1000]

        progress.reach(len(DATA))
        while piece := await theirs.read():
            came += piece

    await sending
    assert came == DATA[5:]


async def test_a_blob_that_breaks_off_does_not_look_whole_to_who_gets_it_through_a_manager(
    giver: Giver,
) -> None:
    ours, theirs = map(ByteStream, await stream_pair(BOUNDS))
    giver.blobs.partial(BLOB).write_bytes(DATA)
    with giver.readable.pull() as pull:
        pull.add_download(BLOB, DownloadProgress(len(DATA), 1000))
        sending = asyncio.ensure_future(giver.server.send(ours, BLOB, 0))
        assert await theirs.read() == DATA[:1000]

    with pytest.raises(UnavailableError, match="interrupted"):
        await sending
    with pytest.raises(UnavailableError, match="connection to the other node was lost"):
        await theirs.read()


async def test_only_what_the_managers_allow_is_given(giver: Giver, reader: NodeBlobsClient) -> None:
    giver.add()
    await reader.piece(giver.source(), BLOB, 0, 9, 5.0)
    giver.managers.allowed = False  # the node was removed

    await giver.clock.advance(DECISION_SECONDS + 1)

    with pytest.raises(UnavailableError, match="node giver returned status 403"):
        await reader.piece(giver.source(), BLOB, 0, 9, 5.0)
    with pytest.raises(UnavailableError, match="node giver returned status 403"):
        await reader.greet(giver.source(), BLOB)


async def test_what_is_not_here_is_said_soon(giver: Giver, reader: NodeBlobsClient) -> None:
    with pytest.raises(UnavailableError, match="node giver returned status 404"):
        await reader.greet(giver.source(), BLOB)


async def test_a_download_under_way_is_passed_on_as_it_comes(
    giver: Giver, reader: NodeBlobsClient
) -> None:
    progress = DownloadProgress(len(DATA))
    with giver.readable.pull() as pull:
        greeting = asyncio.ensure_future(reader.greet(giver.source(), BLOB))
        await until(lambda: giver.managers.asked["may_serve"] == 1)
        partial = giver.blobs.partial(BLOB)
        partial.write_bytes(b"")
        pull.add_download(BLOB, progress)
        await greeting  # it was a moment too early
        reading = asyncio.ensure_future(
            reader.piece(giver.source(), BLOB, 0, PIECE_BYTES, seconds_max=5.0)
        )
        for length in (1000, 300_000, PIECE_BYTES + 5):
            partial.write_bytes(DATA[:length])
            progress.reach(length)
            await asyncio.sleep(0)

        assert b"".join(await reading) == DATA[:PIECE_BYTES]


async def test_a_download_that_gets_no_further_is_given_up(
    giver: Giver, reader: NodeBlobsClient
) -> None:
    giver.blobs.partial(BLOB).write_bytes(DATA[:1000])
    with giver.readable.pull() as pull:
        pull.add_download(BLOB, DownloadProgress(len(DATA), 1000))

        with pytest.raises(SlowError, match="has stalled"):
            await reader.piece(giver.source(), BLOB, 1000, 1000, seconds_max=0.9)


async def test_readers_of_a_download_that_broke_off_go_on_elsewhere_at_once(
    giver: Giver, reader: NodeBlobsClient
) -> None:
    giver.blobs.partial(BLOB).write_bytes(DATA[:1000])
    with giver.readable.pull() as pull:
        pull.add_download(BLOB, DownloadProgress(len(DATA), 1000))
        reading = asyncio.ensure_future(
            reader.piece(giver.source(), BLOB, 1000, 1000, seconds_max=60.0)
        )
        await until(lambda: giver.managers.asked["may_serve"] == 1)

    async with asyncio.timeout(5):
        with pytest.raises(UnavailableError, match=r"returned status (404|503)"):
            await reading


async def test_a_node_that_gives_to_too_many_says_so(
    giver: Giver, reader: NodeBlobsClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server_module, "REQUESTS_MAX", 0)
    giver.add()

    with pytest.raises(UnavailableError, match="node giver returned status 503"):
        await reader.greet(giver.source(), BLOB)


async def test_requests_that_are_cancelled_make_room_for_others(
    giver: Giver, reader: NodeBlobsClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server_module, "REQUESTS_MAX", 1)
    giver.add()
    giver.blobs.partial(digest(b"")).write_bytes(b"")
    with giver.readable.pull() as pull:
        pull.add_download(digest(b""), DownloadProgress(9))
        reading = asyncio.ensure_future(reader.piece(giver.source(), digest(b""), 0, 9, 60.0))
        await until(lambda: giver.managers.asked["may_serve"] == 1)
        reading.cancel()
        await asyncio.wait([reading])

        async def is_free() -> bool:
            try:
                return bool(await reader.piece(giver.source(), BLOB, 0, 9, 5.0))
            except UnavailableError:
                return False

        async with asyncio.timeout(5):
            while not await is_free():
                pass


async def test_a_reader_that_goes_is_no_error(
    giver: Giver, reader: NodeBlobsClient, caplog: pytest.LogCaptureFixture
) -> None:
    giver.add(bytes(PIECE_BYTES))
    zeros, ended = digest(bytes(PIECE_BYTES)), asyncio.Event()

    async def handle(request: web.Request, caller: Caller) -> web.StreamResponse:
        request.transport.abort()
        try:
            return await giver.server.answer(request, caller.identity.node_id)
        finally:
            ended.set()

    giver.handler = handle

    with pytest.raises(UnavailableError, match="interrupted"):
        await reader.piece(giver.source(), zeros, 0, PIECE_BYTES, 5.0)

    async with asyncio.timeout(5):
        await ended.wait()
    assert [one.getMessage() for one in caplog.records if one.levelname == "ERROR"] == []


async def test_another_node_at_the_same_address_is_not_asked(
    giver: Giver, reader: NodeBlobsClient
) -> None:
    giver.add()

    with pytest.raises(UnreachableError, match="cannot reach node other"):
        await reader.greet(giver.source("other"), BLOB)


async def test_a_node_that_is_away_is_noticed_at_once(
    giver: Giver, reader: NodeBlobsClient
) -> None:
    giver.address = "127.0.0.1:1"

    async with asyncio.timeout(5):
        with pytest.raises(UnreachableError):
            await reader.greet(giver.source(), BLOB)


BAD_REQUESTS = {
    "no digest": ({}, "bytes=0-9"),
    "a path": ({DIGEST: "../../index"}, "bytes=0-9"),
    "a digest with a path": ({DIGEST: f"sha256:{'../' * 21}a"}, "bytes=0-9"),
    "no range": ({DIGEST: BLOB}, ""),
    "an open range": ({DIGEST: BLOB}, "bytes=5-"),
    "a suffix": ({DIGEST: BLOB}, "bytes=-5"),
    "several ranges": ({DIGEST: BLOB}, "bytes=0-1,4-5"),
    "backwards": ({DIGEST: BLOB}, "bytes=9-3"),
    "beyond the end": ({DIGEST: BLOB}, f"bytes=0-{len(DATA)}"),
    "a number without end": ({DIGEST: BLOB}, f"bytes=0-{'9' * 4000}"),
}


@pytest.mark.parametrize("case", BAD_REQUESTS)
async def test_a_request_that_no_node_sends_is_refused(
    giver: Giver, tmp_path: Path, case: str
) -> None:
    giver.add()
    query, wanted = BAD_REQUESTS[case]
    _, context = contexts(files_of(tmp_path / "tls", identity("hostile", Role.WORKER)))

    async with (
        aiohttp.ClientSession() as session,
        session.get(
            f"https://{giver.address}{PATH}",
            params=query,
            headers={"Range": wanted},
            ssl=context,
            server_hostname="giver",
        ) as response,
    ):
        assert response.status == 400


async def test_one_request_gets_one_piece_at_most(giver: Giver, tmp_path: Path) -> None:
    giver.add()
    _, context = contexts(files_of(tmp_path / "tls", identity("greedy", Role.WORKER)))

    async with (
        aiohttp.ClientSession() as session,
        session.get(
            f"https://{giver.address}{PATH}",
            params={DIGEST: BLOB},
            headers={"Range": f"bytes=0-{len(DATA) - 1}"},
            ssl=context,
            server_hostname="giver",
        ) as response,
    ):
        assert response.status == 206
        assert response.headers["Content-Range"] == f"bytes 0-{PIECE_BYTES - 1}/{len(DATA)}"
        assert await response.read() == DATA[:PIECE_BYTES]


async def _too_much(request: web.Request, caller: Caller) -> web.StreamResponse:
    return web.Response(status=206, body=bytes(100))


async def _without_end(request: web.Request, caller: Caller) -> web.StreamResponse:
    response = web.StreamResponse(status=206)
    response.enable_chunked_encoding()
    await response.prepare(request)
    while True:
        await response.write(bytes(100_000))


async def _too_little(request: web.Request, caller: Caller) -> web.StreamResponse:
    response = web.StreamResponse(status=206)
    response.content_length = 9
    await response.prepare(request)
    await response.write(b"12345")
    request.transport.abort()
    return response


async def _elsewhere(request: web.Request, caller: Caller) -> web.StreamResponse:
    return web.Response(status=302, headers={"Location": "https://127.0.0.1:1/"})


async def _nothing(request: web.Request, caller: Caller) -> web.StreamResponse:
    await asyncio.Event().wait()
    raise AssertionError


async def _trickle(request: web.Request, caller: Caller) -> web.StreamResponse:
    response = web.StreamResponse(status=206)
    response.content_length = 9
    await response.prepare(request)
    for _ in range(9):
        await response.write(b"1")
        await asyncio.sleep(0.2)
    return response


async def _lengths(request: web.Request, caller: Caller) -> web.StreamResponse:
    return web.Response(status=204, headers={server_module.AVAILABLE: "9" * 5000})


async def test_a_slow_line_is_no_error_where_there_is_time_but_silence_is(
    giver: Giver, reader: NodeBlobsClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client_module, "SILENCE_SECONDS_MAX", 1.0)
    giver.handler = _trickle
    assert b"".join(await reader.piece(giver.source(), BLOB, 0, 9, seconds_max=60)) == b"1" * 9

    giver.handler = _nothing
    async with asyncio.timeout(10):
        with pytest.raises(SlowError, match="did not respond in time"):
            await reader.piece(giver.source(), BLOB, 0, 9, seconds_max=60)


HOSTILE = {
    "more than was asked for": (_too_much, "returned status 206"),
    "an answer without an end": (_without_end, "returned status 206"),
    "less than it says": (_too_little, "ended a blob early|interrupted"),
    "a redirect": (_elsewhere, "returned status 302"),
    "nothing": (_nothing, "did not respond in time"),
    "a byte now and then": (_trickle, "did not respond in time"),
    "a number without end": (_lengths, "has stalled|did not respond in time"),
}


@pytest.mark.parametrize("case", HOSTILE)
async def test_what_a_hostile_node_sends_is_bounded(
    giver: Giver, reader: NodeBlobsClient, case: str
) -> None:
    giver.handler, said = HOSTILE[case]

    async with asyncio.timeout(10):
        with pytest.raises(UnavailableError, match=said):
            await reader.piece(giver.source(), BLOB, 0, 9, seconds_max=0.7)


@pytest.mark.parametrize("gives", [True, False])
async def test_a_node_that_always_gets_a_little_further_is_given_up(
    giver: Giver, reader: NodeBlobsClient, monkeypatch: pytest.MonkeyPatch, *, gives: bool
) -> None:
    """It would hold up all nodes that read from it."""
    monkeypatch.setattr(client_module, "SILENCE_SECONDS_MAX", 1.0)
    answers = iter(range(1, PIECE_BYTES))

    async def a_little(request: web.Request, caller: Caller) -> web.StreamResponse:
        if gives:
            return web.Response(status=206, body=b"1")
        return web.Response(status=204, headers={server_module.AVAILABLE: str(next(answers))})

    giver.handler = a_little
    async with asyncio.timeout(10):
        with pytest.raises(SlowError, match="is sending too slowly"):
            await reader.piece(giver.source(), BLOB, 0, PIECE_BYTES, seconds_max=0.7)
