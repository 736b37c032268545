"""A registry on loopback that behaves well until a test says otherwise; it remembers what it was asked."""

import asyncio
import json
import random
import re
from base64 import b64encode
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from hashlib import sha256
from ssl import SSLContext

from aiohttp import web

from common.images.oci import OCI_CONFIG, OCI_LAYER_GZIP, OCI_MANIFEST, Descriptor
from common.images.reference import Reference, parse_reference
from common.images.registry_auth import Credentials
from common.system.clock import Clock
from tests.support.fake_clock import HastyClock
from worker.images.registry.client import Registries
from worker.images.registry.settings import RegistrySettings
from worker.images.registry.transport import Timing

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]

REGISTRY, STORAGE, MIRROR = "127.0.0.1", "127.0.0.2", "127.0.0.3"
"""Addresses of this host, so that each counts as another one."""
USER, PASSWORD = "ann", "pass:word"
ANN = Credentials(username=USER, password=PASSWORD)
HURRIED = Timing(connect_seconds=0.2, answer_seconds=0.6, silence_seconds=0.6)
"""For servers that a test has be silent."""


def digest_of(data: bytes) -> str:
    return f"sha256:{sha256(data).hexdigest()}"


def manifest_of(*layers: bytes, media_type: str = OCI_MANIFEST, **more: object) -> bytes:
    """An image's manifest; its config is ``{}``."""
    return json.dumps(
        {
            "schemaVersion": 2,
            "mediaType": media_type,
            "config": {"mediaType": OCI_CONFIG, "digest": digest_of(b"{}"), "size": 2},
            "layers": [
                {"mediaType": OCI_LAYER_GZIP, "digest": digest_of(layer), "size": len(layer)}
                for layer in layers
            ],
        }
        | more
    ).encode()


@dataclass
class Fault:
    """What is done some times instead of answering well."""

    method: str
    path: re.Pattern[str]
    handler: Handler
    times: float


