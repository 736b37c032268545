"""The account of requests against the real HAProxy: the tasks note what they did, and the account must agree."""

import asyncio
import itertools
import math
import random
import socket
import ssl
import struct
import time
from collections import Counter, defaultdict
from contextlib import asynccontextmanager, closing, suppress

import pytest
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import RequestReceived, StreamEnded

from common.errors import SystemFailureError
from common.metrics.reports import REQUEST_OUTCOMES
from common.protocol.load_messages import LoadReport, MeasureLoad
from common.protocol.network_records import ROUTER_KEY, RouterRecord
from integration.support.exhaustive import IS_EXHAUSTIVE
from integration.support.lone_router import PORT, lone_router, send, session, until
from worker.router import outcomes
from worker.router.outcomes import Outcomes
from worker.router.rules.backends import RETRIES
from worker.router.workers import StartError, Workers

SHOP = "shop.test"
WANTED = MeasureLoad(traffic=("shop",), responses=("shop",))
TASKS, REFUSING = range(200, 240), 250
ANSWERED, FAILED, ABANDONED, WAITING = "answered", "failed", "abandoned", "waiting"
HEADERS, RST_STREAM, END_STREAM = 1, 3, 1
OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
HINTS = b"HTTP/1.1 103 Early Hints\r\n\r\n"
ACTIONS = {
    "ok": (ANSWERED, OK),
    "missing": (ANSWERED, OK.replace(b"200", b"404")),
    "hints": (ANSWERED, HINTS + OK),
    "stream": (ANSWERED, OK[:-1]),
    "socket": (ANSWERED, b"HTTP/1.1 101 OK\r\nConnection: upgrade\r\nUpgrade: chat\r\n\r\n"),
    "error": (FAILED, OK.replace(b"200", b"500")),
    "drop": (FAILED, b""),
    "reset": (FAILED, b""),
    "junk": (FAILED, b"junk\r\n\r\n"),
    "break": (FAILED, OK[:-1]),
    "hang": (ABANDONED, b""),
    "hold": (ANSWERED, b""),
    "grpc0": (ANSWERED, b""),
    "grpc5": (ANSWERED, b""),
    "grpc13": (FAILED, b""),
    "grpclate13": (ANSWERED, b""),
    "grpchang": (ABANDONED, b""),
}
"""By the first part of the path: the outcome, and what the task sends."""
KINDS = [
    (protocol, method, action, leaving)
    for protocol in ("http/1.1", "h2")
    for action in ACTIONS
    for method in ("GET", "POST", "PUT")
    for leaving in ("close", "reset", "cancel")
    if action not in ("hold", "grpclate13")
    and (action != "socket" or (protocol, method) == ("http/1.1", "GET"))
    and (not action.startswith("grpc") or (protocol, method) == ("h2", "POST"))
    and (method != "PUT" or action in ("hang", "drop", "reset"))
    and (leaving == "close" or action in ("stream", "socket", "hang", "grpchang"))
    and (leaving != "cancel" or protocol == "h2")
]
"""A PUT is an upload that is still under way."""
MIXED = [kind for kind in KINDS if kind[2] != "hints"]
"""Beside other open requests, a 103 can pass for the 101 of an upgrade."""


def context_for(protocol):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_alpn_protocols([protocol])
    return context


def reset(writer):
    linger = struct.pack("ii", 1, 0)
    with suppress(OSError):  # the peer may have closed it already
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
    writer.transport.abort()


