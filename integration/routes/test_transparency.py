"""What works on a published port works through a route, and what HAProxy cannot do is as the limits say."""

import asyncio
import os
import signal
import socket
import ssl
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from pathlib import Path

import pytest
from h2 import events
from h2.connection import H2Connection

from common.protocol.load_messages import MeasureLoad
from common.protocol.network_records import Canaries, RouterRecord, Sleep
from integration.support.lone_router import PORT, haproxy_version, lone_router, send, session, until
from worker.router import config, unanswered, workers

SHOP = "shop.test"
TASKS = (200, 201, 202, 203)
WANTED = MeasureLoad(traffic=("shop",), responses=("shop",))
PROTOCOLS = ("--http1.1", "--http2")
HEADER_BYTES, HEADER_FIELDS = 20 * 1024, 900
OK = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n"
REFUSAL = b"HTTP/1.1 413 Content Too Large\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"
STREAM = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n"
HINTS = b"HTTP/1.1 103 Early Hints\r\n\r\n"
QUIET = {"/poll": b"", "/stream": STREAM, "/refuse": REFUSAL, "/hints": HINTS}
"""After this, the task reads until the connection is closed."""


class Tasks:
    """Servers whose behaviour the path chooses."""

    def __init__(self):
        self.visits, self.head, self.open = Counter(), b"", []

    async def serve(self, reader, writer):
        number = int(writer.get_extra_info("sockname")[0].rpartition(".")[2])
        with closing(writer), suppress(asyncio.IncompleteReadError, ConnectionError):
            is_reused = False
            while True:
                self.head = await reader.readuntil(b"\r\n\r\n")
                path, _, query = self.head.split()[1].decode().partition("?")
                self.visits[number] += 1
                if path == "/crash" or (path == "/stale" and is_reused):
                    return
                if path in QUIET or path == "/stall":
                    self.open.append(writer)
                    try:
                        writer.write(QUIET.get(path, b""))
                        while path in QUIET and await reader.read(1 << 20):
                            pass
                        if path == "/stall":
                            await writer.wait_closed()
                    finally:
                        self.open.remove(writer)
                    return
                fields = (
                    "".join(f"{one}\r\n" for one in padding(*map(int, query.split("x"))))
                    if query
                    else ""
                )
                writer.write(OK + fields.encode() + b"\r\n")
                is_reused = True

    async def until_open(self, count):
        async def is_met():
            return len(self.open) == count

        await until(f"{count} open requests", is_met)


def padding(count, size):
    return [f"x{number}: {'~' * size}" for number in range(count)]


@pytest.fixture
async def lone(tmp_path):
    async with lone_router(tmp_path) as made, AsyncExitStack() as stack:
        made.tasks = Tasks()
        for number in TASKS:
            server = await asyncio.start_server(made.tasks.serve, f"250.0.0.{number}", PORT)
            stack.enter_context(closing(server))
        await serve(made, TASKS[:1])
        yield made
        for writer in made.tasks.open:
            writer.transport.abort()
        await made.tasks.until_open(0)


@pytest.fixture(scope="module")
def version():
    return haproxy_version()


async def serve(lone, tasks, **more):
    lone.serve("shop", SHOP, tasks, **more)
    await lone.sync()
    assert not lone.router.report.fault


async def start_curl(protocol, path, *flags):
    return await asyncio.create_subprocess_exec(
        "curl", "--silent", "--insecure", "--include", "--no-buffer", protocol, "--header", f"Host: {SHOP}",
        *flags, f"https://127.0.0.1{path}", stdout=asyncio.subprocess.PIPE, env={"PATH": "/usr/bin:/bin"},
    )  # fmt: skip


async def curl(protocol, path, *flags):
    """The status, or 0 without one, and the lines of the response."""
    output, _ = await (await start_curl(protocol, path, *flags)).communicate()
    return int(output.split()[1]) if output else 0, output.decode().splitlines()


