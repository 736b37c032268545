"""A manager with the daemon's applications and an audit log, over fake containers."""

import asyncio
import json
import os
import random
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path

import aiohttp
import pytest
from aiohttp import web

from cli.swarmd.applications import Applications
from cli.swarmd.local_api import LocalApi, api_runner
from common.access.caller import ROOT, Caller
from common.access.permissions import CALLER, CLAIMED_NAME
from common.errors import UnauthorizedError
from manager.security.audit.log import AuditLog
from tests.support.api_swarm import ApiSwarm, api_swarm
from tests.support.confined_node import VIEW, deployer
from tests.support.fake_swarm import FakeEngine
from tests.support.local_node import Node, local_node

CALLERS = {
    "root-ci": Caller(
        rights=ROOT.rights, name="root-ci", credential_id="id1", claims={"actor": "anna"}
    ),
    "shop-ci": deployer(),
    "viewer": VIEW,
}


class Worker(FakeEngine):
    def __init__(self, node: Node) -> None:
        super().__init__()
        self.endpoints = lambda: node.endpoints
        self.find_container = node.engine.find


class Gate:
    """Takes the credential's name from a header."""

    def middleware(self, _anonymous):
        @web.middleware
        async def gate(request, handler):
            name = request[CLAIMED_NAME] = request.headers["Who"]
            if name not in CALLERS:
                raise UnauthorizedError("revoked")
            request[CALLER] = CALLERS[name]
            return await handler(request)

        return gate


@dataclass
class Audited:
    swarm: ApiSwarm
    node: Node
    log: AuditLog
    api: LocalApi
    socket: aiohttp.ClientSession
    port: aiohttp.ClientSession

    async def send(self, request: str, body=None, *, who=None, node="") -> tuple[int, str]:
        """Through the socket, or with ``who`` through the API port."""
        session = self.socket if who is None else self.port
        headers = {"Who": who or ""} | ({"X-Swarmd-Node": node} if node else {})
        content = {"data": body} if isinstance(body, bytes) else {"json": body}
        async with session.request(*request.split(), headers=headers, **content) as answer:
            return answer.status, await answer.text()

    async def records(self, query: str = "") -> list[dict]:
        status, text = await self.send(f"GET /swarmd/audit?{query}")
        assert status == 200, text
        return [json.loads(line) for line in text.splitlines() if line]

    async def summary(self, *keys: str, count: int = 0) -> list[tuple]:
        """Waits for ``count`` records."""
        async with asyncio.timeout(10):
            while len(records := await self.records()) < count:
                await asyncio.sleep(0.001)
        keys = keys or ("Action", "Object", "Result")
        return [tuple(one.get(key) for key in keys) for one in records]


@pytest.fixture(autouse=True)
def no_disk_waits(monkeypatch):
    """On a busy machine a sync can take longer than the log waits for its disk."""
    monkeypatch.setattr(os, "fdatasync", lambda _descriptor: None)


@pytest.fixture
async def audited(tmp_path: Path, tmp_path_factory):
    async with AsyncExitStack() as stack:
        swarm = await stack.enter_async_context(api_swarm())
        node = await stack.enter_async_context(local_node(tmp_path))
        log, api = AuditLog(tmp_path / "audit", swarm.clock), LocalApi()
        await stack.enter_async_context(log.running())
        made = Applications(
            swarm.node, Worker(node), swarm.events, log, swarm.clock, random.Random(3)
        )
        local, remote = map(
            api_runner, (made.unrestricted(has_tls=False), made.for_api_port(Gate()))
        )
        for runner in (local, remote):
            await runner.setup()
            stack.push_async_callback(runner.cleanup)
        api.server, path = local.server, str(tmp_path_factory.mktemp("s") / "s")
        await web.UnixSite(local, path).start()
        await web.TCPSite(remote, "127.0.0.1", 0).start()
        sessions = (
            aiohttp.ClientSession("http://swarmd", connector=aiohttp.UnixConnector(path)),
            aiohttp.ClientSession(f"http://127.0.0.1:{remote.addresses[0][1]}"),
        )
        for session in sessions:
            await stack.enter_async_context(session)
        yield Audited(swarm, node, log, api, *sessions)
