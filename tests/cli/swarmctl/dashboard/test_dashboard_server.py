"""The server between page and API: whom it lets in, and what it relays."""

import asyncio
import json
import re
import stat
import threading
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import aiohttp
import pytest
from aiohttp.test_utils import TestClient, TestServer

from cli.swarmctl.client import Client
from cli.swarmctl.dashboard import feed, logs, reads, server
from cli.swarmctl.dashboard.actions import ACTIONS
from cli.swarmctl.dashboard.command import program_words
from cli.swarmctl.dashboard.launch import redirect_page
from cli.swarmctl.dashboard.sessions import CODE_SECONDS, Sessions
from common.engine_api.logs import RAW_STREAM, frame
from common.error_codes import CODE_HEADER
from tests.support.fake_clock import FakeClock
from tests.support.unix_api import Answer, UnixApi

SERVICE = {
    "ID": "s1",
    "Version": {"Index": 7},
    "Spec": {"Name": "web", "Mode": {"Replicated": {"Replicas": 1}}},
    "SwarmdRollout": {"Revision": 3},
}
FIRST = {"Client": {}, "Swarm": {"Status": {"HasQuorum": True}}, "Nodes": {"a": 1, "b": 2}}
PREFIX = b"2026-01-01T00:00:00.000000001Z com.docker.swarm.node.id=n,com.docker.swarm.task.id=t1 "


@asynccontextmanager
async def logged_in(api: UnixApi, *, read_only=False):
    """A client with a session; it also has ``token`` and the server's ``clock``."""
    clock = FakeClock()
    dashboard = server.Dashboard(Client(api.host, {}), clock, "swarmctl", read_only=read_only)
    async with TestClient(TestServer(dashboard.application())) as client:
        answer = await client.post("/api/login", json={"Code": dashboard.sessions.new_code()})
        assert not answer.cookies
        client.token, client.clock = (await answer.json())["Token"], clock
        client.session.headers["Authorization"] = f"Bearer {client.token}"
        yield client


@pytest.fixture
async def page(api: UnixApi):
    async with logged_in(api) as client:
        yield client


def test_a_code_works_once_and_expires():
    clock = FakeClock()
    sessions = Sessions(clock)
    code, late = sessions.new_code(), sessions.new_code()
    assert not sessions.is_valid(code)
    assert sessions.is_valid(sessions.log_in(code))
    assert sessions.log_in(code) is None
    clock.skip(CODE_SECONDS)
    assert sessions.log_in(late) is None
    assert sessions.log_in("\ud800") is None


def test_the_browser_is_started_with_a_private_file_instead_of_the_link():
    with redirect_page("http://127.0.0.1:1/#login=c0de") as url:
        file = Path(url.removeprefix("file://"))
        assert "c0de" not in url
        assert "#login=c0de" in file.read_text()
        assert stat.S_IMODE(file.parent.stat().st_mode) == 0o700
    assert not file.parent.exists()


@pytest.mark.parametrize(
    ("words", "shown"),
    [
        ("dashboard --read-only", "swarmctl"),
        ("-H ssh://m1 dashboard", "swarmctl -H ssh://m1"),
        ("-c dashboard dashboard", "swarmctl -c dashboard"),
        (f"--access {__file__} dashboard", f"swarmctl --access {__file__}"),
        (f"--access {'c2VjcmV0' * 999} dashboard", "swarmctl --access FILE"),
        ("--access=c2VjcmV0 dashboard", "swarmctl --access FILE"),
    ],
    ids=range(6),
)
def test_shown_commands_use_the_same_connection_but_no_secret(words, shown):
    assert program_words(words.split()) == shown.split()


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"Authorization": ""}, 401),
        ({"Authorization": "Bearer 00"}, 401),
        ({"Host": "rebound.test"}, 403),
        ({"Host": "127.0.0.1.rebound.test:80"}, 403),
        ({"Origin": "http://127.0.0.1:1"}, 403),
        ({"Origin": "null"}, 403),
        ({"Sec-Fetch-Site": "same-site"}, 403),
    ],
)
async def test_requests_of_others_reach_nothing(api, page, headers, status):
    for path in ("session", "overview", "logs?source=tasks/t1", "read/swarmd/volumes"):
        assert (await page.get(f"/api/{path}", headers=headers)).status == status
    assert (
        await page.post("/api/actions/nodes/n/drain", json={}, headers=headers)
    ).status == status
    assert api.requests == []