def as_flags(headers):
    return [word for one in headers for word in ("--header", one)]


@asynccontextmanager
async def connect(protocol="http/1.1"):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_alpn_protocols([protocol])
    reader, writer = await asyncio.open_connection("127.0.0.1", 443, ssl=context)
    try:
        yield reader, writer
    finally:
        writer.transport.abort()


class Http2:
    """A client that decides on each frame."""

    def __init__(self, reader, writer):
        self._reader, self._writer, self.state = reader, writer, H2Connection()
        self.state.initiate_connection()

    def request(self, method, path):
        stream = self.state.get_next_available_stream_id()
        head = {":method": method, ":scheme": "https", ":authority": SHOP, ":path": path}
        self.state.send_headers(stream, head.items(), end_stream=method == "GET")
        return stream

    def flush(self):
        self._writer.write(self.state.data_to_send())

    def fill_window(self, stream):
        """Returns the number of bytes."""
        window = self.state.local_flow_control_window(stream)
        for start in range(0, window, 16_384):
            self.state.send_data(stream, bytes(min(window - start, 16_384)))
        return window

    async def receives(self, kind, seconds=30):
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while True:
                    self.flush()
                    data = await self._reader.read(65_536)
                    assert data
                    if any(isinstance(one, kind) for one in self.state.receive_data(data)):
                        return True
        return False


async def test_large_and_many_headers_pass_and_larger_ones_are_refused(lone):
    for protocol in PROTOCOLS:
        for count, size in ((1, HEADER_BYTES), (HEADER_FIELDS, 1)):
            fields = padding(count, size)
            status, lines = await curl(protocol, f"/?{count}x{size}", *as_flags(fields))
            assert status == 200
            assert {*fields} <= {*lines} & {*lone.tasks.head.decode().splitlines()}
        for count, size in ((1, config.BUFFER_BYTES), (2 * config.HEADER_FIELDS_MAX, 1)):
            assert (await curl(protocol, f"/?{count}x{size}"))[0] == 502
            status, _ = await curl(protocol, "/", *as_flags(padding(count, size)))
            assert status in ((400, 431) if protocol == "--http1.1" else (0,))


async def test_hundreds_of_cookies_pass_the_queue_as_fields_of_their_own(lone):
    async def is_queued():
        return bool(lone.router.queued_services())

    cookies = [f"c{number}={'v' * 30}" for number in range(500)]
    await serve(lone, [], sleep=Sleep(is_asleep=True))
    flags = as_flags(f"Cookie: {one}" for one in cookies)
    request = asyncio.ensure_future(curl("--http2", f"/?1x{HEADER_BYTES}", *flags))
    await until("the queued request", is_queued)
    await serve(lone, TASKS[:1], sleep=Sleep())
    assert (await request)[0] == 200
    assert "; ".join(cookies).encode() in lone.tasks.head


async def test_an_upload_is_refused_early(lone, tmp_path, version):
    with (tmp_path / "upload").open("wb") as file:
        file.truncate(1 << 30)
    upload = ("--header", "Expect:", "--upload-file", file.name)
    for protocol in PROTOCOLS:
        assert (await curl(protocol, "/refuse", *upload))[0] == 413
        await lone.tasks.until_open(0)

    async def is_blocked():
        rows = map(str.split, Path(f"/proc/{lone.pid()}/net/tcp").read_text().splitlines()[1:])
        unsent.append(sum(int(row[4][:8], 16) for row in rows if row[2].endswith(f":{PORT:04X}")))
        return unsent[-1] > 0 and unsent[-3:] == unsent[-1:] * 3

    # The response and the reset arrive together. HAProxy 2.6 first writes, and after that error reads no more.
    unsent, request = [], asyncio.ensure_future(curl("--http1.1", "/stall", *upload))
    await lone.tasks.until_open(1)
    await until("full buffers", is_blocked)
    try:
        await lone.freeze()
        lone.tasks.open[0].write(REFUSAL)
        lone.tasks.open[0].transport.abort()
        await lone.tasks.until_open(0)
    finally:
        os.kill(lone.pid(), signal.SIGCONT)
    assert (await request)[0] == (413 if version >= (2, 8) else 0)