class Shop:
    """The tasks, their visitors, and the sum of the router's reports."""

    def __init__(self, lone):
        self.lone, self.release = lone, asyncio.Event()
        self.races, self.dropping = 0, set()
        """The tasks in ``dropping`` close every connection without a response."""
        self.attempts, self.visits = Counter(), Counter()
        """What has happened: by task and outcome, and by outcome."""
        self.reported = Counter()
        self._seen, self._numbers = defaultdict(asyncio.Event), itertools.count()

    def _note(self, writer, path):
        task = int(writer.get_extra_info("sockname")[0].rpartition(".")[2])
        action = "drop" if task in self.dropping else path.split("/")[1]
        self.attempts[f"t{task}", ACTIONS[action][0]] += 1
        self._seen[path].set()
        return action

    async def serve(self, reader, writer):
        with closing(writer), suppress(asyncio.IncompleteReadError, ConnectionError):
            is_reused = False
            while not (head := await reader.readuntil(b"\r\n\r\n")).startswith(b"PRI "):
                if is_reused and b" /race/ " in head:
                    self.races += 1
                    return
                head, is_reused = head.replace(b"/race/", b"/ok/"), True
                await reader.readexactly(int(not head.startswith(b"GET")))
                action = self._note(writer, head.split()[1].decode())
                writer.write(ACTIONS[action][1])
                if action == "hold":
                    await self.release.wait()
                    writer.write(OK)
                elif action == "reset":
                    reset(writer)
                if action in ("drop", "reset", "junk", "break"):
                    return
            await self._serve_grpc(head, reader, writer)

    async def _serve_grpc(self, data, reader, writer):
        state = H2Connection(H2Configuration(client_side=False, header_encoding="ascii"))
        state.initiate_connection()
        paths = {}
        while data:
            for event in state.receive_data(data):
                if isinstance(event, RequestReceived):
                    paths[event.stream_id] = dict(event.headers)[":path"]
                if isinstance(event, StreamEnded):
                    status = self._note(writer, paths[event.stream_id]).removeprefix("grpc")
                    if status.startswith("late"):
                        state.send_headers(event.stream_id, [(":status", "200")])
                        state.send_data(event.stream_id, bytes(5))
                        trailers = [("grpc-status", status.removeprefix("late"))]
                        state.send_headers(event.stream_id, trailers, end_stream=True)
                    elif status != "hang":
                        head = [(":status", "200"), ("grpc-status", status)]
                        state.send_headers(event.stream_id, head, end_stream=True)
            writer.write(state.data_to_send())
            data = await reader.read(65_536)

    @asynccontextmanager
    async def visiting(self, protocol, method, action, leaving="close"):
        """Inside, the client has the response's headers, or the task has the request that it will not answer."""
        path = f"/{action}/{next(self._numbers)}"
        is_silent = action in ("hang", "grpchang", "hold")
        reader, writer = await asyncio.open_connection("127.0.0.1", 443, ssl=context_for(protocol))
        self.visits[ACTIONS[action][0]] += 1
        head = {"GET": {}, "POST": {"content-length": "1"}, "PUT": {"content-length": "2"}}[method]
        if action == "socket":
            head |= {"connection": "upgrade", "upgrade": "chat"}
        elif action.startswith("grpc"):
            head |= {"content-type": "application/grpc"}
        client = (Http2 if protocol == "h2" else Http1)(reader, writer, method, path, head)
        with closing(writer):
            await (self._seen[path].wait() if is_silent else client.receive(action))
            yield client
            if leaving == "cancel":
                await client.cancel()
            elif leaving == "reset":
                reset(writer)

    async def visit(self, *kind):
        async with self.visiting(*kind):
            pass

    async def deploy(self, tasks, **options):
        self.lone.serve("shop", SHOP, tasks, **options)
        await self.lone.sync()

    async def reload(self):
        self.lone.put(RouterRecord(compresses=not self.lone.records[ROUTER_KEY].compresses))
        await self.lone.sync()

    async def measure(self):
        report = await self.lone.router.measure(WANTED)
        for one in report.responses:
            waited, self.reported[one.task_id, WAITING] = self.reported[one.task_id, WAITING], 0
            assert one.begun + waited == one.total + one.abandoned + one.waiting
            assert min(one.begun, one.errors, one.total - one.errors, one.abandoned) >= 0
            found = one.total - one.errors, one.errors, one.abandoned, one.waiting
            for name, count in zip((ANSWERED, FAILED, ABANDONED, WAITING), found, strict=True):
                self.reported[one.task_id, name] += count
        return report

    async def visitors(self):
        (one,) = await self.lone.router.requests()
        ended = Outcomes(**dict(zip(REQUEST_OUTCOMES, map(int, one.outcomes), strict=True)))
        found = {ANSWERED: ended.answered, FAILED: ended.failed, ABANDONED: ended.abandoned}
        return +Counter({**found, WAITING: int(one.waiting)})

    async def agrees(self, title="", *, held=0, breaks=0, uploads=0):
        """Failures are exact. A response that breaks off after a reading also stays an answer. An upload that its task
        drops has the same counter, so each can turn an answer into an abandoned request, or the reverse."""

        def is_close(counted, real):
            more = Counter(counted)
            more.subtract(real)
            return (
                (more[FAILED], more[WAITING]) == (0, held)
                and abs(more[ABANDONED]) <= uploads
                and 0 <= more.total() <= breaks
            )

        def by_outcome(found):
            return Counter(outcome for _, outcome in found.elements())

        def of_tasks(found, outcomes):
            return {key: count for key, count in (+found).items() if key[1] in outcomes}

        exact, end = (FAILED,) if uploads else (FAILED, ABANDONED), time.monotonic() + 10
        while True:
            await self.measure()
            attempts = by_outcome(self.reported), by_outcome(self.attempts)
            visits = await self.visitors(), self.visits
            tasks = of_tasks(self.reported, exact), of_tasks(self.attempts, exact)
            if is_close(*attempts) and is_close(*visits) and tasks[0] == tasks[1]:
                return
            assert time.monotonic() < end, f"{title}: {attempts} {visits}"
            await asyncio.sleep(0.01)


