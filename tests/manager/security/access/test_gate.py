"""Authentication on the API port, and the limits of its connections."""

import asyncio
import random
import ssl
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from types import SimpleNamespace

import aiohttp
import pytest
from aiohttp import web

from cli.swarmd.applications import Applications
from cli.swarmd.local_api import api_runner
from common.errors import UnauthorizedError
from common.model.cluster import RootCa, RootRotation
from common.model.node import Role
from common.pki.api_certificates import api_server_context
from common.pki.authority import Root, cross_sign, new_request, new_root, sign
from common.pki.identity import MANAGER_NAME, PeerIdentity, identity_in
from manager.security.access import connections, gate
from manager.security.audit.log import AuditLog
from manager.store.changes import Update
from tests.support.api_swarm import NOW
from tests.support.fake_swarm import CLUSTER_ID

SELF = "/swarmd/access/self"
DAY_NS = 86400 * 10**9


async def is_closed(reader) -> bool:
    with suppress(ConnectionError, ssl.SSLError):
        await reader.read()
    return True


async def eventually(condition) -> None:
    async with asyncio.timeout(30):
        while not await condition():
            await asyncio.sleep(0)


def root_of(port) -> Root:
    return Root(certificate=port.cluster.root_ca.certificate, key=port.cluster.root_ca.key)


async def test_a_credential_has_its_role(port):
    context = await port.create("anna", "view")
    status, own = await port.call(context, "GET", f"/v1.44{SELF}")
    assert (status, own["Name"], own["Rights"]["Role"]) == (200, "anna", "view")
    status, message = await port.call(context, "GET", "/swarmd/access/credentials")
    assert status == 403
    assert "credential anna is not allowed" in message


@pytest.mark.parametrize("path", ["/_ping", "/services", "/containers/json", "/nothing"])
async def test_a_client_without_a_certificate_gets_nothing(port, path):
    status, message = await port.call(port.context(), "GET", path)
    assert (status, message.split(" (")[0]) == (401, "this request needs a credential")


@pytest.mark.parametrize("role", list(Role))
async def test_a_nodes_certificate_is_no_credential(port, role):
    await port.create()
    (credential_id,) = port.swarm.store.state.credentials
    key, request = new_request()
    node = PeerIdentity(node_id=credential_id, role=role, cluster_id=CLUSTER_ID)
    context = port.context(sign(root_of(port), request, node, NOW, 20 * 365 * 86400), key)
    status, message = await port.call(context, "GET", SELF)
    assert (status, message.split(" (")[0]) == (401, "a node's certificate is not a credential")


async def test_a_credential_is_not_root_on_a_tlsverify_listener_that_trusts_the_swarm(port):
    swarm, root = port.swarm, root_of(port)
    worker = SimpleNamespace(endpoints=list, find_container=None)
    log = AuditLog(port.directory / "audit", swarm.clock)
    made = Applications(swarm.node, worker, swarm.events, log, swarm.clock, random.Random(1))
    runner = api_runner(made.unrestricted(has_tls=True))
    await runner.setup()
    context = api_server_context(root, root.certificate, ["127.0.0.1"], CLUSTER_ID, NOW)
    await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=context).start()
    url = f"https://127.0.0.1:{runner.addresses[0][1]}/swarm"
    try:
        async with (
            aiohttp.ClientSession() as session,
            session.get(url, ssl=await port.create("anna", "view")) as answer,
        ):
            assert answer.status == 401
            assert "only on the swarm's API port" in await answer.text()
    finally:
        await runner.cleanup()


async def test_the_server_cannot_pass_as_a_manager(port):
    with pytest.raises(ssl.SSLCertVerificationError):
        async with port.connect(port.context(), name=MANAGER_NAME):
            pass
    async with port.connect(port.context()) as (_, writer):
        with pytest.raises(UnauthorizedError):
            identity_in(writer.get_extra_info("peercert"))


async def test_revoked_expired_and_renewed_credentials_are_refused(port):
    revoked, renewed = await port.create("revoked"), await port.create("renewed")
    expired = await port.create("expired", Lifetime=DAY_NS)
    await port.swarm.call("DELETE", "/swarmd/access/credentials/revoked")
    current = await port.issue("/swarmd/access/credentials/renewed/renew")
    port.swarm.clock.skip(86400)
    assert await port.call(revoked, "GET", SELF) == (401, "credential revoked was revoked")
    assert await port.call(renewed, "GET", SELF) == (
        401,
        "credential renewed was renewed (use its new file)",
    )
    status, message = await port.call(expired, "GET", SELF)
    assert status == 401
    assert message.startswith("credential expired expired at 2023-11-15T22:13:20")
    assert (await port.call(current, "GET", SELF))[0] == 200


