"""Which client and scheme the real HAProxy finds: directly, behind trusted proxies, and by the PROXY protocol."""

import asyncio
import contextlib
import json
import ssl
from dataclasses import replace
from ipaddress import ip_address, ip_network

import pytest

from common.protocol.network_records import NodeRecord, RouterRecord
from integration.support.lone_router import lone_router, send, until
from worker.router.access_log import FILE_NAME
from worker.router.workers import find_program

SHOP, OFFICE, HEALTH = "shop.test", "office.test", "/.well-known/swarmd/health"
PROXIES, PROXY, UNKNOWN = "127.0.1.0/24", "127.0.1.1", "0.0.0.0"
BALANCERS, BALANCER = "127.0.2.0/24", "127.0.2.1"
FORGED = (
    "X-Forwarded-For: 6.6.6.6, 192.0.2.7, 127.0.1.9", "X-Forwarded-Proto: https", "X-Forwarded-Host: evil",
    "X_Forwarded_For: 6.6.6.6", "Forwarded: for=6.6.6.6", "X-Real-IP: 6.6.6.6", "X-Forwarded-Prefix: /x",
    "X_Real_IP: 6.6.6.6", "X-Real-IP: 6.6.6.7",
)  # fmt: skip
CLIENTS = {
    "192.0.2.7": "192.0.2.7",
    "192.0.2.7:8080": "192.0.2.7",
    "2001:DB8::7": "2001:db8::7",
    "[2001:db8::7]": "2001:db8::7",
    "[2001:db8::7]:8080": "2001:db8::7",
    "::ffff:192.0.2.7": "192.0.2.7",
    "[::ffff:c000:207]:1": "192.0.2.7",
    "6.6.6.6,192.0.2.7 , [::ffff:127.0.1.2]:1, 127.0.1.3:1": "192.0.2.7",
    "6.6.6.6\n192.0.2.7, 127.0.1.2\n127.0.1.3": "192.0.2.7",
    "junk, 192.0.2.7": "192.0.2.7",
    '6.6.6.6, ", 192.0.2.7, 127.0.1.2': "192.0.2.7",
    '6.6.6.6, "a\\", 192.0.2.7\n127.0.1.2': "192.0.2.7",
    "127.0.1.2": "127.0.1.2",
    "127.0.1.4, 127.0.1.3, 127.0.1.2": "127.0.1.4",
    "6.6.6.6, 2002:7f00:102::1": "2002:7f00:102::1",
    "192.0.2.7, 127.0.1.4, 127.0.1.3, 127.0.1.2": UNKNOWN,
    "192.0.2.7, x, 127.0.1.2": UNKNOWN,
    "": UNKNOWN,
} | {
    f"192.0.2.8, {entry}": UNKNOWN
    for entry in (
        "unknown", "_hidden", "192.0.2.7junk", "192.0.2.7 x", "192.0.2.7:", "192.0.2.7:80x", "192.0.2.7.1", "192.0.2",
        "192.0.2.256", "0192.0.2.7", "3221225991", "192.0.2.7:1:2", "[192.0.2.7]", "[2001:db8::7", "[2001:db8::7]x",
        "2001:db8::7::", "fe80::1%eth0", '"192.0.2.7"', UNKNOWN, "\n",
    )
}  # fmt: skip
"""By the lines of X-Forwarded-For."""
BALANCER_CONFIG = f"""
defaults
  mode tcp
  timeout connect 5s
  timeout client 1m
  timeout server 1m
  source {BALANCER}
listen v1
  bind 127.0.0.1:8001
  server router 127.0.0.1:443 send-proxy
listen v2
  bind :::8002 v4v6
  option httpchk GET {HEALTH}
  server router 127.0.0.1:443 send-proxy-v2 check check-ssl verify none check-send-proxy
listen plain
  bind 127.0.0.1:8003
  server router 127.0.0.1:80 send-proxy-v2
listen stats
  bind 127.0.0.1:8004
  mode http
  stats uri /
"""
"""Its own ports, which are in the headers, say nothing of the scheme."""


