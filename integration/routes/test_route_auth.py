"""Forward auth and hashed passwords in the real HAProxy."""

import asyncio
import base64
import json
import ssl
import time
from dataclasses import replace
from types import SimpleNamespace

import pytest
from aiohttp import web
from google.protobuf.wrappers_pb2 import StringValue
from grpclib import GRPCError
from grpclib.client import Channel, UnaryUnaryMethod
from grpclib.const import Cardinality, Handler
from grpclib.server import Server

from common.protocol.network_records import ForwardAuth, HostRecord, RouterRecord, Sleep
from integration.support.exhaustive import IS_EXHAUSTIVE
from integration.support.lone_router import PORT, USER, lone_router, send, session, until
from worker.router import config, password_checks
from worker.router.rules import auth_script
from worker.router.rules.auth import HEADER_FIELDS_MAX
from worker.router.rules.queue import RESUME_SOCKET

SHOP, AUTH = "shop.test", "auth.test"
BCRYPT = b"bea:$2y$05$abcdefghijklmnopqrstuuKcS.CYWVYVaLiiCKrrc0A5s3mGesJ9O"
FORGED = (
    "Remote-User: root",
    "remote_groups: root",
    "Remote.Email: root",
    "X-Auth-Request-User: root",
    "X_Auth-Request_Email: root",
    "X-authentik-groups: root",
    "X-Forwarded-User: root",
    "X-WEBAUTH-USER: root",
    "X_Remote_User: root",
)
RAW = {
    "junk": b"hello\r\n\r\n",
    "nothing": b"",
    "upgrade": b"HTTP/1.1 101 OK\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n",
    "hints": b"HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 403 No\r\nContent-Length: 2\r\n\r\nno",
    "chunks": b"HTTP/1.1 403 No\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nn\r\n1\r\no\r\n0\r\n\r\n",
    "until-close": b"HTTP/1.0 403 No\r\n\r\nno",
    "cut": b"HTTP/1.1 403 No\r\nContent-Length: 9\r\n\r\nno",
}


class AuthService:
    """Task 200. The header "case" chooses its answer."""

    def __init__(self):
        self.questions = []

    async def answer(self, request):
        self.questions.append(request)
        case = request.headers.get("case", "")
        if case in RAW:
            request.transport.write(RAW[case])
            request.transport.close()
        elif case == "slow":
            await asyncio.Event().wait()
        elif case.startswith("large "):
            name = case.removeprefix("large ")
            return web.Response(headers=[(name, f"{part}={'x' * 4000}") for part in "abcde"])
        elif case.isdigit():
            return web.Response(
                status=401, text="x" * int(case), headers={"WWW-Authenticate": "Key"}
            )
        cookies = [("Set-Cookie", "a=1; Expires=Wed, 1 Jan 2040"), ("Set-Cookie", "b=2")]
        if case != "ann":
            return web.Response(
                status=302, headers=[("Location", "https://auth.test/in"), *cookies]
            )
        identity = [
            ("Remote-User", "ann"),
            ("X-Auth-Request-Groups", "a"),
            ("X-Auth-Request-Groups", "b"),
        ]
        return web.Response(status=202, text="yes", headers=[*identity, *cookies, ("Other", "1")])


def change(lone, **fields):
    record = lone.records[f"host/{SHOP}"]
    lone.put(HostRecord(host=SHOP, routes=tuple(replace(one, **fields) for one in record.routes)))


def guard(lone, tasks=(1,), **options):
    options |= {"auth": f"auth:{PORT}/check?a=%41", f"auth.{SHOP}/open": "none"}
    lone.serve("shop", f"{SHOP} {SHOP}/open {SHOP}/app", tasks, **options)
    users = lone.records[f"host/{SHOP}"].routes[0].users
    auth = ForwardAuth(service_id="auth", route_name=AUTH, users=users)
    change(lone, salt="salt", users=(), auth=auth)


