"""A manager's API port with real TLS on loopback, over a store in memory."""

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from pathlib import Path

import aiohttp
from aiohttp import web

from cli.swarmd.local_api import api_runner
from common.access.audit import quiet
from common.access.permissions import ADMIN_ONLY, ANY_ROLE
from common.engine_api.application import engine_application
from common.engine_api.endpoints import LOCAL, Endpoint, restricted
from common.errors import UnavailableError
from common.features import SUPPORTED
from common.model.access import ApiSettings
from common.model.cluster import RootCa
from common.pki.authority import new_request, new_root
from manager.api.services import until
from manager.security.access.gate import Gate
from manager.security.access.port import ApiPort, ManagerHost
from manager.store.changes import Update
from tests.support.api_swarm import NOW, ApiSwarm, api_swarm
from tests.support.fake_swarm import NODE_ID, standing


def free_port() -> int:
    """Outside of the range that is assigned to services."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return probe.getsockname()[1]


async def _endless(request: web.Request) -> web.StreamResponse:
    response = web.StreamResponse()
    await response.prepare(request)
    await response.write(b"started\n")
    await asyncio.Event().wait()
    return response


async def _broken(request: web.Request) -> web.StreamResponse:
    response = web.StreamResponse()
    await response.prepare(request)
    await response.write(b"started\n")
    raise UnavailableError("the stream has failed")


async def _upload(request: web.Request) -> web.Response:
    size = 0
    async for piece in request.content.iter_any():
        size += len(piece)
    return web.Response(text=str(size))


@dataclass
class OpenPort:
    """``swarm.client`` is the socket; ``get`` and ``connect`` use the port."""

    swarm: ApiSwarm
    directory: Path

    @property
    def cluster(self):
        return self.swarm.store.state.cluster()

    async def change_cluster(self, **fields) -> None:
        await self.swarm.store.propose([Update(object=replace(self.cluster, **fields))])

    def context(self, certificate: bytes = b"", key: bytes = b"", trust: bytes = b""):
        context = ssl.create_default_context(
            cadata=(trust or self.cluster.root_ca.certificate).decode()
        )
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        if certificate:
            file = self.directory / "client.pem"
            file.write_bytes(certificate + key)
            context.load_cert_chain(file)
        return context

    async def issue(self, path: str, **body) -> ssl.SSLContext:
        key, request = new_request()
        status, answer = await self.swarm.call("POST", path, json={"CSR": request.decode(), **body})
        assert status == 201, answer
        return self.context(answer["Certificate"].encode(), key, answer["TrustRoot"].encode())

    async def create(self, name: str = "ci", role: str = "admin", **body) -> ssl.SSLContext:
        body = {"Name": name, "Rights": {"Role": role}, **body}
        return await self.issue("/swarmd/access/credentials", **body)

    async def call(self, context: ssl.SSLContext, method: str, path: str, **more):
        """The status and the body; an error's body is its message."""
        url = f"https://127.0.0.1:{self.cluster.api.port}{path}"
        async with (
            aiohttp.ClientSession() as session,
            session.request(method, url, ssl=context, **more) as answer,
        ):
            body = await answer.json() if answer.content_type == "application/json" else None
            return answer.status, body["message"] if answer.status >= 400 else body

    @asynccontextmanager
    async def connect(self, context: ssl.SSLContext, head: str = "", name: str = "127.0.0.1"):
        reader, writer = await asyncio.open_connection(
            "127.0.0.1", self.cluster.api.port, ssl=context, server_hostname=name
        )
        try:
            if head:
                writer.write(f"{head}\r\nHost: swarm\r\n\r\n".encode())
            yield reader, writer
        finally:
            writer.transport.abort()


@asynccontextmanager
async def open_port(directory: Path) -> AsyncIterator[OpenPort]:
    """The port is open, with the extra endpoints ``GET /endless``, ``GET /broken`` and ``POST /upload``."""
    async with api_swarm() as swarm, asyncio.TaskGroup() as group:
        made, root = OpenPort(swarm, directory), new_root(NOW)
        swarm.manager.standing = {NODE_ID: standing("127.0.0.1", leader=True)}
        await made.change_cluster(
            root_ca=RootCa(certificate=root.certificate, key=root.key),
            features=SUPPORTED,
            api=ApiSettings(port=free_port()),
        )
        gate = Gate(swarm.store, lambda: swarm.manager.leads, NODE_ID, swarm.clock)
        endpoints = [
            *swarm.endpoints(),
            Endpoint("GET /endless", _endless, ANY_ROLE, quiet("test"), LOCAL),
            Endpoint("GET /broken", _broken, ADMIN_ONLY, quiet("test"), LOCAL),
            Endpoint("POST /upload", _upload, ADMIN_ONLY, quiet("test"), LOCAL),
        ]
        anonymous = {
            key for one in endpoints if one.permission.anonymous for key in one.method_paths
        }
        application = engine_application(
            restricted(endpoints), server="test", middlewares=[gate.middleware(anonymous)]
        )
        runner = api_runner(application)
        await runner.setup()
        host = ManagerHost(node_id=NODE_ID, listen_host="127.0.0.1", address="127.0.0.1")
        port = ApiPort(swarm.store, host, gate, runner.running_server, swarm.clock)
        tasks = [group.create_task(gate.run()), group.create_task(port.run())]
        try:
            await until(swarm.store, lambda _: NODE_ID in made.cluster.api_listeners, 30)
            yield made
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
            await runner.cleanup()
