"""What the real HAProxy does with wildcard routes and their certificates."""

import asyncio
from dataclasses import replace

import pytest
from aiohttp import web
from cryptography.hazmat.primitives.asymmetric import rsa

from common.metrics.requests import LatencyQuery, RequestQuery
from common.model.node import RouterReport
from common.protocol.network_records import (
    Canaries,
    CertificateRecord,
    ForwardAuth,
    RouterRecord,
    Sleep,
)
from integration.routes.test_route_auth import AuthService
from integration.routes.test_router import LOGIN, certificate_of, seen, status_of
from integration.support.lone_router import (
    PORT,
    haproxy_version,
    lone_router,
    self_signed,
    send,
    session,
    until,
)
from worker.router import maps
from worker.router.runtime_api import AWAIT_THREADS, RefusedError

ALL, ONE, ADMIN = "*.shop.test", "pr-1.shop.test", "admin.shop.test"


@pytest.fixture
async def lone(tmp_path):
    async with lone_router(tmp_path) as made:
        made.serve("admin", ADMIN, [9], basic_auth="users")
        await made.sync()
        pid = made.pid()
        made.serve("all", ALL, [1])
        await made.sync()
        assert (made.router.report, made.pid()) == (RouterReport(is_serving=True), pid)
        yield made


def change(lone, host, **fields):
    record = lone.records[f"host/{host}"]
    lone.put(replace(record, routes=tuple(replace(one, **fields) for one in record.routes)))


async def test_a_wildcard_matches_one_valid_label(lone):
    for name in (ONE, "PR-1.Shop.test.:443", "7.shop.test", f"{'a' * 63}.shop.test"):
        assert (await seen(name))["task"] == 1
    labels = (
        "",
        "a.b",
        "*",
        "a*",
        "*a",
        "a_b",
        "-a",
        "a-",
        "a" * 64,
        "ä",
        "a/b",
        "a@b",
        "a%2e",
        "a b",
    )
    for name in ("shop.test", "ashop.test", f"{ONE}.x", *(f"{one}.shop.test" for one in labels)):
        # Depending on its patch level, a newer HAProxy itself refuses characters that no URL's host can have.
        may_refuse = haproxy_version() > (2, 6) and set(name) & set("ä/@ ")
        refusals = (400, 404) if may_refuse else (404,)
        for secure in (True, False):
            assert await status_of(name, secure=secure) in refusals, name
    assert await status_of(f"{ONE}:@evil.test", secure=False) == 400
    status, headers, _ = await send("PR-1.shop.test.:80", "/a?b", secure=False)
    assert (status, headers["location"]) == (308, f"https://{ONE}/a?b")

    lone.serve("docs", "docs.shop.test/v1", [2])
    lone.put(replace(lone.records[f"host/{ALL}"], acme_thumbprint="thumb"))
    await lone.sync()
    assert [await status_of(one) for one in ("ADMIN.shop.test.:443", "docs.shop.test")] == [
        401,
        404,
    ]
    assert (await seen(ONE, "/.well-known/acme-challenge/token"))["task"] == 1


async def test_paths_and_options(lone):
    lone.serve("api", f"{ALL}/api", [2], strip_prefix="true", headers="X-Robots-Tag: none")
    lone.serve("staff", f"{ALL}/staff", [3], basic_auth="users", allow="127.0.0.1")
    lone.serve("slow", f"{ALL}/limited", [4], rate_limit="2/1h")
    lone.serve("old", "*.old.test", [5], redirect=ONE)
    lone.serve("closed", f"{ALL}/closed", [6], maintenance="later")
    lone.serve("cart", f"{ALL}/cart", [7, 8], sticky="true")
    lone.serve("new", f"{ALL}/new", [10, 11], canaries=Canaries(task_ids=("t11",), percent=0))
    await lone.sync()

    answer = await seen(ONE, "/API/x")
    assert (answer["task"], answer["path"]) == (2, "/x")
    assert (await send(ONE, "/api"))[1]["x-robots-tag"] == "none"
    paths = ("/staff", "/%73taff", "/x/../staff", "/closed", "/staffs")
    assert [await status_of(ONE, one) for one in paths] == [401, 401, 400, 503, 200]
    assert (await seen(ONE, "/staff", headers=[LOGIN]))["task"] == 3
    assert await status_of(ONE, "/staff", headers=[LOGIN], source="127.0.0.2") == 403
    assert [await status_of(f"{one}.shop.test", "/limited") for one in "abc"] == [200, 200, 429]
    assert (await send("a.old.test", "/x?y"))[1]["location"] == f"https://{ONE}/x?y"
    cookie = (await send(ONE, "/cart"))[1]["set-cookie"].partition(";")[0]
    again = [await seen(ONE, "/cart", headers=[f"Cookie: {cookie}"]) for _ in range(4)]
    assert len({one["task"] for one in again}) == 1
    asked = ((), ["swarmd-canary: always"])
    assert [(await seen(ONE, "/new", headers=one))["task"] for one in asked] == [10, 11]


