"""The ACME client against a mock CA on loopback, with what Debian's Pebble lacks: renewal windows and rate limits."""

import asyncio
import base64
import json
import threading
import time
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import josepy
import pytest
from cryptography import x509

from common.model.routes import AcmeSettings, Source
from manager.routes.acme_steps import RenewalInfo
from manager.routes.tls import acme_client
from manager.routes.tls.errors import AcmeError
from manager.routes.tls.keys import new_key, pem_of, thumbprint_of
from tests.support.pem_certificates import made
from tests.support.web_certificates import WebAuthority

KEY = new_key()
ISSUER = made("mock CA", now=time.time())
HMAC = "c2VjcmV0LWhtYWMta2V5LWNhbmFyeQ"
WINDOW = {"start": "2030-01-01T00:00:00Z", "end": "2030-01-02T00:00:00Z"}


def decoded(text):
    return base64.urlsafe_b64decode(text + "==")


def problem(kind, status=400, **headers):
    return status, {"type": f"urn:ietf:params:acme:error:{kind}", "detail": "it says why"}, headers


class MockCa(ThreadingHTTPServer):
    """``faults`` has the next responses for a path."""

    def __init__(self, context):
        super().__init__(("127.0.0.1", 0), Handler)
        self.socket = context.wrap_socket(self.socket, server_side=True)
        self.url = f"https://localhost:{self.server_port}"
        self.faults, self.requests, self.has_ari = {}, [], True
        self.is_valid, self.chain = False, b""

    def sent(self, path):
        return [payload for at, payload in self.requests if at == path]

    def respond(self, path, payload):
        self.requests.append((path, payload))
        if self.faults.get(path):
            return self.faults[path].pop(0)
        if path.startswith("ari/"):
            return 200, {"suggestedWindow": WINDOW}, {"Retry-After": "7200"}
        if path == "new":
            self.is_valid, self.chain = False, b""
        self.is_valid |= path == "challenge"
        if path == "finalize":
            key = x509.load_der_x509_csr(decoded(payload["csr"])).public_key()
            holder = SimpleNamespace(public_key=lambda: key)
            self.chain = made("x", "shop.test", issuer=ISSUER, key=holder, now=time.time()).pem
        return (
            200,
            self._body(path),
            {"Location": f"{self.url}/{'order' if path == 'new' else path}"},
        )

    def _body(self, path):
        url = self.url
        challenge = {
            "type": "http-01",
            "url": f"{url}/challenge",
            "token": "t" * 43,
            "status": "pending",
        }
        order = {
            "status": "valid" if self.chain else "ready" if self.is_valid else "pending",
            "authorizations": [f"{url}/authz"], "finalize": f"{url}/finalize", "certificate": f"{url}/chain",
        }  # fmt: skip
        directory = {
            "newNonce": f"{url}/nonce",
            "newAccount": f"{url}/account",
            "newOrder": f"{url}/new",
        }
        return {
            "dir": directory | ({"renewalInfo": f"{url}/ari"} if self.has_ari else {}),
            "account": {"status": "valid", "contact": ["mailto:ops@shop.test"]},
            "authz": {"status": "valid" if self.is_valid else "pending", "challenges": [challenge]},
            "chain": self.chain + b"\n" + ISSUER.pem,
        }.get(path, order)