async def test_a_client_that_leaves_ends_its_request_and_is_no_error_of_the_task(lone):
    await lone.router.measure(WANTED)
    for protocol in PROTOCOLS:
        for method, path in (("GET", "/poll"), ("POST", "/poll"), ("GET", "/stream")):
            client = await start_curl(protocol, path, "--request", method)
            await lone.tasks.until_open(1)
            if path == "/stream":
                await client.stdout.readuntil(b"\r\n\r\na")
            client.kill()
            await client.communicate()
            await lone.tasks.until_open(0)
    async with connect("h2") as ends:
        client = Http2(*ends)
        stream = client.request("GET", "/poll")
        client.flush()
        await lone.tasks.until_open(1)
        client.state.reset_stream(stream)
        client.flush()
        await lone.tasks.until_open(0)
    # TCP does not tell a half-close from a close.
    async with connect() as (reader, writer):
        writer.write(f"GET /poll HTTP/1.1\r\nHost: {SHOP}\r\n\r\n".encode())
        await lone.tasks.until_open(1)
        writer.get_extra_info("socket").shutdown(socket.SHUT_WR)
        assert b" 400 " in await reader.readuntil(b"closed its sending side")
        await lone.tasks.until_open(0)
    assert lone.tasks.visits == {TASKS[0]: 8}
    assert [one.errors for one in (await lone.router.measure(WANTED)).responses] == [0]


@pytest.mark.parametrize("protocol", PROTOCOLS)
async def test_a_client_that_leaves_is_no_error_with_what_release_2_4_has(
    lone, monkeypatch, protocol
):
    monkeypatch.setattr(workers, "version_in", lambda _: (2, 4))
    script = unanswered.SCRIPT.replace("may_recv", "missing")
    monkeypatch.setitem(config.SCRIPTS, unanswered.SCRIPT_FILE, script)
    lone.put(RouterRecord(compresses=True))
    await lone.sync()
    await lone.router.measure(WANTED)
    client = await start_curl(protocol, "/poll", "--request", "POST")
    await lone.tasks.until_open(1)
    client.kill()
    await client.communicate()
    assert (await send(SHOP))[0] == 200
    for writer in lone.tasks.open:
        writer.write(OK + b"\r\n")
        writer.close()
    await lone.tasks.until_open(0)
    assert (await send(SHOP))[0] == 200
    assert [one.errors for one in (await lone.router.measure(WANTED)).responses] == [0]


@pytest.mark.exhaustive
async def test_a_stalled_http2_upload_blocks_its_own_connection_only(lone):
    async with connect("h2") as ends:
        client, windows = Http2(*ends), []
        upload = client.request("POST", "/stall")
        while not windows or await client.receives(events.WindowUpdated, 0.5):
            windows.append(client.fill_window(upload))
        client.request("GET", "/")
        # HAProxy reopens a stream's window although it has no room left, and then stops reading the connection.
        assert not await client.receives(events.ResponseReceived, 0.5)
        assert ((await send(SHOP))[0], lone.tasks.visits.total()) == (200, 2)
        lone.tasks.open[0].transport.abort()

        async def has_arrived():
            return lone.tasks.visits.total() == 3

        await until("the GET", has_arrived)


async def test_an_http2_upload_has_a_large_window(lone):
    async with connect("h2") as ends:
        client = Http2(*ends)
        upload = client.request("POST", "/poll")
        for _ in range(5):
            if client.fill_window(upload) >= config.UPLOAD_WINDOW_BYTES // 2:
                return
            assert await client.receives(events.WindowUpdated)
        pytest.fail("the window stays small")