async def test_a_request_wakes_the_service_and_waits_for_it(lone):
    lone.serve("all", ALL, [], sleep=Sleep(is_asleep=True))
    await lone.sync()
    waiting = asyncio.ensure_future(seen(ONE))

    async def is_woken():
        return set(lone.router.queued_services()) == {"all"}

    await until("the call to wake", is_woken)
    lone.serve("all", ALL, [2], sleep=Sleep())
    await lone.sync()
    answer = await waiting
    assert (answer["task"], dict(answer["headers"])["host"]) == (2, ONE)


async def test_the_auth_service_gets_the_requested_name(lone):
    auth = AuthService()
    runner = web.ServerRunner(web.Server(auth.answer), shutdown_timeout=0.1)
    await runner.setup()
    await web.TCPSite(runner, "250.0.0.200", PORT).start()
    lone.serve("auth", "*.auth.test", [200])
    lone.serve("all", ALL, [1], auth=f"auth:{PORT}")
    change(lone, ALL, auth=ForwardAuth(service_id="auth", route_name="*.auth.test"))
    await lone.sync()
    statuses = [await status_of("PR-1.shop.test.", headers=one) for one in ((), ["case: ann"])]
    await runner.cleanup()
    assert statuses == [302, 200]
    assert {(one.host, one.headers["X-Forwarded-Host"]) for one in auth.questions} == {(ONE, ONE)}


async def test_a_name_whose_record_is_invalid_does_not_reach_the_wildcard(lone):
    change(lone, ADMIN, salt="no salt")
    await lone.sync()
    assert await status_of(ADMIN) == 404
    lone.put(RouterRecord(compresses=True))  # a new worker
    await lone.sync()
    assert [await status_of(one) for one in (ADMIN, ONE)] == [404, 200]


async def test_no_command_follows_a_wait_after_a_refused_one(lone):
    commands = ["add map missing.map a b", AWAIT_THREADS, f"del map {maps.HOSTS} {ADMIN}"]
    with pytest.raises(RefusedError):
        await lone.router._workers.api.run(commands)
    assert await status_of(ADMIN) == 401


async def test_a_protected_name_is_never_open_while_it_comes_and_goes_with_the_wildcard(lone):
    both, statuses, is_done = lone.records, set(), asyncio.Event()
    neither = {key: one for key, one in both.items() if not key.startswith("host/")}

    async def ask():
        async with session(ADMIN) as client:
            while not is_done.is_set():
                async with client.get("/") as answer:
                    statuses.add(answer.status)

    async with asyncio.TaskGroup() as group:
        group.create_task(ask())
        for lone.records in (neither, both) * 15:
            await lone.sync()
        is_done.set()
    assert statuses == {401, 404}


async def test_a_name_gets_its_own_certificate_before_the_wildcard(lone):
    """HAProxy by itself prefers a wildcard's ECDSA key to a name's RSA key."""

    async def served(*names):
        found = [await certificate_of(name) for name in names]
        own = [one for one in lone.records.values() if isinstance(one, CertificateRecord)]
        return [next((one.host for one in own if one.pem.startswith(pem)), "") for pem in found]

    async def put(host, key=None):
        lone.put(CertificateRecord(host=host, pem=self_signed(host, key)))
        await lone.sync()

    async def remove(host):
        lone.records = {
            key: one for key, one in lone.records.items() if key != f"certificate/{host}"
        }
        await lone.sync()

    pid, key = lone.pid(), rsa.generate_private_key(65537, 2048)
    assert await served(ONE, ADMIN, "shop.test", f"a.{ONE}") == [ALL, ADMIN, "", ""]
    for host in (ADMIN, ONE):
        await put(host, key)
    assert await served(ONE, ADMIN, "x.shop.test") == [ONE, ADMIN, ALL]
    await remove(ONE)
    await put(ALL)
    assert await served(ONE, ADMIN) == [ALL, ADMIN]
    await remove(ALL)
    assert await served(ONE, ADMIN) == ["", ADMIN]
    await put(ALL)
    assert (await served(ONE, ADMIN), lone.pid()) == ([ALL, ADMIN], pid)

    lone.put(RouterRecord(compresses=True))  # a new worker
    await lone.sync()
    pid = lone.pid()
    assert await served(ONE, ADMIN) == [ALL, ADMIN]
    await remove(ADMIN)
    assert (await served(ADMIN), lone.pid()) == ([ALL], pid)
    assert lone.router.report == RouterReport(is_serving=True)


async def test_the_log_has_each_name_and_the_figures_only_the_wildcard(lone):
    lone.put(RouterRecord(has_access_log=True))
    await lone.sync()
    names, log = [f"pr-{number}.shop.test" for number in range(5)], lone.router.log
    for name in (*names, ALL):
        await send(name, "/fail")

    async def hosts(**query):
        return [one.host for one in (await log.requests(RequestQuery(**query))).requests]

    async def is_logged():
        return await hosts() == [*names, ALL]

    await until("the lines", is_logged)
    assert await hosts(host=ALL) == await hosts(services=("all",)) == names
    assert await hosts(host=ONE) == [ONE]
    (path,) = (await log.latencies(LatencyQuery(services=("all",), seconds=60))).slowest
    assert (path.host, path.count) == (ALL, 5)
