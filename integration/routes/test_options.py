"""Response headers, caching, rate limits and compression, with the real HAProxy."""

import asyncio
import base64
import socket
import ssl
from collections import Counter
from dataclasses import replace
from ipaddress import IPv4Address
from urllib.parse import quote

import pytest
from aiohttp import web

from common.protocol.network_records import ForwardAuth, HostRecord, RouterRecord, Sleep
from common.routes.headers import BYTES_MAX, HEADERS_MAX
from common.routes.labels import PATH_CHARACTERS_MAX
from integration.support.lone_router import PORT, USER, lone_router, send, session, until
from worker.router.maps import COMMONLY_REMOVED, COMMONLY_SET
from worker.router.rules.rate_limits import CLIENTS_MAX
from worker.router.rules.responses import SHORT_BYTES

SHOP, TASK = "shop.test", 200
LOGIN = f"Authorization: Basic {base64.b64encode(USER).decode()}"
HSTS = "Strict-Transport-Security: max-age=60"
GZIP = "Accept-Encoding: gzip"
BODY = "0123456789\n" * 10_000


@pytest.fixture
async def lone(tmp_path):
    """Its task answers with the status and the headers in the query."""

    async def answer(request):
        if request.path == "/close":
            request.transport.close()
        headers = [line.split(": ", 1) for line in request.query.getall("header", ())]
        status = int(request.query.get("status", 200))
        if request.path != "/stream":
            return web.Response(body=BODY.encode(), headers=headers, status=status)
        stream = web.StreamResponse(headers=headers)
        await stream.prepare(request)
        await stream.write(b"first\n")
        await made.release.wait()
        return stream

    async with lone_router(tmp_path) as made:
        runner = web.ServerRunner(web.Server(answer), shutdown_timeout=0.1)
        await runner.setup()
        await web.TCPSite(runner, f"250.0.0.{TASK}", PORT).start()
        yield made
        made.release.set()
        await runner.cleanup()


async def serve(lone, tasks=(TASK,), routes=SHOP, **options):
    lone.serve("shop", routes, tasks, **options)
    await lone.sync()
    assert not lone.router.report.fault


def path_for(*headers, path="/", status=200):
    return f"{path}?status={status}" + "".join(f"&header={quote(one)}" for one in headers)


async def head_of(path="/", *headers):
    """The status, and the values of each header. The request is sent by HTTP/1.1."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    reader, writer = await asyncio.open_connection("127.0.0.1", 443, ssl=context)
    writer.write("\r\n".join((f"GET {path} HTTP/1.1", f"Host: {SHOP}", *headers, "", "")).encode())
    status, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
    writer.transport.abort()
    found = {}
    for name, _, value in (line.partition(": ") for line in lines):
        found.setdefault(name.lower(), []).append(value)
    return int(status.split()[1]), found


async def reload(lone, settings):
    """Returns once the replaced worker hands its requests on."""
    socket_path = max(lone.directory.glob("*.sock"))
    lone.put(settings)
    await lone.sync()

    async def has_stopped():
        with socket.socket(socket.AF_UNIX) as probe:
            return probe.connect_ex(str(socket_path)) != 0

    await until("the old worker to stop listening", has_stopped)


async def test_headers_replace_those_of_the_task_and_stay_text(lone):
    text = """%[src] %ci | "a" 'b' \\1; c=d, # ${HOME} <<  é\u2028漢"""
    lines = f"X-Text: {text}\nServer:\nLink: <a>\nlink: <b>\nETag: new"
    await serve(
        lone, routes=f"{SHOP} {SHOP}/own", **{"headers": lines, f"headers.{SHOP}/own": HSTS}
    )
    pid = lone.pid()
    _, found = await head_of(path_for("Link: <x>", "LINK: <y>", "ETag: old", "X-Kept: 1"))
    assert [found.get(name) for name in ("x-text", "server", "link", "etag", "x-kept")] == [
        [text], None, ["<a>", "<b>"], ["new"], ["1"],
    ]  # fmt: skip
    assert "cache-control" not in found
    assert {"x-text", "strict-transport-security"} & (await head_of("/own"))[1].keys() == {
        "strict-transport-security"
    }

    await serve(lone, headers="none")
    assert "x-text" not in (await head_of())[1]
    assert lone.pid() == pid