class FaultyRegistry:
    """Holds manifests and blobs of any repository."""

    def __init__(self, host: str = REGISTRY, tls: SSLContext | None = None) -> None:
        self.host, self.tls, self.port = host, tls, 0
        self.manifests: dict[str, tuple[str, bytes]] = {}
        self.blobs: dict[str, bytes] = {}
        self.uploads: dict[str, bytearray] = {}
        self.mountable: dict[str, set[str]] = {}
        """Digests that other repositories have."""
        self.requests: list[web.Request] = []
        self.auth = ""
        """"", "basic" or "bearer"."""
        self.tokens: dict[str, str] = {}
        """Scopes by token."""
        self._faults: list[Fault] = []

    # ------------------------------------------------------------------ what a test says

    def add(self, reference: str, body: bytes, media_type: str = OCI_MANIFEST) -> str:
        """Has a manifest under a tag; gives its digest."""
        digest = digest_of(body)
        self.manifests[reference] = self.manifests[digest] = media_type, body
        return digest

    def add_blob(self, data: bytes) -> str:
        digest = digest_of(data)
        self.blobs[digest] = data
        return digest

    def instead(
        self, method: str, path: str, answer: Handler | int, *, times: float = float("inf")
    ) -> None:
        """Answers matching requests otherwise: with a status, or by a handler."""

        async def refuse(_: web.Request) -> web.StreamResponse:
            assert isinstance(answer, int)
            return web.Response(status=answer)

        handler = refuse if isinstance(answer, int) else answer
        self._faults.append(Fault(method, re.compile(path), handler, times))

    def asked(self, method: str = "", path: str = "") -> list[web.Request]:
        """The requests that came."""
        return [
            request
            for request in self.requests
            if request.method.startswith(method) and re.search(path, request.path)
        ]

    def name(self, rest: str = "team/app:1") -> Reference:
        return parse_reference(f"{self.address}/{rest}")

    def layer(self, data: bytes) -> Descriptor:
        """Has a blob; gives its descriptor."""
        return Descriptor(media_type=OCI_LAYER_GZIP, digest=self.add_blob(data), size=len(data))

    @property
    def address(self) -> str:
        """As an image's name has it."""
        return f"{self.host}:{self.port}"

    @property
    def url(self) -> str:
        return f"{'https' if self.tls else 'http'}://{self.address}"

    # ------------------------------------------------------------------ how it answers

    async def handle(self, request: web.Request) -> web.StreamResponse:
        self.requests.append(request)
        for fault in self._faults:
            if (
                fault.times > 0
                and request.method == fault.method
                and fault.path.search(request.path)
            ):
                fault.times -= 1
                return await fault.handler(request)
        return await self.answer(request)

    async def answer(self, request: web.Request) -> web.StreamResponse:
        """As a good registry does."""
        if request.path == "/token":
            return await self._token(request)
        if refused := self._unauthorized(request):
            return refused
        if match := re.fullmatch(r"/v2/(.+)/blobs/uploads/(.*)", request.path):
            return await self._upload(request, match[1], match[2])
        if match := re.search(r"/manifests/([^/]+)$", request.path):
            return await self._manifest(request, match[1])
        match = re.search(r"/blobs/(sha256:[^/]+)$", request.path)
        return self.blob(request, match[1]) if match else web.json_response({})

    def _begin(self, request: web.Request, name: str) -> web.Response:
        if request.query.get("mount") in self.mountable.get(request.query.get("from", ""), ()):
            self.blobs[request.query["mount"]] = b"mounted"
            return web.Response(status=201)
        number = f"{len(self.uploads)}"
        self.uploads[number] = bytearray()
        return self.upload_at(name, number, 202)

    async def _upload(self, request: web.Request, name: str, number: str) -> web.Response:
        """Begins an upload, takes a part, ends it, or says how much there is."""
        if request.method == "POST":
            return self._begin(request, name)
        if number not in self.uploads:
            return error(404, "BLOB_UPLOAD_UNKNOWN", "blob upload unknown to registry")
        data = self.uploads[number]
        if request.method == "GET":
            return self.upload_at(name, number, 204)
        said = request.headers.get("Content-Range")
        if said and int(said.partition("-")[0]) != len(data):
            return self.upload_at(name, number, 416)
        async for part in request.content.iter_any():
            data += part
        if request.method == "PATCH":
            return self.upload_at(name, number, 202)
        return self._end(bytes(data), request.query["digest"])

    def _end(self, data: bytes, digest: str) -> web.Response:
        if digest != digest_of(data):
            return error(400, "DIGEST_INVALID", "provided digest did not match uploaded content")
        self.blobs[digest] = data
        return web.Response(status=201, headers={"Docker-Content-Digest": digest})

    def upload_at(self, name: str, number: str, status: int) -> web.Response:
        """Where an upload goes on, relative as the protocol allows it, with a state to be kept."""
        headers = {"Location": f"/v2/{name}/blobs/uploads/{number}?_state=a%2Fb%3D%3D"}
        if count := len(self.uploads[number]):
            headers["Range"] = f"0-{count - 1}"
        return web.Response(status=status, headers=headers)

    async def _manifest(self, request: web.Request, reference: str) -> web.Response:
        if request.method == "PUT":
            digest = self.add(reference, await request.read(), request.headers["Content-Type"])
            return web.Response(status=201, headers={"Docker-Content-Digest": digest})
        if reference not in self.manifests:
            return error(404, "MANIFEST_UNKNOWN", "manifest unknown")
        media_type, body = self.manifests[reference]
        return web.Response(
            body=body,
            content_type=media_type,
            headers={"Docker-Content-Digest": digest_of(body)},
        )

    def blob(self, request: web.Request, digest: str) -> web.Response:
        """All of a blob, or what ``Range`` asks for."""
        if digest not in self.blobs:
            return error(404, "BLOB_UNKNOWN", "blob unknown to registry")
        data = self.blobs[digest]
        wanted = re.fullmatch(r"bytes=(\d+)-", request.headers.get("Range", ""))
        if wanted is None:
            return web.Response(body=data)
        start = int(wanted[1])
        headers = {"Content-Range": f"bytes {start}-{len(data) - 1}/{len(data)}"}
        return web.Response(status=206, body=data[start:], headers=headers)

    # ------------------------------------------------------------------ who may ask

    def challenge(self, request: web.Request, **more: str) -> Mapping[str, str]:
        """What a refused request is told."""
        if self.auth == "basic":
            return {"WWW-Authenticate": 'Basic realm="registry"'}
        repository = re.match(r"/v2/(.+?)/(?:manifests|blobs|tags)/", request.path)
        actions = "pull" if request.method in ("GET", "HEAD") else "pull,push"
        parameters = {"realm": f"{self.url}/token", "service": "registry"}
        if repository:
            parameters["scope"] = f"repository:{repository[1]}:{actions}"
        told = ",".join(f'{key}="{value}"' for key, value in (parameters | more).items())
        return {"WWW-Authenticate": f"Bearer {told}"}

    def _unauthorized(self, request: web.Request) -> web.Response | None:
        kind, _, secret = request.headers.get("Authorization", "").partition(" ")
        if (
            not self.auth
            or (self.auth == "bearer" and kind == "Bearer" and secret in self.tokens)
            or (self.auth == "basic" and f"{kind} {secret}" == basic())
        ):
            return None
        return error(401, "UNAUTHORIZED", "authentication required", self.challenge(request))

    async def _token(self, request: web.Request) -> web.Response:
        form = await request.post()
        scope = " ".join(request.query.getall("scope", [])) or str(form.get("scope", ""))
        given = request.headers.get("Authorization")
        if given not in (None, basic()) or form.get("password", PASSWORD) != PASSWORD:
            return error(401, "UNAUTHORIZED", "incorrect username or password")
        return web.json_response({"token": self.give_token(scope), "expires_in": 300})

    def give_token(self, scope: str = "") -> str:
        token = f"token-{len(self.tokens)}"
        self.tokens[token] = scope
        return token