async def test_every_response_has_the_security_headers(page):
    statuses = {"/": 200, "/main.js": 200, "/%2e%2e/server.py": 404, "/api/overview": 400}
    for path, status in statuses.items():
        answer = await page.get(path)
        assert answer.status == status
        policy = answer.headers["Content-Security-Policy"]
        assert "default-src 'none'" in policy
        assert "frame-ancestors 'none'" in policy
        assert "unsafe" not in policy


@pytest.mark.parametrize(
    "path",
    [
        "read/swarm",
        "read/swarm/unlockkey",
        "read/secrets",
        "read/tasks/x%2F..%2F..%2Fswarm",
        "read/tasks/x%0A",
        "read/tasks/x/logs",
        "read/swarmd/volumes?other=1",
        "logs?source=containers/c1",
        "logs?source=tasks/../containers/c1",
    ],
)
async def test_other_endpoints_are_not_relayed(api, page, path):
    assert (await page.get(f"/api/{path}")).status in (403, 404)
    assert api.requests == []


async def test_the_page_gets_the_code_of_an_error(api, page):
    api.answer("GET /swarmd/volumes", Answer(status=404, body={"message": "page not found"}))
    assert (await page.get("/api/read/swarmd/volumes")).headers[CODE_HEADER] == "unknown-route"


async def test_read_only_refuses_every_action(api):
    async with logged_in(api, read_only=True) as page:
        for kind, name in ACTIONS:
            answer = await page.post(f"/api/actions/{kind}/x/{name}", json={"Replicas": 1})
            assert (answer.status, "--read-only" in await answer.text()) == (403, True)
    assert api.requests == []


async def test_pages_share_reads_until_the_object_changes(api, page):
    api.answer("GET /swarmd/services/s1/runs", [1], [2])

    async def read(version):
        answer = await page.get("/api/read/swarmd/services/s1/runs", headers={"X-Version": version})
        return await answer.json()

    assert await asyncio.gather(*map(read, "555")) == [[1]] * 3
    assert await read("6") == [2]
    assert len(api.requests) == 2


@pytest.mark.parametrize(("takes", "shared"), [(0, 10), (1, 50), (20, 300)])
async def test_volume_sizes_are_measured_again_the_sooner_the_faster_that_is(takes, shared):
    class SlowNode(reads.Reads):
        calls = 0

        def _fetch(self, path, query):
            self.calls += 1
            clock.seconds += takes
            return b"{}"

    clock = SimpleNamespace(seconds=0, monotonic=lambda: clock.seconds)
    sizes = SlowNode(Client("unix:///nonexistent"), clock)
    for pause, calls in ((0, 1), (shared - 1, 1), (1, 2)):
        clock.seconds += pause
        await sizes.get("/system/df", {"node": "n"}, "")
        assert sizes.calls == calls


async def test_scaling_changes_nothing_but_the_replicas(api, page):
    api.answer("GET /services/s1", SERVICE)
    api.answer("POST /services/s1/update", {"Warnings": ["careful"]})
    path = "/api/actions/services/s1/scale"
    for body in (
        {},
        {"Replicas": -1},
        {"Replicas": "2"},
        {"Replicas": True},
        {"Replicas": 1.5},
        [],
    ):
        assert (await page.post(path, json=body)).status == 400
    assert (await page.post(path, data='{"Replicas": 2}')).status == 400
    assert api.requests == []
    answer = await page.post(path, json={"Replicas": 2, "Spec": {"Name": "other"}})
    assert await answer.json() == {"Warnings": ["careful"]}
    sent = api.sent("POST /services/s1/update")
    assert sent.json == {"Name": "web", "Mode": {"Replicated": {"Replicas": 2}}}
    assert sent.query == {"version": "7"}