@pytest.fixture
async def lone(tmp_path):
    async with lone_router(tmp_path) as made:
        made.auth = AuthService()
        runner = web.ServerRunner(web.Server(made.auth.answer), shutdown_timeout=0.1)
        await runner.setup()
        await web.TCPSite(runner, "250.0.0.200", PORT).start()
        # Its own route is behind it too, which must not keep routers from asking.
        made.serve("auth", AUTH, [200], sticky="true", auth=f"auth:{PORT}")
        guard(made, strip_prefix="true")
        await made.sync()
        assert made.router.report.is_serving, made.router.report
        yield made
        await runner.cleanup()


def login(text):
    return f"Authorization: Basic {base64.b64encode(text).decode()}"


async def status_of(*headers, **more):
    return (await send(SHOP, headers=headers, **more))[0]


def identity_in(body):
    ordinary = ("host", "connection", "case", "x-real-ip", "x-forwarded-for", "x-forwarded-proto")
    ordinary += ("x-forwarded-host", "x-forwarded-prefix", "x-forwarded-port")
    return sorted(
        f"{name}={text}" for name, text in json.loads(body)["headers"] if name not in ordinary
    )


async def test_the_auth_service_decides(lone):
    # Older releases of HAProxy cannot run a shared script and one of a thread for the same request.
    assert "lua-load-per-thread" not in (lone.directory / "haproxy.cfg").read_text()
    status, _, body = await send(
        SHOP, "/app/a?b=c", method="DELETE", headers=("case: ann", *FORGED)
    )
    identity = ["remote-user=ann", "x-auth-request-groups=a", "x-auth-request-groups=b"]
    assert (status, identity_in(body)) == (200, identity)
    (asked,) = lone.auth.questions
    assert (asked.method, asked.raw_path, asked.body_exists) == ("GET", "/check?a=%41", False)
    wanted = {
        "Method": "DELETE",
        "Proto": "https",
        "Host": SHOP,
        "Uri": "/app/a?b=c",
        "For": "127.0.0.1",
    }
    assert {key: asked.headers.getall(f"X-Forwarded-{key}") for key in wanted} == {
        key: [text] for key, text in wanted.items()
    }

    misleading = ("X-Original-URL: root", "x_forwarded_uri: root", "x-swarmd-held: shop/shop.test")
    status, headers, _ = await send(SHOP, headers=(*misleading, *FORGED))
    assert (status, headers["location"], headers["set-cookie"]) == (
        302,
        "https://auth.test/in",
        "b=2",
    )
    assert (headers["cache-control"], "root" in lone.auth.questions[1].headers.values()) == (
        "no-store",
        False,
    )

    status, headers, body = await send(SHOP, "/open", headers=FORGED)
    assert "cache-control" not in headers
    assert (status, identity_in(body), len(lone.auth.questions)) == (200, [], 2)

    async with session(SHOP) as client:
        client.headers["case"] = "ann"
        async with client.post("/", data=b"x" * 300_000, expect100=True) as response:
            assert (await response.json())["size"] == 300_000
            assert response.headers.getall("Set-Cookie") == ["a=1; Expires=Wed, 1 Jan 2040", "b=2"]
        async with client.ws_connect("/socket") as socket:
            await socket.send_str("hello")
            assert await socket.receive_str() == "hello"

    curl = (
        "curl",
        "-sk",
        "--http2",
        "--noproxy",
        "*",
        "-H",
        f"Host: {SHOP}",
        "-H",
        "case: ann",
        "-d",
        "abc",
    )
    process = await asyncio.create_subprocess_exec(
        *curl, "-w", "%{http_version}", "https://127.0.0.1/", stdout=asyncio.subprocess.PIPE
    )
    assert (await process.communicate())[0].endswith(b'"size": 3}2')


async def test_the_task_gets_the_request_that_was_admitted(lone):
    # Without paths, so that their rules do not apply.
    lone.serve("shop", SHOP, [1], auth=f"auth:{PORT}")
    change(lone, auth=ForwardAuth(service_id="auth", route_name=AUTH))
    await lone.sync()
    overrides = ("X-Original-URL: /admin", "X_Rewrite_URL: /admin", "Connection: remote-user")
    _, _, body = await send(SHOP, headers=("case: ann", *overrides))
    got = dict(json.loads(body)["headers"])
    assert (got["remote-user"], "remote-user" in got.get("connection", "")) == ("ann", False)
    assert "/admin" not in (*got.values(), *lone.auth.questions[0].headers.values())
    for target in ("https:/admin", f"https://{SHOP}?/admin"):
        assert await status_of("case: ann", path=target) == 400
    many = (f"h{number}: 1" for number in range(HEADER_FIELDS_MAX))
    assert (await status_of("case: ann", *many), len(lone.auth.questions)) == (431, 1)


