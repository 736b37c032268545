"""A route is protected in every spelling, and a path is refused only if servers disagree on its route.

``SWARMD_SEEDS=0:2000`` runs more seeds; each is a set of routes with its requests.
"""

import asyncio
import base64
import contextlib
import random
import re

import pytest
from yarl import URL

from integration.support.build_contexts import seeds
from integration.support.lone_router import PORT, USER, haproxy_version, lone_router, send, session
from integration.support.path_readings import readings
from integration.support.raw_http import ENDED, Http1, Http2, Message, connect, serving
from worker.router.rules.paths import CLIENT_WORK_MAX, READINGS_BYTES_MAX, READINGS_MAX

HOST, REQUESTS_PER_SEED = "shop.test", 60
PATHS = ("", "/admin", "/admin/public", "/app", "/app/admin", "/public")
NAMES = ("admin", "admin", "app", "public", "x", "x", "ADMIN", "administrator", "")
ODD_NAMES = (
    ".", "..", "..", "%2e%2E", ".%2e", "%252e%252e", "...", "%61dmin", "%2561dmin", "%70ublic", "ad%09min", "100%",
    "%zz", "%C3%BC", "a%20b", "a|b", "x@y:1",
)  # fmt: skip
ODD_SEPARATORS = ("//", "///", "\\", "/\\", "%2f", "%2F", "%5c", "%252f")
ENDINGS = (";", ";v=1", ";next=%2Fx", "%3bv", "%00", "%3f", "%23", "%20", "%0a", "#", "\t")


class Site:
    """Task ``n`` is ``200 + n``. It notes each request."""

    def __init__(self, lone) -> None:
        self.lone, self.seen, self._clients = lone, [], {}

    async def answer(self, peer: Http1) -> None:
        task = int(peer.writer.get_extra_info("sockname")[0].rpartition(".")[2]) - 200
        while True:
            request = await peer.head()
            self.seen.append((task, request))
            await peer.send_head(Message(status=204))

    async def serve(self, open_=(), protected=(), stripped=()) -> None:
        """Each path gets a service of its own."""
        for number, path in enumerate(PATHS):
            options = {"basic_auth": "users"} if path in protected else {}
            options |= {"strip_prefix": "true"} if path in stripped else {}
            if path in (*open_, *protected):
                self.lone.serve(f"s{number}", HOST + path, [200 + number], **options)
            else:
                self.lone.serve(f"s{number}", f"unused{number}.test")
        await self.lone.sync()

    async def ask(self, target, kind=Http1, *, method="GET", host=HOST, headers=()):
        """The status, or 0 without a response; and the target that a task got."""
        fields = [(name.encode(), value.encode()) for name, value in (("Host", host), *headers)]
        request = Message(method=method.encode(), target=target.encode("latin-1"), headers=fields)
        client = self._clients.pop(kind, None) or await connect(kind)
        self.seen.clear()
        try:
            await client.send_head(request, is_last=True)
            response = await client.head()
            if response.has_body(request.method):
                _ = [piece async for piece in client.pieces(response)]
        except ENDED:
            response = Message()
        if response.status and response.get(b"connection") != b"close":
            self._clients[kind] = client
        else:
            client.close()
        return response.status, self.seen[0][1].target.decode("latin-1") if self.seen else None

    def close(self) -> None:
        for client in self._clients.values():
            client.close()


@pytest.fixture
async def site(tmp_path):
    async with lone_router(tmp_path) as lone:
        made, addresses = Site(lone), [f"250.0.0.{200 + one}" for one in range(len(PATHS))]
        async with serving(made.answer, addresses, PORT):
            with contextlib.closing(made):
                yield made


def random_path(rng: random.Random) -> str:
    odds, path = rng.choice((0.1, 0.2, 0.35)), ""
    for _ in range(rng.randint(1, 4)):
        path += rng.choice(ODD_SEPARATORS) if rng.random() < odds else "/"
        path += rng.choice(ODD_NAMES if rng.random() < odds else NAMES)
        path += rng.choice(ENDINGS) if rng.random() < odds / 2 else ""
    return path if path.startswith("/") else f"/{path}"