async def test_an_action_applies_only_to_the_revision_that_was_confirmed(api, page):
    api.answer("GET /services/s1", SERVICE)
    answer = await page.post("/api/actions/services/s1/promote", json={"Revision": 2})
    assert (answer.status, "now has revision 3" in await answer.text()) == (409, True)
    assert [one.method for one in api.requests] == ["GET"]


async def test_an_interrupted_action_has_an_unknown_outcome_and_is_not_repeated(api, page):
    api.answer("GET /services/s1", SERVICE)
    api.answer("POST /swarmd/services/s1/restart", Answer(raw=b""))
    answer = await page.post("/api/actions/services/s1/restart", json={"Revision": 3})
    assert (answer.status, "may or may not have been applied" in await answer.text()) == (502, True)
    assert [one.method for one in api.requests] == ["GET", "POST"]


async def test_a_page_can_only_start_the_recovery_that_the_managers_have_planned(api, page):
    largest = {"Targets": {f"{number:0255}": "n" * 25 for number in range(64)}}
    endpoint, plan = "POST /swarmd/nodes/n/recover", {"ID": "", "Confirm": largest}
    api.answer(endpoint, plan)
    choices = {"Empty": ["db"], "From": "old", "To": "w9", "DryRun": False}
    assert (await page.post("/api/actions/nodes/n/recover", json=choices)).status == 400
    assert api.requests == []
    answer = await page.post("/api/actions/nodes/n/plan-recovery", json=choices)
    assert (await answer.json(), api.sent(endpoint).json) == (plan, {"DryRun": True})
    await page.post("/api/actions/nodes/n/recover", json=choices | plan)
    assert api.sent(endpoint).json == {"Confirm": plan["Confirm"]}


class Endless:
    """A response that sends what it is given, and notices when its client closes the connection."""

    def __init__(self):
        self.opened, self.closed = threading.Event(), threading.Event()
        self.answer = Answer(talk=self._talk)

    def _talk(self, connection):
        self.connection = connection
        self.opened.set()
        connection.recv(1)
        self.closed.set()

    async def send(self, data):
        assert await asyncio.to_thread(self.opened.wait, 30)
        self.connection.sendall(
            data if isinstance(data, bytes) else json.dumps(data).encode() + b"\n"
        )


def connect(page, path):
    return page.ws_connect(
        f"/api/{path}", protocols=["swarmd", page.token], headers={"Authorization": ""}
    )


async def test_pages_share_one_stream_which_ends_with_the_last_page(api, page):
    upstream = Endless()
    api.answer("GET /swarmd/overview", upstream.answer)
    async with connect(page, "overview") as first:
        await upstream.send(FIRST)
        assert await first.receive_json() == FIRST
        await upstream.send(change := {"Nodes": {"a": None, "c": 3}})
        assert await first.receive_json() == change
        async with connect(page, "overview") as second:
            assert (await second.receive_json())["Nodes"] == {"b": 2, "c": 3}
    assert await asyncio.to_thread(upstream.closed.wait, 30)
    assert len(api.requests) == 1


async def test_a_lost_manager_is_reported_and_its_state_replaced_when_it_returns(api, page):
    upstream = Endless()
    api.answer(
        "GET /swarmd/overview", Answer(chunks=[json.dumps(FIRST).encode() + b"\n"]), upstream.answer
    )
    async with connect(page, "overview") as socket:
        while "Error" not in (message := await socket.receive_json()):
            assert message == FIRST
        assert "has stopped" in message["Error"]
        await page.clock.advance(feed.RETRY_SECONDS)
        await upstream.send(again := {**FIRST, "Nodes": {"z": 1}})
        async with connect(page, "overview") as late:
            while "Error" in (message := await late.receive_json()):
                pass
            assert message == again