async def test_a_follower_learns_of_a_revocation_before_it_answers(port):
    context = await port.create()
    assert (await port.call(context, "GET", "/_ping"))[0] == 200
    (credential,) = port.swarm.store.state.credentials.values()
    port.swarm.node.log.missed = [Update(object=replace(credential, revoked_at=NOW))]
    assert (await port.call(context, "GET", "/_ping?stale=true"))[0] == 401


async def test_a_request_asks_the_quorum_once(port):
    context, log = await port.create(), port.swarm.node.log
    before = log.looks
    assert (await port.call(context, "GET", "/nodes"))[0] == 200
    assert log.looks == before + 1


async def test_a_deposed_leader_stops_accepting_credentials(port):
    context = await port.create()
    port.swarm.manager.leads = True
    assert (await port.call(context, "GET", "/_ping"))[0] == 200
    port.swarm.node.log.has_leader = False
    port.swarm.clock.skip(gate.CONFIRM_SECONDS)
    assert (await port.call(context, "GET", "/_ping"))[0] == 503


async def test_revoking_closes_only_that_credentials_streams_within_a_second(port):
    one, other = await port.create("one", "view"), await port.create("other", "view")
    async with (
        port.connect(one, "GET /endless HTTP/1.1") as (closed, _),
        port.connect(other, "GET /endless HTTP/1.1") as (kept, _),
    ):
        await closed.readuntil(b"started\n\r\n")
        await kept.readuntil(b"started\n\r\n")
        await port.swarm.call("DELETE", "/swarmd/access/credentials/one")
        await port.swarm.clock.advance(1)
        assert await is_closed(closed)
        await port.swarm.clock.advance(2 * gate.UNCONFIRMED_SECONDS_MAX)
        assert (await port.call(other, "GET", "/_ping"))[0] == 200
        assert not kept.at_eof()
        assert kept.exception() is None


async def test_streams_end_on_a_manager_without_a_quorum(port):
    async with port.connect(await port.create(), "GET /endless HTTP/1.1") as (reader, _):
        await reader.readuntil(b"started\n\r\n")
        port.swarm.node.log.has_leader = False
        await port.swarm.clock.advance(gate.UNCONFIRMED_SECONDS_MAX + 1)
        assert await is_closed(reader)


async def test_a_credential_works_during_a_rotation_and_not_after_it(port):
    old, before = await port.create("old"), port.cluster.root_ca
    root = new_root(NOW)
    crossed = cross_sign(root_of(port), root.certificate, NOW)
    rotation = RootRotation(certificate=root.certificate, key=root.key, cross_signed=crossed)
    await port.change_cluster(root_ca=replace(before, rotation=rotation))
    new = await port.create("new")

    async def is_served_by_the_new_root() -> bool:
        with suppress(aiohttp.ClientConnectorCertificateError):
            return bool(await port.call(port.context(trust=root.certificate), "GET", "/_ping"))
        return False

    await eventually(is_served_by_the_new_root)
    assert [(await port.call(one, "GET", SELF))[0] for one in (old, new)] == [200, 200]
    problems = (await port.swarm.get("/swarmd/problems"))["Problems"]
    assert [(one["Name"], one["Kind"]) for one in problems if one["Type"] == "credential"] == [
        ("old", "old-root")
    ]
    async with port.connect(old, "GET /endless HTTP/1.1") as (reader, _):
        await reader.readuntil(b"started\n\r\n")
        await port.change_cluster(root_ca=RootCa(certificate=root.certificate, key=root.key))
        await port.swarm.clock.advance(1)
        assert await is_closed(reader)
    assert (await port.swarm.get("/swarmd/access/credentials/old"))["State"] == "untrusted"
    assert (await port.call(new, "GET", SELF))[0] == 200
    renewed = await port.issue("/swarmd/access/credentials/old/renew")
    assert (await port.call(renewed, "GET", SELF))[0] == 200


async def test_connections_are_limited_for_each_credential(port, monkeypatch):
    monkeypatch.setattr(connections, "CONNECTIONS_PER_CREDENTIAL_MAX", 2)
    greedy, other = await port.create("greedy"), await port.create("other")
    async with AsyncExitStack() as stack:
        for _ in range(2):
            reader, _ = await stack.enter_async_context(
                port.connect(greedy, "GET /endless HTTP/1.1")
            )
            await reader.readuntil(b"started")
        assert (await port.call(greedy, "GET", SELF))[0] == 429
        assert (await port.call(other, "GET", SELF))[0] == 200

    async def is_served() -> bool:
        return (await port.call(greedy, "GET", SELF))[0] == 200

    await eventually(is_served)