def basic(user: str = USER, password: str = PASSWORD) -> str:
    return f"Basic {b64encode(f'{user}:{password}'.encode()).decode()}"


def error(
    status: int, code: str, message: str, headers: Mapping[str, str] | None = None
) -> web.Response:
    """An error as the protocol has it."""
    body = {"errors": [{"code": code, "message": message}]}
    return web.json_response(body, status=status, headers=headers)


def breaks_after(registry: FaultyRegistry, count: int) -> Handler:
    """Sends so many bytes of a blob, then cuts the connection."""

    async def handler(request: web.Request) -> web.StreamResponse:
        whole = registry.blob(request, request.path.rpartition("/")[2])
        assert isinstance(whole.body, bytes)
        response = web.StreamResponse(status=whole.status, headers=whole.headers)
        response.content_length = len(whole.body)
        await response.prepare(request)
        await response.write(whole.body[:count])
        assert request.transport
        request.transport.close()
        return response

    return handler


@asynccontextmanager
async def running(registry: FaultyRegistry) -> AsyncIterator[FaultyRegistry]:
    """Serves on a free port."""
    app = web.Application(client_max_size=1 << 30)
    app.router.add_route("*", "/{path:.*}", registry.handle)
    runner = web.AppRunner(app, access_log=None, shutdown_timeout=0.1)
    await runner.setup()
    site = web.TCPSite(runner, registry.host, 0, ssl_context=registry.tls)
    await site.start()
    registry.port = runner.addresses[0][1]
    try:
        yield registry
    finally:
        await runner.cleanup()


@asynccontextmanager
async def speaking(
    talk: Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]],
    host: str = REGISTRY,
) -> AsyncIterator[str]:
    """A server that speaks no HTTP, or bad HTTP; gives its address."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            await talk(reader, writer)
        except (ConnectionError, asyncio.CancelledError):
            pass  # the client left
        finally:
            writer.close()

    server = await asyncio.start_server(serve, host, 0)
    async with server:
        yield f"{host}:{server.sockets[0].getsockname()[1]}"


@asynccontextmanager
async def client(
    clock: Clock | None = None, timing: Timing | None = None, **settings: object
) -> AsyncIterator[Registries]:
    """Our client, with no files of this machine."""
    given = RegistrySettings(**{"config_path": ()} | settings)
    async with Registries(
        given, clock or HastyClock(), random.Random(7), timing or Timing()
    ) as registries:
        yield registries


async def read(parts: AsyncIterator[bytes]) -> bytes:
    return b"".join([part async for part in parts])


@asynccontextmanager
async def tunnel(target: FaultyRegistry, asked: list[str]) -> AsyncIterator[str]:
    """A proxy that leads every ``CONNECT`` to one server on loopback, whatever host is named; gives its address.

    So a test has registries with names as public ones have, and nothing leaves this host.
    """

    async def pump(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while data := await reader.read(65536):
            writer.write(data)
            await writer.drain()
        writer.close()

    async def talk(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = await reader.readuntil(b"\r\n\r\n")
        asked.append(head.split()[1].decode())
        there = await asyncio.open_connection(target.host, target.port)
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        async with asyncio.TaskGroup() as group:
            group.create_task(pump(reader, there[1]))
            group.create_task(pump(there[0], writer))

    async with speaking(talk) as address:
        yield f"http://{address}"