class Handler(BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

    def do_POST(self):
        data = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        payload = json.loads(decoded(json.loads(data)["payload"]) or "null") if data else None
        status, body, headers = self.server.respond(self.path[1:], payload)
        body = body if isinstance(body, bytes) else json.dumps(body).encode()
        body = b"" if self.command == "HEAD" else body
        self.send_response(status)
        for name, value in (
            {"Replay-Nonce": "bm9uY2U", "Content-Length": len(body)} | headers
        ).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_HEAD = do_POST  # noqa: N815

    def log_message(self, *arguments):
        pass


@pytest.fixture
def ca(tmp_path):
    authority = WebAuthority(tmp_path)
    with MockCa(authority.serving("localhost")) as server:
        server.settings = AcmeSettings(
            email="ops@shop.test",
            directory=f"{server.url}/dir",
            ca=authority.file.read_text(),
            account_key=pem_of(KEY),
        )
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


class Solver:
    def __init__(self, kind="http-01", seconds=0.0):
        self.type, self.seconds, self.events = kind, seconds, []

    @asynccontextmanager
    async def published(self, challenge):
        await asyncio.sleep(self.seconds)
        self.events.append(challenge)
        try:
            yield
        finally:
            self.events.append("withdrawn")


async def order(ca, replaces=None, /, *, host="shop.test", solver=None, **settings):
    settings = replace(ca.settings, **settings)
    return await acme_client.order(settings, host, replaces, solver or Solver())


def test_routers_get_the_thumbprint_that_the_library_computes():
    assert decoded(thumbprint_of(KEY)) == josepy.JWKEC(key=KEY).thumbprint()


async def test_a_renewal_asks_for_the_window_and_names_what_it_replaces(ca):
    ca.faults["new"] = [problem("badNonce")] * 7
    first = await order(ca)
    assert (first.source, first.origin, first.issuer) == (
        Source.ACME,
        ca.settings.directory,
        "mock CA",
    )
    info = await acme_client.renewal_info(ca.settings, first)
    assert info == RenewalInfo((1893456000.0, 1893542400.0), 7200.0)
    identifier = ca.requests[-1][0].removeprefix("ari/")
    serial = int.from_bytes(decoded(identifier.partition(".")[2]), signed=True)
    assert serial == x509.load_pem_x509_certificate(first.chain).serial_number
    ca.requests.clear()
    ca.faults["new"] = [problem("alreadyReplaced", 409)]
    assert (await order(ca, first)).key != first.key
    assert [one.get("replaces") for one in ca.sent("new")] == [identifier, None]


async def test_a_ca_without_renewal_windows_gets_no_replaces(ca):
    ca.has_ari = False
    first = await order(ca)
    assert (await acme_client.renewal_info(ca.settings, first)).window is None
    await order(ca, first)
    assert ca.sent("new") == [{"identifiers": [{"type": "dns", "value": "shop.test"}]}] * 2


async def test_the_binding_is_sent_and_a_new_address_updates_the_account(ca, caplog):
    caplog.set_level("DEBUG")
    ca.faults["account"] = [problem("accountDoesNotExist")]
    await order(ca, email="new@shop.test", eab_key_id="kid-1", eab_hmac=HMAC)
    asked, created, updated = ca.sent("account")
    assert asked == {"onlyReturnExisting": True}
    assert json.loads(decoded(created["externalAccountBinding"]["protected"]))["kid"] == "kid-1"
    assert updated == {"contact": ["mailto:new@shop.test"]}
    assert (HMAC in caplog.text, "externalAccountBinding" in caplog.text) == (False, False)


INVALID = {"status": "invalid", "challenges": [
    {"type": "http-01", "url": "u", "token": "t" * 43, "status": "invalid", "error": problem("connection")[1]}
]}  # fmt: skip


@pytest.mark.parametrize(
    ("path", "response", "cause", "seconds", "may_be_issued"),
    [
        ("new", problem("rateLimited", 429, **{"Retry-After": "5000"}), r"it says why \(rateLimited", 5000, False),
        ("new", problem("badNonce"), "rejected every nonce", 0, False),
        ("account", problem("externalAccountRequired"), "set --acme-eab-kid", 0, False),
        ("authz", (200, INVALID, {}), r"could not validate the name: it says why \(connection", 0, False),
        ("authz", (200, {"status": "pending", "challenges": []}, {}), "offers no HTTP-01", 0, False),
        ("finalize", problem("caa", 403), r"\(caa\)", 0, False),
        ("finalize", problem("serverInternal", 500), "serverInternal", 0, True),
        ("chain", (200, b"<html>", {}), "cannot use the CA's certificate", 0, True),
        ("dir", (503, b"<html>", {"Retry-After": "60"}), "status 503", 60, False),
        ("dir", (200, {"some": "json"}, {}), "an ACME directory", 0, False),
        ("dir", (200, [], {}), "status 200", 0, False),
    ],
)  # fmt: skip
async def test_a_failure_names_its_cause(ca, path, response, cause, seconds, may_be_issued):
    ca.faults[path] = [response] * 20
    with pytest.raises(AcmeError, match=cause) as raised:
        await order(ca)
    assert (raised.value.retry_seconds, raised.value.may_be_issued) == (seconds, may_be_issued)


async def test_only_the_given_ca_is_trusted(ca):
    with pytest.raises(
        AcmeError, match=r"certificate verification failed for localhost .*--acme-ca"
    ):
        await order(ca, ca=ISSUER.pem.decode())
    assert ca.requests == []


async def test_a_proxy_is_used_with_the_same_trust(ca, monkeypatch):
    async def copy(reader, writer):
        with closing(writer), suppress(ConnectionError):
            while data := await reader.read(65536):
                writer.write(data)

    async def tunnel(reader, writer):
        tunnels.append(asyncio.current_task())
        await reader.readuntil(b"\r\n\r\n")
        from_ca, to_ca = await asyncio.open_connection("127.0.0.1", ca.server_port)
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        await asyncio.gather(copy(reader, to_ca), copy(from_ca, writer))

    tunnels = []
    async with await asyncio.start_server(tunnel, "127.0.0.1", 0) as proxy:
        url = f"http://127.0.0.1:{proxy.sockets[0].getsockname()[1]}"
        monkeypatch.setattr(acme_client, "proxy_for", lambda _: url)  # it exempts loopback
        assert (await order(ca)).issuer == "mock CA"
        with pytest.raises(AcmeError, match="certificate verification failed"):
            await order(ca, ca=ISSUER.pem.decode())
        await asyncio.gather(*tunnels)
    assert len(tunnels) == 3 + 1  # one for each step


async def test_an_order_that_never_ends_is_given_up_with_its_thread(ca, monkeypatch):
    monkeypatch.setattr(acme_client, "ISSUE_SECONDS_MAX", 0.3)
    ca.faults["order"] = [(200, {"status": "pending"}, {})] * 100
    with pytest.raises(AcmeError, match="has not finished"):
        await order(ca)
    async with asyncio.timeout(30):
        while any(one.name == "acme" for one in threading.enumerate()):
            await asyncio.sleep(0.01)


@pytest.mark.parametrize(
    ("header", "seconds"),
    [("", 0), ("120", 120), ("-1", 0), ("nan", 0), ("Thu, 01 Jan 1970 01:00:00 GMT", 3500)],
)
def test_retry_after(header, seconds):
    assert acme_client.retry_seconds(header, 100.0) == seconds