class Http1:
    def __init__(self, reader, writer, method, path, head):
        self._reader = reader
        lines = [f"{method} {path} HTTP/1.1", f"host: {SHOP}", *map(": ".join, head.items())]
        writer.write("\r\n".join([*lines, "", "x" * (method != "GET")]).encode())

    async def receive(self, action):
        with suppress(asyncio.IncompleteReadError, ConnectionError):
            while b" 103 " in await self._reader.readuntil(b"\r\n\r\n"):
                pass
            if action == "break":
                await self._reader.read()


class Http2:
    def __init__(self, reader, writer, method, path, head):
        self._reader, self._writer, self._state = reader, writer, H2Connection()
        self._state.initiate_connection()
        start = {":method": method, ":scheme": "https", ":authority": SHOP, ":path": path}
        self._state.send_headers(1, (start | head).items(), end_stream=method == "GET")
        if method != "GET":
            self._state.send_data(1, b"x", end_stream=method == "POST")
        writer.write(self._state.data_to_send())

    async def receive(self, action):
        """It reads the frames itself, because the library refuses all that follow the GOAWAY of a reload."""
        headers = 2 if action == "hints" else 1
        with suppress(asyncio.IncompleteReadError, ConnectionError):
            while headers or action == "break":
                length, kind, flags, stream = struct.unpack(
                    "!3sBBI", await self._reader.readexactly(9)
                )
                await self._reader.readexactly(int.from_bytes(length))
                headers -= kind == HEADERS
                if kind == RST_STREAM or (stream and flags & END_STREAM):
                    return

    async def cancel(self):
        self._state.reset_stream(1, error_code=8)
        self._state.ping(b"12345678")
        self._writer.write(self._state.data_to_send())
        await self._reader.read(1)


@pytest.fixture
async def shop(tmp_path, monkeypatch):
    async with lone_router(tmp_path) as lone:
        made = Shop(lone)
        addresses = [f"250.0.0.{number}" for number in TASKS]
        with closing(await asyncio.start_server(made.serve, addresses, PORT)):
            await made.deploy(TASKS[:2])
            await made.measure()
            yield made
            made.release.set()


@pytest.fixture
def no_races(monkeypatch):
    monkeypatch.setattr(outcomes._Server, "excuse", lambda *_: 0)


@pytest.mark.usefixtures("no_races")
@pytest.mark.parametrize("tasks", [2, pytest.param(1, marks=pytest.mark.exhaustive)])
async def test_each_kind_of_request_has_its_outcome_beside_open_streams(shop, tasks):
    await shop.deploy(TASKS[:tasks])
    stream = ("http/1.1", "GET", "stream")
    async with shop.visiting(*stream), shop.visiting(*stream):
        for number, kind in enumerate(KINDS):
            breaks = sum(one[2] == "break" for one in KINDS[: number + 1])
            async with shop.visiting(*kind):
                if "hang" in kind[2]:
                    await shop.measure()
                    assert sum(n for key, n in shop.reported.items() if key[1] == WAITING) == 1, (
                        kind
                    )
            await shop.agrees(kind, breaks=breaks)