async def test_requests_beyond_the_rate_wait(port, monkeypatch):
    monkeypatch.setattr(connections, "REQUESTS_BURST", 1)
    monkeypatch.setattr(connections, "REQUESTS_PER_SECOND", 0.1)
    busy, other = await port.create("busy"), await port.create("other")
    assert (await port.call(busy, "GET", SELF))[0] == 200
    waiting = asyncio.create_task(port.call(busy, "GET", SELF))
    assert (await port.call(other, "GET", SELF))[0] == 200
    started = port.swarm.clock.now()
    while not waiting.done():
        await port.swarm.clock.advance(1)
    assert waiting.result()[0] == 200
    assert port.swarm.clock.now() - started >= 10


@pytest.mark.parametrize(
    ("content_type", "seconds"),
    [
        ("application/json", connections.JSON_BODY_SECONDS_MAX),
        ("application/x-tar", connections.UPLOAD_WINDOW_SECONDS),
    ],
)
async def test_a_slow_body_ends_its_connection(port, monkeypatch, content_type, seconds):
    monkeypatch.setattr(gate, "SWEEP_SECONDS", 5.0)
    monkeypatch.setattr(gate, "CONFIRM_SECONDS", 5.0)
    head = f"POST /upload HTTP/1.1\r\nContent-Type: {content_type}\r\nContent-Length: 9999999"
    context, log = await port.create(), port.swarm.node.log
    before = log.looks
    async with port.connect(context, head) as (reader, writer):
        while log.looks == before:  # until the request has arrived
            await asyncio.sleep(0)
        await port.swarm.clock.advance(seconds - 1)
        writer.write(b" ")
        assert (await port.call(context, "GET", SELF))[0] == 200
        assert not reader.at_eof()
        await port.swarm.clock.advance(11)
        assert await is_closed(reader)


async def test_an_idle_connection_without_a_credential_is_closed(port):
    async with port.connect(port.context(), "GET /_ping HTTP/1.1") as (reader, _):
        await reader.readuntil(b"credential")
        await port.swarm.clock.advance(gate.UNAUTHENTICATED_SECONDS_MAX + 1)
        assert await is_closed(reader)


async def test_revoked_certificates_share_the_limit_of_clients_without_one(port, monkeypatch):
    monkeypatch.setattr(connections, "CONNECTIONS_PER_ADDRESS_MAX", 1)
    first, second, valid = [await port.create(name) for name in ("first", "second", "valid")]
    for name in ("first", "second"):
        await port.swarm.call("DELETE", f"/swarmd/access/credentials/{name}")
    async with port.connect(first, "GET /_ping HTTP/1.1") as (reader, _):
        await reader.readuntil(b"was revoked")
        assert (await port.call(second, "GET", SELF))[0] == 429
        assert (await port.call(valid, "GET", SELF))[0] == 200


async def test_a_new_credential_gets_its_own_limit_once_a_follower_knows_it(port, monkeypatch):
    monkeypatch.setattr(connections, "CONNECTIONS_PER_ADDRESS_MAX", 1)
    context = await port.create()
    (credential,) = port.swarm.store.state.credentials.values()
    await port.swarm.store.propose([Update(object=replace(credential, fingerprint=b"older"))])
    (outdated,) = port.swarm.store.state.credentials.values()
    port.swarm.node.log.missed = [Update(object=replace(credential, version=outdated.version))]
    async with port.connect(context, "GET /endless HTTP/1.1") as (reader, _):
        await reader.readuntil(b"started")
        assert (await port.call(port.context(), "GET", SELF))[0] == 401


async def test_revoking_a_credential_whose_connection_is_closing_leaves_the_port_open(port, caplog):
    context, other = await port.create(), await port.create("other")
    async with port.connect(context, "GET /broken HTTP/1.1") as (_, writer):
        writer.transport._ssl_protocol._transport.pause_reading()  # no reply to the TLS shutdown

        async def is_aborted() -> bool:
            return "response aborted" in caplog.text

        await eventually(is_aborted)
        await port.swarm.call("DELETE", "/swarmd/access/credentials/ci")
        await port.swarm.clock.advance(1)
        assert (await port.call(other, "GET", SELF))[0] == 200