async def test_only_the_auth_service_sets_the_listed_identity_headers(lone):
    guard(lone, identity_headers="Other, X_Tenant")
    await lone.sync()
    forged = (
        "case: ann",
        "OTHER: root",
        "other: root",
        "X-Tenant: root",
        "x.tenant: root",
        "Others: 2",
    )
    for path, wanted in (("/", ["other=1", "others=2"]), ("/open", ["others=2"])):
        _, _, body = await send(SHOP, path, headers=forged)
        assert [line for line in identity_in(body) if "other" in line or "root" in line] == wanted
    assert "root" not in lone.auth.questions[0].headers.values()
    many = (f"h{number}: 1" for number in range(HEADER_FIELDS_MAX))
    assert await status_of(*many, path="/open") == 431


async def test_large_identity_headers_and_cookies_fit_beside_a_body(lone, monkeypatch):
    async def answer(request):
        size = len(await request.read())
        groups = len(request.headers.getall("Remote-Groups", ()))
        return web.Response(
            body=b"x" * 200_000, headers={"Got": f"{size} {groups}", "Own": "x" * 4000}
        )

    async def upload(name):
        async with (
            session(SHOP) as client,
            client.post("/", data=b"x" * 200_000, headers={"case": f"large {name}"}) as response,
        ):
            await response.read()
            cookies = response.headers.getall("Set-Cookie", ())
            return response.status, response.headers.get("Got"), len(cookies)

    runner = web.ServerRunner(web.Server(answer), shutdown_timeout=0.1)
    await runner.setup()
    try:
        await web.TCPSite(runner, "250.0.0.201", PORT).start()
        guard(lone, tasks=[201])
        await lone.sync()
        assert await upload("Remote-Groups") == (200, "200000 5", 0)
        assert await upload("Set-Cookie") == (200, "200000 0", 5)
        monkeypatch.setattr(config, "AUTH_BYTES", 0)
        lone.put(RouterRecord(has_access_log=True))  # a reload
        await lone.sync()
        assert await upload("Set-Cookie") == (502, None, 0)
    finally:
        await runner.cleanup()


async def test_a_grpc_call_passes(lone):
    async def echo(stream):
        await stream.recv_message()
        await stream.send_message(StringValue(value=stream.metadata["remote-user"]))

    handlers = {"/a.B/C": Handler(echo, Cardinality.UNARY_UNARY, StringValue, StringValue)}
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_alpn_protocols(["h2"])
    guard(lone, tasks=[201])
    await lone.sync()
    async with (
        Server([SimpleNamespace(__mapping__=lambda: handlers)]) as server,
        Channel("127.0.0.1", 443, ssl=context) as channel,
    ):
        await server.start("250.0.0.201", PORT)
        channel._authority = SHOP
        method = UnaryUnaryMethod(channel, "/a.B/C", StringValue, StringValue)
        assert (await method(StringValue(), metadata={"case": "ann"}, timeout=60)).value == "ann"
        with pytest.raises(GRPCError, match="UNAUTHENTICATED"):
            await method(StringValue(), metadata={"case": "1"}, timeout=60)
        await lone.end()  # the server waits for its connections