@pytest.mark.usefixtures("no_races")
@pytest.mark.parametrize("seed", range(3 if IS_EXHAUSTIVE else 1))
async def test_nothing_drifts_in_a_mix_with_new_tasks_gaps_and_reloads(shop, seed):
    rng, slack, tasks = random.Random(seed), Counter(), itertools.cycle(TASKS[2:])

    async def visit_all(kinds):
        for kind in kinds:
            await shop.visit(*kind)

    async def measure_during(visitors):
        while not visitors.done():
            await shop.measure()
            await asyncio.sleep(rng.random() / 20)

    async with shop.visiting("h2", "GET", "stream"), shop.visiting("h2", "POST", "hold") as held:
        for step in range(12 if IS_EXHAUSTIVE else 4):
            kinds = rng.choices(MIXED, k=120 if IS_EXHAUSTIVE else 24)
            if is_reload := step % 4 == 2:  # a replaced worker forgets its failed gRPC calls
                kinds = [kind for kind in kinds if kind[2] != "grpc13"]
            slack["breaks"] += sum(kind[2] == "break" for kind in kinds)
            slack["uploads"] += sum(kind[1] == "PUT" and kind[2] != "hang" for kind in kinds)
            if is_gap := step % 4 == 1:
                await shop.deploy([], expects_task=True)
            visitors = asyncio.gather(*(visit_all(kinds[at::8]) for at in range(8)))
            measuring = asyncio.ensure_future(measure_during(visitors))
            if is_gap:
                await shop.lone.until_queued(8)
            await shop.deploy([next(tasks), next(tasks)])
            if is_reload:
                await shop.reload()
            await asyncio.gather(visitors, measuring)
            await shop.agrees(step, held=1, **slack)
        shop.release.set()
        await held.receive("hold")
    await shop.agrees(**slack)


@pytest.mark.usefixtures("no_races")
async def test_a_reset_upload_fails_once_beside_a_stream_at_another_task(shop):
    """HAProxy 3.2 counts about one in 300 as an abort of both sides."""
    async with shop.visiting("http/1.1", "GET", "stream"):
        for number in range(1000 if IS_EXHAUSTIVE else 4):
            await shop.visit("http/1.1", "PUT", "reset")
            await shop.agrees(number)


async def test_a_task_that_fails_every_attempt_is_charged_although_visitors_are_served(shop):
    shop.dropping.add(TASKS[1])
    await shop.deploy([*TASKS[:2], REFUSING])
    for _ in range(20):
        await shop.visit("http/1.1", "GET", "ok")
    found = {
        one.task_id: (one.errors, one.total, one.begun) for one in (await shop.measure()).responses
    }
    dropped, served = shop.attempts[f"t{TASKS[1]}", FAILED], shop.attempts[f"t{TASKS[0]}", ANSWERED]
    assert found[f"t{TASKS[1]}"] == (dropped, dropped, dropped)
    assert found[f"t{TASKS[0]}"] == (0, served, served)
    assert len(set(found[f"t{REFUSING}"])) == 1
    assert await shop.visitors() == +Counter({ANSWERED: served, FAILED: 20 - served})
    assert served >= 10


async def test_only_a_grpc_call_with_its_status_in_trailers_is_reported_as_unverified(shop):
    for action in ("ok", "grpc0", "grpc5", "grpc13", "grpclate13", "grpclate13"):
        await shop.visit("h2", "POST", action)
    found = [(one.total, one.errors, one.unverified) for one in (await shop.measure()).responses]
    assert [*map(sum, zip(*found, strict=True))] == [6, 1, 2]


async def test_a_grpc_call_that_fails_during_a_reading_is_counted_without_a_further_call(shop):
    reader = shop.lone.router.account._current
    run = reader.run

    async def call_after_the_table(commands):
        answer = await run(commands)
        if commands[0].startswith("show table"):
            reader.run = run
            await shop.visit("h2", "POST", "grpc13")
        return answer

    await shop.visit("h2", "POST", "grpc0")
    reader.run = call_after_the_table
    await shop.measure()
    assert shop.visits == {ANSWERED: 1, FAILED: 1}
    await shop.agrees()