@pytest.fixture
async def lone(tmp_path):
    async with lone_router(tmp_path) as made:
        made.serve("shop", SHOP, [1])
        made.serve("office", OFFICE, [2], allow="0.0.0.0/0, ::/0")
        yield made


def headers_in(body):
    return [one for one in json.loads(body)["headers"] if one[0] not in ("host", "connection")]


def client_in(body):
    found = dict(headers_in(body))
    assert found["x-real-ip"] == found["x-forwarded-for"]
    return found["x-real-ip"]


async def client_of(source, *headers):
    return client_in((await send(SHOP, source=source, headers=headers))[2])


async def test_only_a_trusted_proxy_can_name_the_client(lone):
    def told(client):
        names = ("x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-real-ip")
        return [[*one] for one in zip(names, (client, SHOP, "https", client), strict=True)]

    for trusted in ((), (PROXIES,)):
        lone.put(RouterRecord(trusted_proxies=trusted))
        await lone.sync()
        for source in ("127.0.0.7", "::1"):
            _, _, body = await send(SHOP, headers=FORGED, source=source)
            assert sorted(headers_in(body)) == told(source)
        assert (await send(SHOP, headers=FORGED, secure=False))[0] == 308
    _, _, body = await send(SHOP, headers=FORGED, source=PROXY, secure=False)
    assert sorted(headers_in(body)) == told("192.0.2.7")

    assert await client_of(PROXY) == PROXY, "a request of its own"
    for lines, client in CLIENTS.items():
        headers = ["X-Forwarded-Proto: https"]
        headers += (f"X-Forwarded-For: {line}" for line in lines.split("\n"))
        behind = {"source": PROXY, "secure": False, "headers": headers}
        assert client_in((await send(SHOP, **behind))[2]) == client, lines
        assert (await send(OFFICE, **behind))[0] == (403 if client == UNKNOWN else 200), lines

    schemes = {"wss": 200, "HTTPS": 200, "https, http": 200, "ws": 308, "http, https": 308}
    for secure in (False, True):
        for value, status in (schemes | {"junk, https": 200 if secure else 308}).items():
            headers = [f"X-Forwarded-Proto: {value}"]
            answer = await send(SHOP, source=PROXY, secure=secure, headers=headers)
            assert answer[0] == status, (value, secure)
            assert status != 200 or ["x-forwarded-proto", "https"] in headers_in(answer[2])

    await nodes_and_bridges_are_left_out_without_a_reload(lone)


async def nodes_and_bridges_are_left_out_without_a_reload(lone):
    forged, own = "X-Forwarded-For: 192.0.2.7", ("127.0.1.20", "127.0.1.21", "127.0.1.130")
    pid = lone.pid()
    lone.put(NodeRecord(node_id="n2", number=2, address=own[0], other_addresses=(own[1], "x y")))
    await lone.sync()
    lone.router.bridges = lambda: [ip_network("127.0.1.128/25")]
    await lone.router.follow_bridges()
    for source in own:
        assert await client_of(source) == source
        assert await client_of(PROXY, f"X-Forwarded-For: {source}") == source
        assert await client_of(source, forged) == UNKNOWN
        assert await client_of(PROXY, f"{forged}, {source}") == UNKNOWN, "through the proxy"
    assert await client_of(PROXY, forged) == "192.0.2.7"

    lone.records = {key: one for key, one in lone.records.items() if key != "node/n2"}
    lone.router.bridges = tuple
    await lone.sync()
    assert [await client_of(source, forged) for source in own] == ["192.0.2.7"] * 3
    assert lone.pid() == pid


