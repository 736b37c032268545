"""Nodes that pull one image at the same time: one fetches it from the registry, the others read along."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
from aiohttp import web

from common.cluster_listener import Access, Caller, ClusterEndpoint, ClusterListener
from common.errors import UnavailableError
from common.events import EventLog
from common.images.oci import ImageManifest, parse_manifest
from common.images.reference import parse_reference
from common.model.node import Role
from common.protocol.image_messages import BlobFound, BlobSource, ImageFound
from common.system.clock import SystemClock
from tests.support.archives import digest, file, tar
from tests.support.fake_nodes import FakeManagers, FakeNodes
from tests.support.fake_registries import FakeRegistries
from tests.support.local_node import until
from tests.support.pki import CLUSTER_ID, contexts, files_of, identity
from tests.support.privileges import needs_root
from worker.images.content_store import ContentStore
from worker.images.manifest import own_platform
from worker.images.pull import Puller
from worker.images.sharing.client import PATH, NodeBlobsClient
from worker.images.sharing.rate import ShareRate
from worker.images.sharing.reader import ReadAhead
from worker.images.sharing.server import BlobServer
from worker.images.sharing.source import SwarmSource
from worker.images.store import ImageStore

pytestmark = needs_root

LAYER = tar(file("noise", random.Random(1).randbytes(6_000_000)))
NAME = "reg.example/web:1"


class Line(FakeManagers):
    """Each node reads from those before it; the first one asks the registry."""

    def __init__(self) -> None:
        super().__init__(FakeNodes())
        self.waiting: list[BlobSource] = []

    def of(self, node_id: str) -> "LineOfNode":
        return LineOfNode(self, node_id)


class LineOfNode(FakeManagers):
    def __init__(self, line: Line, node_id: str) -> None:
        super().__init__(FakeNodes(), line.image)
        self._line, self._node_id = line, node_id

    async def find_blob(self, task_id, digest, avoid) -> BlobFound:
        self._ask(digest)
        ids = [one.node_id for one in self._line.waiting]
        earlier = self._line.waiting[: ids.index(self._node_id)]
        sources = tuple(one for one in earlier if one.node_id not in avoid)
        return BlobFound(request_id="", sources=sources)


class Node:
    """A node with a store, a server and a client of its own."""

    def __init__(self, root: Path, name: str, registry: FakeRegistries, line: Line) -> None:
        self.root, self.name, self.registry, self.line = root / name, name, registry, line
        self.tls = contexts(files_of(root / "tls", identity(name, Role.WORKER)))
        self.ahead = ReadAhead()

    async def start(self, stack: AsyncExitStack) -> "Node":
        clock = SystemClock()
        content = ContentStore(str(self.root), flush=lambda _path: None)
        self.store = ImageStore(str(self.root), clock, EventLog(clock), content=content)
        await self.store.open()
        self.puller = Puller(self.store, self.registry)
        server = BlobServer(self.puller.readable, self.line, ShareRate(0, clock), clock)

        async def handle(request: web.Request, caller: Caller) -> web.StreamResponse:
            return await server.answer(request, caller.identity.node_id)

        endpoints = [
            ClusterEndpoint(method=method, path=PATH, access=Access.NODE, handler=handle)
            for method in ("GET", "HEAD")
        ]
        self.listener = await stack.enter_async_context(
            ClusterListener("127.0.0.1:0", lambda: self.tls[0], CLUSTER_ID, endpoints)
        )
        self.client = await stack.enter_async_context(
            NodeBlobsClient(lambda: self.tls[1], _no_relay, clock)
        )
        address = f"127.0.0.1:{self.listener.port}"
        self.line.waiting.append(BlobSource(node_id=self.name, name=self.name, address=address))
        return self

    async def pull(self) -> str:
        """Where the image came from."""
        managers = self.line.of(self.name)
        source = SwarmSource("task", self.registry, managers, self.client, self.ahead)
        await self.puller.pull(parse_reference(NAME), platform=own_platform(), registries=source)
        assert self.store.catalog.inspect(NAME).config.diff_ids == (digest(LAYER),)
        return source.origin


async def _no_relay(node_id: str, digest: str, offset: int):
    raise UnavailableError("not in this test")


class SlowRegistry(FakeRegistries):
    """It gives half of the layer, and the rest only once it may."""

    def __init__(self) -> None:
        super().__init__()
        self.may_go_on = asyncio.Event()

    async def blob(self, name, blob, credentials=None, *, offset=0, mirrors=True):
        came = offset
        pieces = super().blob(name, blob, credentials, offset=offset, mirrors=mirrors)
        async for piece in pieces:
            if came > blob.size // 2 > 100_000:
                await self.may_go_on.wait()
            came += len(piece)
            yield piece


@pytest.fixture
async def nodes(tmp_path: Path) -> AsyncIterator[list[Node]]:
    registry, line = SlowRegistry(), Line()
    known = registry.add("1", [LAYER], pack=lambda data: data)
    body = registry.manifests["1"][1]
    line.image = ImageFound(request_id="", digest=known, body=body)
    async with AsyncExitStack() as stack:
        yield [await Node(tmp_path, name, registry, line).start(stack) for name in ("a", "b", "c")]


def layer_of(registry: FakeRegistries) -> str:
    manifest = parse_manifest(registry.manifests["1"][1])
    assert isinstance(manifest, ImageManifest)
    return manifest.layers[0].digest


def has_half(node: Node) -> bool:
    came = node.store.content.blobs.downloaded(layer_of(node.registry))
    return came is not None and came > 2_000_000


async def test_the_registry_sends_each_layer_once(nodes: list[Node]) -> None:
    registry = nodes[0].registry
    async with asyncio.TaskGroup() as group:
        pulls = [group.create_task(node.pull()) for node in nodes]
        await until(lambda: all(map(has_half, nodes)))  # long before any has all of it
        assert not any(pull.done() for pull in pulls)
        registry.may_go_on.set()

    assert set(registry.asked.values()) == {1}
    assert [pull.result() for pull in pulls[:2]] == ["reg.example", "a"]
    assert set(pulls[2].result().split(", ")) <= {"a", "b"}


async def test_others_go_on_at_once_where_the_first_one_is_killed(nodes: list[Node]) -> None:
    first, *others = nodes
    leading = asyncio.ensure_future(first.pull())
    following = [asyncio.ensure_future(node.pull()) for node in others]
    await until(lambda: all(map(has_half, nodes)))

    await first.listener.__aexit__(None, None, None)
    leading.cancel()
    await asyncio.wait([leading])
    first.registry.may_go_on.set()

    async with asyncio.timeout(10):
        origins = await asyncio.gather(*following)
    assert "reg.example" in origins[0]  # it was the next in line
    assert min(first.registry.offsets[2:]) > 2_000_000  # nothing comes twice

    assert await first.pull() == "reg.example"  # it goes on where it was
    assert first.registry.offsets[-1] > 2_000_000