async def test_a_race_with_the_end_of_keep_alive_is_no_failure(shop):
    for _ in range(3):
        async with session(SHOP) as client:
            for path in ("/ok/",) * 10 + ("/race/",):
                async with client.get(path) as response:
                    assert await response.text() == "ok"
    assert shop.races == 3
    assert [one.errors for one in (await shop.measure()).responses] == [0, 0]
    assert await shop.visitors() == {ANSWERED: 33}


async def test_only_the_failures_of_a_service_count_among_the_routers_own_pages(shop):
    async def has_one_worker():
        return len(shop.lone.router._workers._living()) == 1

    await shop.deploy([], maintenance="Later")
    assert (await send(SHOP))[0] == 503
    await shop.deploy([], basic_auth="users")
    assert (await send(SHOP))[0] == 401
    await shop.deploy([], expects_task=True)
    queued = asyncio.ensure_future(send(SHOP))
    await shop.lone.until_queued()
    assert await shop.visitors() == {}
    await shop.deploy([])
    assert [(await queued)[0], (await send(SHOP))[0]] == [503, 503]
    samples = []
    shop.lone.router.account.on_sampled = samples.append
    await shop.lone.router.account.sample(0)
    assert samples[-1]["shop"] == (Outcomes(unavailable=2), 0)
    await shop.reload()
    await until("the exit of the replaced worker", has_one_worker)


@pytest.mark.exhaustive
async def test_clients_that_leave_at_once_are_no_failures(shop):
    for leave in (reset, asyncio.StreamWriter.close) * 100:
        _, writer = await asyncio.open_connection("127.0.0.1", 443, ssl=context_for("http/1.1"))
        writer.write(f"GET /hang/ HTTP/1.1\r\nHost: {SHOP}\r\n\r\n".encode())
        leave(writer)

    async def has_settled():
        await shop.measure()
        return WAITING not in {*await shop.visitors(), *(key[1] for key in +shop.reported)}

    await until("the end of all requests", has_settled)
    assert {*await shop.visitors(), *(key[1] for key in +shop.reported)} == {ABANDONED}


async def test_a_router_whose_reload_has_failed_knows_nothing(shop, monkeypatch):
    async def fail(*_):
        raise StartError("No space left on device")

    async def is_known():
        return await shop.measure() != LoadReport()

    with monkeypatch.context() as patch:
        patch.setattr(Workers, "start", fail)
        with pytest.raises(SystemFailureError):
            await shop.reload()
        await shop.visit("http/1.1", "GET", "ok")
        assert await shop.measure() == LoadReport()
        assert math.isnan(await shop.lone.router.waiting(["shop"]))
    recovered_at = time.monotonic()
    await until("the next reload", is_known)
    assert (await shop.measure()).traffic[0].idle_seconds <= time.monotonic() - recovered_at
    await shop.agrees()


@pytest.mark.exhaustive
async def test_a_busy_service_whose_clients_leave_streams_has_only_answers(shop):
    async def keep_asking():
        async with session(SHOP) as client:
            for _ in range(400):
                async with client.get("/ok/") as response:
                    await response.read()
                shop.visits[ANSWERED] += 1

    async def keep_leaving(action):
        for _ in range(150):
            await shop.visit("http/1.1", "GET", action)

    visitors = asyncio.gather(
        *(keep_asking() for _ in range(24)), *map(keep_leaving, ("stream", "socket") * 2)
    )
    while not visitors.done():
        await shop.measure()
    await visitors
    await shop.agrees()


@pytest.mark.exhaustive
async def test_the_only_task_refuses_and_each_visitor_fails_once_after_the_retries(shop):
    await shop.deploy([REFUSING])
    visitors = asyncio.gather(*(send(SHOP) for _ in range(5)))

    async def has_settled():
        await shop.measure()
        return visitors.done() and not shop.reported[f"t{REFUSING}", WAITING]

    await until("the last retry", has_settled)
    assert {status for status, *_ in await visitors} == {503}
    assert await shop.visitors() == {FAILED: 5}
    assert +shop.reported == {(f"t{REFUSING}", FAILED): 5 * (1 + RETRIES)}