async def test_allow_must_admit_both_an_unverified_proxy_and_its_client(lone):
    node = "127.0.1.20"
    lone.put(
        RouterRecord(trusted_proxies=(PROXIES,)), NodeRecord(node_id="n2", number=2, address=node)
    )
    for allowed, client, status in (
        (PROXIES, "192.0.2.7", 403),
        ("192.0.2.7", "192.0.2.7", 403),
        (f"192.0.2.7 {node}", "192.0.2.7", 200),
        (f"2001:db8::7 {node}", "2001:db8::7", 200),
        (f"192.0.2.7 {node}", "192.0.2.7, 6.6.6.6", 403),
        ("0.0.0.0/0", "junk", 403),
        ("0.0.0.0/0", "", 403),
    ):
        lone.serve("office", OFFICE, [2], allow=allowed)
        await lone.sync()
        for source, hops in ((node, client), (PROXY, f"{client}, ::ffff:{node}")):
            headers = ("X-Forwarded-Proto: https", f"X-Forwarded-For: {hops}")
            answer = await send(OFFICE, source=source, secure=False, headers=headers)
            assert answer[0] == status, (allowed, hops)

    async def is_reported():
        return lone.router.report.unverified_proxies == (f"{node}/32",)

    lone.router.check()
    await until("the report", is_reported)
    lone.put(RouterRecord(trusted_proxies=(PROXIES, f"{node}/32")))
    await lone.sync()
    assert await client_of(node, "X-Forwarded-For: 192.0.2.7") == "192.0.2.7"
    assert lone.router.report.unverified_proxies == ()


class Connection:
    """Stays open, and may start with a header of the PROXY protocol."""

    @classmethod
    async def open(cls, port, source, header=b"", *, secure=True):
        self, context = cls(), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        self.reader, self.writer = await asyncio.open_connection(
            "::1" if ":" in source else "127.0.0.1", port, local_addr=(source, 0)
        )
        self.writer.write(header)
        if secure:
            await self.writer.start_tls(context)
        return self

    async def ask(self, name=SHOP, path="/", *headers):
        lines = (f"GET {path} HTTP/1.1", f"Host: {name}", *headers, "", "")
        self.writer.write("\r\n".join(lines).encode())
        head = (await self.reader.readuntil(b"\r\n\r\n")).decode().lower()
        size = int(head.partition("content-length: ")[2].split()[0])
        return int(head.split()[1]), await self.reader.readexactly(size)


async def once(port, source, header=b"", *request, secure=True):
    """The client that the task sees, another status than 200, or "closed"."""
    try:
        connection = await Connection.open(port, source, header, secure=secure)
        with contextlib.closing(connection.writer):
            status, body = await connection.ask(*request)
    except (OSError, asyncio.IncompleteReadError):
        return "closed"
    return client_in(body) if body.startswith(b"{") else status


def version_1(client, port):
    return f"PROXY TCP4 {client} 198.51.100.1 1234 {port}\r\n".encode()


def version_2(client=None):
    """Without a client it is LOCAL."""
    start = b"\r\n\r\n\0\r\nQUIT\n"
    if client is None:
        return start + b"\x20\0\0\0"
    return start + b"\x21\x11\0\x0c" + ip_address(client).packed * 2 + b"\1\1\1\xbb"


@contextlib.asynccontextmanager
async def real_balancer(directory):
    async def has_checked_the_router():
        with contextlib.suppress(ConnectionRefusedError):
            reader, writer = await asyncio.open_connection("127.0.0.1", 8004)
            writer.write(b"GET /;csv HTTP/1.0\r\n\r\n")
            with contextlib.closing(writer):
                return b",L7OK,200," in await reader.read()
        return False

    (directory / "balancer.cfg").write_text(f"global\n  maxconn 100\n{BALANCER_CONFIG}")
    process = await asyncio.create_subprocess_exec(find_program(), "-f", directory / "balancer.cfg")
    try:
        await until("the balancer's health check", has_checked_the_router)
        yield
    finally:
        process.kill()
        await process.wait()