def route_of(path: str, routes) -> str | None:
    matching = [one for one in routes if f"{path.lower()}/".startswith(f"{one}/")]
    return max(matching, key=len, default=None)


def routes_of_readings(path: str, routes, stripped, layers: int) -> set[str | None]:
    found = {route_of(one, routes) for one in readings(path, layers)}
    if (prefix := route_of(path, routes)) in stripped:
        rest = path[len(prefix) :] or "/"
        found |= {route_of(prefix + one, routes) for one in readings(rest, layers)}
    return found


async def check_seed(site: Site, seed: int) -> set[int]:
    rng = random.Random(seed)
    routes = rng.sample(PATHS, rng.randint(2, 5))
    protected = rng.sample(routes, rng.randint(1, len(routes) // 2))
    stripped = [one for one in routes if one and rng.random() < 0.3]
    await site.serve(routes, protected, stripped)
    statuses = set()
    for _ in range(REQUESTS_PER_SEED):
        path, query = random_path(rng), rng.choice(("", "", "?next=/../admin;%"))
        status, got = await site.ask(path + query, rng.choice((Http1, Http2)))
        case = f"seed {seed}: {path!r} gets {status}, {got!r}; {routes=} {protected=} {stripped=}"
        statuses.add(status)
        if got is not None:
            route = PATHS[site.seen[0][0]]
            base, own = route if route in stripped else "", got.removesuffix(query)
            reached = {route, *(route_of(base + one, routes) for one in readings(own, 3))}
            assert not reached & set(protected), case
        if re.search("[#\t]", path):  # HAProxy itself may take these for malformed
            continue
        first, *others = routes_of_readings(path, routes, stripped, 6)
        is_beyond_limit = status == 400 and len(set(readings(path, 6))) > READINGS_MAX // 2
        if others or is_beyond_limit:
            continue
        if first is None or first in protected:
            assert (status, got) == (404 if first is None else 401, None), case
        else:
            wanted = (path[len(first) :] or "/") if first in stripped else path
            assert (status, got) == (204, wanted + query), case
            assert PATHS[site.seen[0][0]] == first, case
    return statuses


async def test_random_paths_are_served_unless_servers_disagree(site):
    statuses = set()
    for seed in seeds("0:8"):
        statuses |= await check_seed(site, seed)
    assert statuses >= {204, 400, 401}


async def test_spellings(site):
    await site.serve(("", "/app"), protected=("/admin", "/app/admin"), stripped=("/app",))
    unchanged = (
        "/login;next=%2Fcart", "/100%", "/a/../b", "/x%00", "//x/y", "/a%252fb", "/a\\b", "/admin.css",
        "/" + "a%2Fb" * 1500,
    )  # fmt: skip
    ambiguous = (
        "/x/../admin", "/admin/../x", "/x/%2e%2e/admin", "/x/..;/admin", "/%2561dmin", "/admin%00", "/admin%3f",
        "/admin%20", "/%2fx/admin", "/app/../admin", "/app/x/../admin", "/app/../../x",
    )  # fmt: skip
    wanted = {path: (204, path) for path in unchanged} | dict.fromkeys(ambiguous, (400, None))
    wanted |= dict.fromkeys(("//admin", "/%61dmin", "/admin;v=1", "/app//admin"), (401, None))
    wanted |= dict.fromkeys(("//x/admin", "/\\x/admin", "/app//x/admin"), (204, "/x/admin"))
    wanted |= {"/app/a|b": (204, "/a|b"), "/app//x/y": (204, "//x/y"), "/%61pp/x": (400, None)}
    wanted |= {"/app;v=1": (404, None)}
    for kind in (Http1, Http2):
        assert {path: await site.ask(path, kind) for path in wanted} == wanted
        is_rewritten = kind is Http2 and haproxy_version() == (3, 0)
        assert await site.ask("*", kind, method="OPTIONS") == (204, "/" if is_rewritten else "*")

    # A server that takes these literally serves them as a part of the protected route.
    await site.serve(("/public",), protected=("",))
    for path in ("/%70ublic", "/public;v=1", "/public%2fx", "/public/../x"):
        assert await site.ask(path) == (400, None), path
    assert await site.ask("//public/x") == (204, "/public/x")

    # The work for one path is bounded.
    await site.serve(("", "/app"))
    path = "/x/y/z/%25252f;a%5c%3f%23%00//%09" + "a" * (READINGS_BYTES_MAX // 8)
    assert await site.ask(path) == (400, None)


async def test_costly_paths_are_limited_for_each_client(site):
    await site.serve(("", "/app"))
    costly = "/x/y/z/%25252f;a%5c%3f%23%00//%09" + "a" * 1000
    enough = 4 * CLIENT_WORK_MAX // READINGS_BYTES_MAX
    async with session(HOST) as client:
        asked = (client.get(URL(costly, encoded=True)) for _ in range(enough))
        answers = await asyncio.gather(*asked)
    assert {(one.status, one.headers.get("Retry-After")) for one in answers} == {
        (400, None),
        (429, "1"),
    }
    for path in ("/@scope%2fname", "/login;next=%2Fcart", "/a/../b"):
        assert await site.ask(path) == (204, path)
    assert (await send(HOST, costly, source="127.0.0.2"))[0] == 400


async def test_a_stripped_prefix_does_not_lead_around_a_protected_path_of_the_service(site):
    options = {f"strip_prefix.{HOST}/app": "true", f"basic_auth.{HOST}/admin": "users"}
    site.lone.serve("s0", f"{HOST}/app {HOST}/admin", [200], **options)
    await site.lone.sync()
    login = [("Authorization", f"Basic {base64.b64encode(USER).decode()}")]
    assert await site.ask("/app/administrator") == (204, "/administrator")
    assert await site.ask("/app/admin/x") == (401, None)
    assert await site.ask("/app/admin/x", headers=login) == (204, "/admin/x")
    assert await site.ask("/app/x/../admin") == (400, None)
    assert await site.ask("/app//x/admin") == (204, "/x/admin")

    # Another service's /admin is another resource.
    site.lone.serve("s0", f"{HOST}/app", [200], strip_prefix="true")
    site.lone.serve("s1", f"{HOST}/admin", [201], basic_auth="users")
    await site.lone.sync()
    assert await site.ask("/app/admin") == (204, "/admin")


async def test_nothing_else_in_a_request_names_a_path(site):
    await site.serve(("",), protected=("/admin",))
    for target in (f"https://{HOST}/x", f"https://{HOST}"):
        assert (await site.ask(target))[0] == 204, target
    for target in (
        f"https://{HOST}/admin", f"http://{HOST}:80/admin", f"https://x\\admin\\@{HOST}/", "https://unused2.test/admin",
        f"https://{HOST}\\admin", "https:/admin", "https:///admin", "admin", "x/../admin", "*/../admin", "\\admin",
        "/admin#", "/ad\tmin", "/admin x", f"https://{HOST}?/admin",
    ):  # fmt: skip
        for kind in (Http1, Http2):
            assert (await site.ask(target, kind))[1] is None, (target, kind)

    site.lone.serve("s1", "other.test", [201])
    await site.lone.sync()
    # A server that answers any method with 200 would get the rest of the connection unchecked.
    for host in ("other.test", "other.test:443"):
        assert await site.ask("other.test:443", method="CONNECT", host=host) == (405, None)
    for kind in (Http1, Http2):
        await site.ask("/admin", kind, host="other.test", headers=[("Host", HOST)])
        hosts = [value for _, one in site.seen for name, value in one.headers if name == b"host"]
        assert hosts in ([], [b"other.test"])

    await site.serve(("",), protected=("/admin",))
    overrides = [(name, "/admin") for name in ("X-Original-URL", "X-Rewrite-Url", "x_original.url")]
    # After this upgrade, the client could ask the task for any path.
    h2c = [("Connection", "Upgrade, HTTP2-Settings"), ("HTTP2-Settings", "AAMAAABk")]
    for protocols in ("h2c", "other, H2C"):
        await site.ask("/", headers=[*overrides, *h2c, ("Upgrade", protocols)])
        values = b" ".join(value for _, value in site.seen[0][1].headers).lower()
        assert b"/admin" not in values
        assert b"h2c" not in values
    await site.serve(("", "/admin"))
    await site.ask("/", headers=overrides)
    assert [value for _, value in site.seen[0][1].headers].count(b"/admin") == len(overrides)