async def test_a_quiet_log_is_closed_with_its_page_and_logs_are_limited(api, page, monkeypatch):
    monkeypatch.setattr(server, "LOG_STREAMS_MAX", 1)
    upstream = Endless()
    api.answer("GET /services/s1/logs", upstream.answer)
    async with connect(page, "logs?source=services/s1&tail=5") as socket:
        assert (await socket.receive_json())["Lines"] == []
        await upstream.send(PREFIX + b"oops\n")
        assert (await socket.receive_json())["Lines"][0][1:] == ["t1", "stdout", "oops"]
        async with connect(page, "logs?source=services/s2") as surplus:
            assert "too many logs" in (await surplus.receive_json())["Error"]
    assert await asyncio.to_thread(upstream.closed.wait, 30)
    assert api.sent("GET /services/s1/logs").query["tail"] == "5"


async def test_a_time_range_of_a_log_is_read_once(api, page):
    api.answer("GET /services/s1/logs", Answer(talk=lambda _: None))
    async with connect(page, "logs?source=services/s1&since=1&until=2&follow=false&x=1") as socket:
        assert (await socket.receive_json())["Lines"] == []
        assert await socket.receive_json() == {"Source": "/services/s1/logs", "Ended": True}
    query = api.sent("GET /services/s1/logs").query
    assert [query.get(key) for key in ("since", "until", "follow", "x")] == [
        "1",
        "2",
        "false",
        None,
    ]


async def test_open_requests_are_ended_before_the_shutdown_timeout(api, page):
    upstream = Endless()
    api.answer("GET /services/s1/logs", upstream.answer)
    async with connect(page, "logs?source=services/s1") as socket:
        await socket.receive_json()
        await page.app.shutdown()
        assert await asyncio.to_thread(upstream.closed.wait, 30)


async def test_a_socket_needs_the_token(page):
    with pytest.raises(aiohttp.WSServerHandshakeError, match="401"):
        await page.ws_connect("/api/overview", protocols=["swarmd", "00"])


@pytest.mark.parametrize("size", [1, 7, 10_000])
def test_log_lines_in_any_chunks(size):
    texts = [
        b"\x1b[31mred\x1b[0m\n",
        b"\xff\r\n",
        PREFIX.replace(b"t1", b"forged") + b"\n",
        b"x" * 5000 + b"\n",
    ]
    expected = ["red", "\ufffd", PREFIX.replace(b"t1", b"forged").decode(), "x" * 4096 + "…"]

    def parsed(headers, data):
        chunks = (data[start : start + size] for start in range(0, len(data), size))
        return [line[1:] for batch in logs.parse_lines(headers, chunks) for line in batch]

    lines = [("t1", "stdout", text) for text in expected]
    assert parsed({"Content-Type": RAW_STREAM}, b"".join(PREFIX + text for text in texts)) == lines
    frames = b"".join(frame(1, PREFIX + text) for text in texts) + frame(3, b"node w1 is down\n")
    assert parsed({}, frames) == [*lines, ("", "notice", "node w1 is down")]


def test_the_page_preloads_exactly_the_modules_of_the_overview():
    def imported(module):
        for path in re.findall(r'from "(\..+)"', module.read_text()):
            yield (found := (module.parent / path).resolve())
            yield from imported(found)

    named = re.findall(r'(?:href|src)="(.+\.js)"', (server.PAGE / "index.html").read_text())
    main = server.PAGE.resolve() / "main.js"
    assert {main.parent / path for path in named} == {main, *imported(main)}


def test_an_older_daemon_or_a_worker_fails_at_once(api, run):
    worker = Answer(status=503, body={"message": "This node is not a swarm manager."})
    api.answer(
        "GET /swarmd/overview", Answer(status=404, body={"message": "page not found"}), worker
    )
    for message in ("upgrade it to swarmd 0.2.0", "not a swarm manager"):
        code, out, err = run("dashboard")
        assert (code, out, message in err) == (1, "", True)