async def test_listed_balancers_name_the_client_by_the_proxy_protocol(lone, tmp_path):
    log = tmp_path / "log" / FILE_NAME
    settings = {"trusted_proxies": (PROXIES,), "has_access_log": True}
    lone.put(RouterRecord(proxy_protocol_peers=(BALANCERS,), **settings))
    lone.put(NodeRecord(node_id="n2", number=2, address="127.0.2.20"))
    lone.serve("near", "near.test", [3], allow="127.0.0.7")
    lone.put(replace(lone.records[f"host/{OFFICE}"], acme_thumbprint="print"))
    await lone.sync()

    async def is_logged():
        text = log.read_text() if log.exists() else ""
        return "near.test" in text and text.endswith("\n")  # the balancer's checks are logged too

    async with real_balancer(tmp_path):
        assert await once(8001, "127.0.0.7", b"", "near.test") == "127.0.0.7"
        await until("the log", is_logged)
        entries = [json.loads(line) for line in log.read_text().splitlines()]
        assert ("127.0.0.7", "https") in [(one["client"], one["scheme"]) for one in entries]
        assert await once(8002, "127.0.0.7", b"", "near.test") == "127.0.0.7", "IPv4-mapped"
        assert await once(8002, "127.0.0.8", b"", "near.test") == 403
        assert await once(8002, "::1", b"", SHOP, "/", *FORGED) == "::1"
        assert await once(8002, PROXY, b"", SHOP, "/", *FORGED) == "192.0.2.7", "a CDN in front"
        assert await once(8003, "127.0.0.7", secure=False) == 308
        for port in (8003, 80):  # a manager checks a name through the balancer, or directly
            challenge = (OFFICE, "/.well-known/acme-challenge/token")
            assert await once(port, "127.0.2.20", b"", *challenge, secure=False) == 200
        assert await once(8003, PROXY, b"", SHOP, "/", *FORGED, secure=False) == "192.0.2.7"

    assert await once(80, BALANCER, version_1("192.0.2.7", 443), secure=False) == 308
    assert await once(443, BALANCER, version_1("192.0.2.7", 80)) == "192.0.2.7"
    for nameless in (version_2(), b"PROXY UNKNOWN\r\n"):
        assert await once(80, BALANCER, nameless, "any", HEALTH, secure=False) == 200
        assert await once(443, BALANCER, nameless) == UNKNOWN
        assert await once(443, BALANCER, nameless, OFFICE) == 403
    for port in (80, 443):
        secure = port == 443
        assert await once(port, BALANCER, b"", "any", HEALTH, secure=secure) == "closed"
        for source in ("127.0.0.7", PROXY, "127.0.2.20"):
            assert await once(port, source, secure=secure) == (source if secure else 308)
            for header in (version_1("192.0.2.7", 443), version_2("192.0.2.7")):
                assert await once(port, source, header, secure=secure) in (400, "closed")


async def test_open_connections_keep_their_client_and_scheme_when_the_list_changes(lone):
    """A replaced worker hands their next requests to the current one."""
    for before, after in (((BALANCERS,), ("127.0.3.0/24",)), ((BALANCERS,), ())):
        lone.put(RouterRecord(proxy_protocol_peers=before))
        await lone.sync()
        mapped = b"PROXY TCP6 ::ffff:192.0.2.8 2001:db8::1 1 80\r\n"
        connections = [
            await Connection.open(443, BALANCER, version_1("192.0.2.7", 80)),
            await Connection.open(443, BALANCER, mapped),
            await Connection.open(443, BALANCER, version_2()),
            await Connection.open(443, "127.0.3.1"),
            await Connection.open(80, BALANCER, version_1("192.0.2.7", 443), secure=False),
        ]
        wanted = ["192.0.2.7", "192.0.2.8", UNKNOWN, "127.0.3.1", 308]
        for peers in (before, after):
            lone.put(RouterRecord(proxy_protocol_peers=peers))
            await lone.sync()
            answers = [await one.ask() for one in connections]
            assert [client_in(body) if code == 200 else code for code, body in answers] == wanted
        for one in connections:
            one.writer.close()