@pytest.mark.exhaustive
async def test_only_a_router_with_trusted_proxies_keeps_idle_connections_long(lone, monkeypatch):
    async def is_closed_within(seconds):
        async with connect() as (reader, writer):
            writer.write(f"GET / HTTP/1.1\r\nHost: {SHOP}\r\n\r\n".encode())
            await reader.readuntil(b"\r\n\r\n")
            with suppress(TimeoutError):
                return not await asyncio.wait_for(reader.read(), seconds)
            return False

    assert config.IDLE_SECONDS_BEHIND_PROXY > 900
    monkeypatch.setattr(config, "IDLE_SECONDS", 1)
    lone.put(RouterRecord(trusted_proxies=("192.0.2.1/32",)))
    await lone.sync()
    assert not await is_closed_within(1.5), "also that of a client that is not trusted"
    lone.put(RouterRecord())
    await lone.sync()
    assert await is_closed_within(30)


async def test_a_get_that_crashes_its_task_reaches_two(lone):
    async def outcome(request):
        lone.tasks.visits.clear()
        return await request, sorted(lone.tasks.visits.values())

    async def status_of(client, path="/crash", **more):
        async with client.get(path, **more) as response:
            return response.status

    async def is_queued():
        return bool(lone.router.queued_services())

    async def queued():
        await serve(lone, [], sleep=Sleep(is_asleep=True))
        request = asyncio.ensure_future(curl("--http2", "/crash"))
        await until("the queued request", is_queued)
        await serve(lone, TASKS, sleep=Sleep())
        return (await request)[0]

    async with session(SHOP) as client:
        await serve(lone, TASKS)
        for _ in range(2):
            assert await outcome(status_of(client)) == (502, [1, 1])
        assert await status_of(client, "/") == 200
        lone.put(RouterRecord(has_access_log=True))
        await lone.sync()
        assert await outcome(status_of(client)) == (502, [1, 1]), "through a replaced worker"
        await serve(
            lone,
            [1, *TASKS],
            canaries=Canaries(task_ids=tuple(f"t{n}" for n in TASKS), percent=100),
        )
        assert await outcome(status_of(client)) == (502, [1, 1])
        assert await outcome(queued()) == (502, [1, 1])
        await serve(lone, [210, 211, *TASKS[:2]])
        for _ in range(4):
            assert await status_of(client, "/") == 200, "failed connections do not count"


async def test_a_get_that_crashes_after_early_hints_reaches_more_tasks_with_new_releases(
    lone, version
):
    await serve(lone, TASKS)
    async with connect() as (reader, writer):
        writer.write(f"GET /hints HTTP/1.1\r\nHost: {SHOP}\r\n\r\n".encode())
        while b" 103 " in await reader.read(65_536):
            lone.tasks.open[-1].close()
    assert lone.tasks.visits.total() == (4 if version >= (3, 0) else 1)


async def test_a_get_gets_past_any_number_of_idle_connections_that_tasks_close(lone):
    async with session(SHOP) as client:
        for tasks in (TASKS[:1], TASKS):
            await serve(lone, tasks)
            assert {one[0] for one in await asyncio.gather(*(send(SHOP) for _ in range(20)))} == {
                200
            }
            lone.tasks.visits.clear()
            for _ in range(12):
                assert (await client.get("/stale")).status == 200
            assert lone.tasks.visits.total() > 12, "some met a connection that was closed"


@pytest.mark.exhaustive
async def test_a_silent_client_is_closed_but_before_2_9_not_in_its_handshake(
    lone, version, monkeypatch
):
    async def is_closed(port, seconds):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        with closing(writer), suppress(TimeoutError):
            with suppress(ConnectionError):
                await asyncio.wait_for(reader.read(), seconds)
            return True
        return False

    monkeypatch.setattr(config, "HEAD_SECONDS", 1)
    lone.put(RouterRecord(has_access_log=True))
    await lone.sync()
    is_bounded = version >= (2, 9)
    assert await is_closed(80, 20)
    assert await is_closed(443, 20 if is_bounded else 2) == is_bounded