async def test_any_other_answer_refuses(lone):
    for case, wanted in {
        "15500": (401, "x" * 15_500),
        "100000": (401, ""),
        "hints": (403, "no"),
        "chunks": (403, "no"),
        "until-close": (403, "no"),
    }.items():
        status, _, body = await send(SHOP, headers=[f"case: {case}"])
        assert (status, body) == wanted, case
    assert (await send(SHOP, headers=["case: 1"]))[1]["www-authenticate"] == "Key"
    # HAProxy 2.6 withholds a 101 that was not asked for, so that case waits for the timeout.
    for case in ("junk", "nothing", "cut", *["upgrade"] * IS_EXHAUSTIVE):
        assert await status_of(f"case: {case}") in (403, 502, 503), case

    guard(lone, basic_auth="users")
    await lone.sync()
    both = [
        await status_of("case: ann"),
        await status_of(login(USER)),
        await status_of("case: ann", login(USER)),
    ]
    assert both == [401, 302, 200]

    guard(lone)
    for tasks in ([], [201]):
        lone.serve("auth", AUTH, tasks)
        await lone.sync()
        assert await status_of("case: ann") == 503
    lone.serve("auth", AUTH, [], sleep=Sleep(is_asleep=True))
    await lone.sync()
    waiting = asyncio.ensure_future(status_of("case: ann"))

    async def is_woken():
        return "auth" in lone.router.queued_services()

    await until("the request to wait", is_woken)
    guard(lone, tasks=range(2, 9))  # they need another backend
    await lone.sync()
    lone.serve("auth", AUTH, [200], sleep=Sleep(is_asleep=False))
    await lone.sync()
    assert await waiting == 200

    lone.serve("auth", AUTH, [], expects_task=True)
    await lone.sync()
    options = {"sticky": "true", "strip_prefix": "true"}
    guard(lone, **options)
    await lone.sync()
    lone.auth.questions.clear()
    waiting = asyncio.ensure_future(send(SHOP, "/app/app/x", headers=["case: ann"]))
    await lone.until_queued()
    lone.put(RouterRecord(trusted_proxies=("192.0.2.1/32",)))  # a reload
    guard(lone, tasks=[9], **options)
    lone.serve("auth", AUTH, [200])
    await lone.sync()
    got = json.loads((await waiting)[2])
    assert (got["task"], got["path"], len(lone.auth.questions)) == (9, "/app/x", 1)
    assert ["remote-user", "ann"] in got["headers"]

    change(lone, auth=ForwardAuth())
    await lone.sync()
    assert await status_of("case: ann") == 503
    guard(lone)
    await lone.sync()
    await lone.stop()
    assert await status_of("case: ann") == 200
    (lone.directory / "root" / RESUME_SOCKET).unlink()
    assert await status_of("case: ann") == 503


@pytest.mark.exhaustive
async def test_a_slow_auth_service_refuses_and_keeps_no_connection(lone):
    start = time.monotonic()
    assert await status_of("case: slow") == 503
    assert time.monotonic() - start == pytest.approx(auth_script.ANSWER_SECONDS, abs=2)

    async def is_closed():
        return lone.auth.questions[0].transport is None

    await until("the question to end", is_closed)


async def test_a_hash_is_computed_once(lone, monkeypatch):
    computed, matches = [], password_checks.matches
    monkeypatch.setattr(password_checks, "matches", lambda *it: computed.append(it) or matches(*it))
    lone.serve("shop", SHOP, [1], basic_auth="users")
    change(lone, hashes=(BCRYPT,))
    await lone.sync()
    bea = login(b"bea:sesame")
    assert [await status_of(), await status_of(login(USER)), computed] == [401, 200, []]
    assert await asyncio.gather(*(status_of(bea) for _ in range(12))) == [200] * 12
    assert len(computed) == 1
    for wrong in (b"bea:x", b"nobody:sesame", b"bea:" + b"x" * 900):
        assert await status_of(login(wrong)) == 401
    assert len(computed) == 3

    guesses = (status_of(login(b"bea:%d" % one), source="127.0.0.2") for one in range(60))
    *refused, known = await asyncio.gather(*guesses, status_of(bea, source="127.0.0.2"))
    assert (set(refused), known) == ({401, 429}, 200)

    await lone.stop()
    lone.start()
    await lone.sync()
    await lone.stop()  # so only the new worker's map can know the login
    assert [await status_of(bea), await status_of(login(b"bea:new"))] == [200, 503]

    lone.start()
    await lone.sync()
    change(lone, salt="other", hashes=(b"bea:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=",))
    await lone.sync()
    assert [await status_of(bea), await status_of(login(b"bea:password"))] == [401, 200]
    assert [one.name for one in (lone.directory / "logins").iterdir()] == ["other"]