async def test_common_headers_behave_like_all_others(lone):
    names = (*COMMONLY_SET, *COMMONLY_REMOVED, "x-other")
    path = path_for(*(f"{name}: {value}" for name in names for value in ("old", "older")))
    for values in (["-"], ['%[src] %41 | "a",\tb \\1 é漢'], [""], ["a", "b"]):
        for chosen in (names[::2], names[1::2]):
            lines = (f"{name.title()}: {value}" for name in chosen for value in values)
            await serve(lone, headers="\n".join(lines))
            _, found = await head_of(path)
            assert {name: found.get(name, [""]) for name in names} == {
                name: values if name in chosen else ["old", "older"] for name in names
            }


async def test_the_longest_headers_fit_beside_other_options_and_a_body_that_fills_the_buffer(lone):
    lone.put(RouterRecord(compresses=True))
    await serve(lone, sticky="true")
    route = f"{SHOP}/{'p' * (PATH_CHARACTERS_MAX - 1)}"  # the sticky cookie has its path
    options = {"allow": "127.0.0.1", "basic_auth": "users", "sticky": "true", "rate_limit": "9/1h"}
    path = path_for("Content-Type: text/html", path=route.removeprefix(SHOP))
    pids = [lone.pid()]
    for count, size in (
        (1, SHORT_BYTES - 8),
        (HEADERS_MAX, BYTES_MAX // HEADERS_MAX),
        (1, BYTES_MAX),
    ):
        wanted = {f"x-{n:02}": "v" * (size - 5) for n in range(count)}
        await serve(lone, routes=route, headers="\n".join(map(":".join, wanted.items())), **options)
        async with session(SHOP) as client, client.get(path, headers=[LOGIN.split(": ")]) as got:
            assert (got.status, await got.text()) == (200, BODY)
            assert {name: got.headers.get(name) for name in wanted} == wanted
            assert {"Set-Cookie", "Content-Encoding", "Cache-Control"} <= set(got.headers)
        pids.append(lone.pid())
    assert pids[0] == pids[1] != pids[2] == pids[3]


async def test_the_routers_own_answers_have_the_headers_and_stay_uncached(lone):
    headers = f"{HSTS}\nX-Other: 1\nCache-Control: public, max-age=9\nCDN-Cache-Control: max-age=9"
    await serve(lone, headers=headers, rate_limit="1/1h")
    assert (await head_of())[1]["cache-control"] == ["public, max-age=9"]
    for status, path, tasks, options in (
        (429, "/", [TASK], {"rate_limit": "1/1h"}),
        (401, "/", [TASK], {"basic_auth": "users"}),
        (403, "/", [TASK], {"allow": "192.0.2.1"}),
        (503, "/", [TASK], {"maintenance": "true"}),
        (502, "/close", [TASK], {}),
        (503, "/", [], {}),
    ):
        await serve(lone, tasks, headers=headers, **options)
        got, found = await head_of(path)
        assert (got, found["strict-transport-security"]) == (status, ["max-age=60"])
        assert found["x-other"] == ["1"]
        assert (found["cache-control"], found.get("cdn-cache-control")) == (["no-store"], None)
    await serve(lone, headers=HSTS, redirect="other.test", allow="127.0.0.1")
    status, found = await head_of()
    assert (status, found["cache-control"]) == (308, ["private"])
    assert found["strict-transport-security"] == ["max-age=60"]


CACHING = {
    (): ["private"],
    ("max-age=60",): ["private, max-age=60"],
    ("Public, max-age=60",): ["private, max-age=60"],
    ("max-age=60,s-maxage=9",): ["private, max-age=60,private"],
    ('private="a, b", immutable',): ["private, immutable"],
    ("max-age=60", "public"): ["private, max-age=60", "private"],
    ("no-store",): ["no-store"],
}
FOR_CDNS = ("CDN-Cache-Control", "Cloudflare-CDN-Cache-Control", "Surrogate-Control")


async def test_only_browsers_may_cache_the_responses_of_a_protected_route(lone):
    await serve(lone, allow="127.0.0.1")
    for sent, expected in CACHING.items():
        _, found = await head_of(path_for(*(f"Cache-Control: {one}" for one in sent)))
        assert found["cache-control"] == expected
    lines = ["Cache-Control: public", *(f"{name}: max-age=9" for name in FOR_CDNS)]
    for path, headers in ((path_for(*lines), "none"), ("/", "\n".join(lines))):
        await serve(lone, basic_auth="users", headers=headers)
        status, found = await head_of(path, LOGIN)
        assert (status, found["cache-control"]) == (200, ["private"])
        assert [name for name in found if name.endswith("-control")] == ["cache-control"]


async def test_a_cdn_that_is_admitted_by_its_own_address_may_cache_public_responses(lone):
    async def caching(sent="public"):
        path = path_for(f"Cache-Control: {sent}")
        status, found = await head_of(path, "X-Forwarded-For: 127.0.0.1", LOGIN)
        assert status == 200
        return found["cache-control"]

    for trusted, wanted in (
        ((), "public"),
        (("192.0.2.1",), "public"),
        (("127.0.0.1",), "private"),
    ):
        lone.put(RouterRecord(trusted_proxies=trusted))
        await serve(lone, allow="127.0.0.1")
        assert (await caching(), await caching("max-age=9")) == ([wanted], ["private, max-age=9"])
        await serve(lone, allow="127.0.0.1", basic_auth="users")
        assert await caching() == ["private"]


async def test_forward_auth_comes_after_the_limit_and_its_answers_have_the_headers(lone):
    lone.serve("auth", "auth.test", [TASK])
    for decision, status, caching in (
        (200, 200, "private"),
        (401, 401, "no-store"),
        (200, 429, "no-store"),
    ):
        headers = f"{HSTS}\nX-Other: 1\nCache-Control: public"
        auth = f"auth:{PORT}/?status={decision}"
        lone.serve("shop", SHOP, [1], headers=headers, auth=auth, rate_limit="2/1h")
        (served,) = lone.records[f"host/{SHOP}"].routes
        served = replace(
            served, salt="salt", auth=ForwardAuth(service_id="auth", route_name="auth.test")
        )
        lone.put(HostRecord(host=SHOP, routes=(served,)))
        await lone.sync()
        got, found = await head_of()
        assert (got, found["cache-control"]) == (status, [caching])
        assert (found["strict-transport-security"], found["x-other"]) == (["max-age=60"], ["1"])


async def test_each_client_has_its_own_limit_for_each_route(lone):
    async def statuses(client, count=1, name=SHOP, *more):
        headers = [f"X-Forwarded-For: {client}", *more]
        answers = await asyncio.gather(*(send(name, headers=headers) for _ in range(count)))
        return Counter(status for status, _, _ in answers)

    lone.put(RouterRecord(trusted_proxies=("127.0.0.1/32",)))
    await serve(lone, [1], f"{SHOP} other.test", rate_limit="3/1h", basic_auth="users")
    assert await statuses("192.0.2.1") == {401: 1}
    assert await statuses("192.0.2.1", 5) == {401: 2, 429: 3}
    assert await statuses("192.0.2.1", 1, SHOP, LOGIN) == {429: 1}
    assert await statuses("192.0.2.1", 1, "other.test", LOGIN) == {200: 1}
    assert await statuses("::ffff:192.0.2.1") == {429: 1}
    assert await statuses("::ffff:192.0.2.2") == {401: 1}
    for client, status in (
        *((f"2001:db8::{n}:0:0:1", 401) for n in range(3)),
        ("2001:db8::9", 429),
    ):
        assert await statuses(client) == {status: 1}
    assert await statuses("2001:db8:0:1::9") == {401: 1}
    for client in ("::c000:201", "2002:c000:201::1"):  # neither is 192.0.2.1
        assert await statuses(client) == {401: 1}
    _, found = await head_of("/", "X-Forwarded-For: 192.0.2.1")
    assert 3500 < int(found["retry-after"][0]) <= 3600
    # Only what reaches a task can fail a release.
    (counters,) = await lone.router.requests()
    assert sum(counters.responses) == 1

    # A client that never pauses still gets its share of each period.
    await serve(lone, [1], rate_limit="1/1s")
    seen = []

    async def has_recovered():
        seen.append((await send(SHOP))[0])
        return seen[-2:] == [429, 200]

    await until("the next period", has_recovered)


async def test_options_apply_once_to_a_request_that_is_queued_or_crosses_a_reload(lone):
    options = {"headers": "Link: <a>", "allow": "127.0.0.1", "rate_limit": "1/1h", "sleep": Sleep()}
    path = path_for("Content-Type: text/html", "Cache-Control: public")

    async def check(response):
        assert (response.status, await response.text()) == (200, BODY)
        names = ("link", "cache-control", "content-encoding")
        assert [response.headers.getall(one) for one in names] == [["<a>"], ["private"], ["gzip"]]

    async def is_queued():
        return bool(lone.router.queued_services())

    lone.put(RouterRecord(compresses=True))
    await serve(lone, [], **options)
    async with session(SHOP) as client:
        waiting = asyncio.ensure_future(client.get(path))
        await until("the request to be queued", is_queued)
        assert (await send(SHOP))[0] == 429
        await serve(lone, **options)
        await check(await waiting)
        await reload(lone, RouterRecord(compresses=True, trusted_proxies=("192.0.2.1/32",)))
        await check(await client.get(path))  # a reload resets the counts
    assert (await send(SHOP))[0] == 429

    await serve(lone, [], **options)
    assert (await send(SHOP))[0] == 429
    assert not await is_queued()


@pytest.mark.exhaustive
async def test_a_flood_displaces_only_the_counts_of_quiet_clients(lone):
    async def status_of(client, number, name=SHOP):
        headers = {"Host": name, "X-Forwarded-For": str(IPv4Address("11.0.0.0") + number)}
        async with client.get("/", headers=headers) as response:
            await response.read()
            return response.status

    lone.put(RouterRecord(trusted_proxies=("127.0.0.1/32",)))
    await serve(lone, routes=f"{SHOP} other.test", rate_limit="1/1h", maintenance="true")
    async with session(SHOP) as client:
        assert [await status_of(client, number) for number in (0, 1)] == [503, 503]
        for number in range(CLIENTS_MAX * 11 // 10):
            assert await status_of(client, number, "other.test") == 503
            if number % (CLIENTS_MAX * 9 // 10) == 0:
                assert await status_of(client, 0) == 429
        assert [await status_of(client, number) for number in (0, 1)] == [429, 503]


async def test_only_text_is_compressed(lone):
    async def encoding_of(*headers, asked=(GZIP,), status=200):
        return (await head_of(path_for(*headers, status=status), *asked))[1].get("content-encoding")

    html = "Content-Type: text/html; charset=utf-8"
    await serve(lone)
    assert await encoding_of(html) is None
    lone.put(RouterRecord(compresses=True))
    await lone.sync()
    _, found = await head_of(path_for(html, 'ETag: "1"'), GZIP)
    assert [found[name] for name in ("content-encoding", "etag", "vary")] == [
        ["gzip"], ['W/"1"'], ["Accept-Encoding"],
    ]  # fmt: skip
    assert await encoding_of("Content-Type: application/json") == ["gzip"]
    assert await encoding_of(html, asked=()) is None
    assert await encoding_of(html, status=206) is None
    assert await encoding_of(html, status=304) is None
    assert await encoding_of(html, "Cache-Control: no-transform") is None
    assert await encoding_of(html, "Content-Encoding: br") == ["br"]
    assert await encoding_of("Content-Type: image/png") is None
    for kind in ("text/event-stream", "text/plain", "application/x-ndjson", "application/grpc-web"):
        path = path_for(f"Content-Type: {kind}", path="/stream")
        async with session(SHOP) as client, client.get(path) as stream:
            assert "content-encoding" not in stream.headers
            assert await stream.content.readline() == b"first\n"
    lines = "application/jsonl"
    assert await encoding_of(f"Content-Type: {lines}", asked=(GZIP, f"Accept: {lines}")) is None
    assert (await head_of("/close", GZIP))[0] == 502
    for headers, expected in ((HSTS, ["gzip"]), (f"{HSTS}\nCache-Control: no-transform", None)):
        await serve(lone, headers=headers)
        assert await encoding_of(html) == expected
