"""Nodes that have blobs, and managers that know of it."""

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator, Collection
from dataclasses import dataclass, field

from common.errors import UnavailableError
from common.protocol.image_messages import BlobFound, BlobSource, ImageFound
from worker.images.sharing.interfaces import SlowError, UnreachableError
from worker.images.sharing.reader import LAST_SECONDS


def source(node_id: str, address: str = "10.0.0.1:7946") -> BlobSource:
    return BlobSource(node_id=node_id, name=f"name of {node_id}", address=address)


@dataclass
class FakeNode:
    """What one node gives, and what goes wrong with it."""

    blobs: dict[str, bytes] = field(default_factory=dict)
    is_unreachable: bool = False
    dies_after: int | None = None
    """Pieces that it gives before its connection breaks."""
    is_slow: bool = False
    """It gives a piece only where it has much time."""
    is_silent: bool = False
    """It gives nothing, however long one waits."""


class FakeNodes:
    """``worker.images.sharing.interfaces.NodeBlobs``."""

    def __init__(self, **nodes: FakeNode) -> None:
        self.nodes = nodes
        self.pieces: Counter[str] = Counter()
        """That each node has given."""
        self.under_way = self.most_under_way = 0
        self.relayed: Counter[str] = Counter()
        """Blobs that came through the managers, by node."""
        self.may_give = asyncio.Event()
        self.may_give.set()

    async def greet(self, source: BlobSource, digest: str) -> None:
        node = self.nodes[source.node_id]
        await asyncio.sleep(0)
        if node.is_unreachable:
            raise UnreachableError(f"{source.node_id} cannot be reached")
        if digest not in node.blobs:
            raise UnavailableError(f"{source.node_id} answers 404")

    async def piece(
        self, source: BlobSource, digest: str, start: int, count: int, seconds_max: float
    ) -> tuple[bytes, bytes]:
        self.under_way += 1
        self.most_under_way = max(self.most_under_way, self.under_way)
        try:
            await asyncio.sleep(0)
            await self.may_give.wait()
            return self._piece(source.node_id, digest, start, count, seconds_max)
        finally:
            self.under_way -= 1

    def _piece(
        self, node_id: str, digest: str, start: int, count: int, seconds: float
    ) -> tuple[bytes, bytes]:
        node = self.nodes[node_id]
        if node.is_silent or (node.is_slow and seconds < LAST_SECONDS):
            raise SlowError(f"{node_id} did not answer in time")
        if node.dies_after is not None and self.pieces[node_id] >= node.dies_after:
            raise UnavailableError(f"{node_id} broke off")
        self.pieces[node_id] += 1
        data = node.blobs[digest][start : start + count]
        return data[: count // 3], data[count // 3 :]

    async def through_managers(
        self, source: BlobSource, digest: str, offset: int
    ) -> AsyncGenerator[bytes, None]:
        node = self.nodes[source.node_id]
        if digest not in node.blobs:
            raise UnavailableError(f"{source.node_id} does not dial back")
        self.relayed[source.node_id] += 1
        yield node.blobs[digest][offset:]


class FakeManagers:
    """``worker.images.sharing.interfaces.ImageManagers``: they know all nodes, and one image."""

    def __init__(self, nodes: FakeNodes, image: ImageFound | None = None) -> None:
        self.nodes, self.image = nodes, image
        self.manifests: dict[str, bytes] = {}
        """Further ones, of the image's index."""
        self.is_away = False
        self.is_new = False
        """They do not know yet what any node needs."""
        self.asked: Counter[str] = Counter()
        self.dropped: list[str] = []
        self.named: list[tuple[str, str]] = []
        """Names that were asked for, each with the credentials."""
        self.pulls: set[str] = set()
        """By name, that are under way."""
        self.allowed = True
        self.addresses: dict[str, str] = {}

    async def find_image(self, task_id: str, manifest: str = "") -> ImageFound:
        self._ask("image")
        self.is_new = False
        if manifest and self.image is not None and manifest != self.image.digest:
            body = self.manifests[manifest]
            return ImageFound(request_id="", digest=manifest, body=body)
        return self.image or ImageFound(request_id="")

    async def find_named(
        self, image: str, registry_auth: str, *, pull_id: str = "", manifest: str = ""
    ) -> ImageFound:
        self.named.append((image, registry_auth))
        if pull_id:
            self.pulls.add(pull_id)
        return await self.find_image(pull_id, manifest)

    def end_pull(self, pull_id: str) -> None:
        self.pulls.discard(pull_id)

    async def find_blob(self, task_id: str, digest: str, avoid: Collection[str]) -> BlobFound:
        self._ask(digest)
        if self.is_new or (task_id.startswith("pull ") and task_id not in self.pulls):
            return BlobFound(request_id="", error="belongs to no image that this node needs")
        known = [one for one, node in self.nodes.nodes.items() if digest in node.blobs]
        found = [one for one in known if one not in avoid]
        if not found and self.image is not None and self.image.is_local:
            return BlobFound(request_id="", error="no node that has it can be reached")
        addresses = self.addresses
        sources = (source(one, addresses.get(one, "10.0.0.1:7946")) for one in found)
        return BlobFound(request_id="", sources=tuple(sources))

    async def may_serve(self, node_id: str, digest: str) -> bool:
        self._ask("may_serve")
        return self.allowed

    def drop_blobs(self, digests: Collection[str]) -> None:
        self.dropped += digests

    def _ask(self, what: str) -> None:
        self.asked[what] += 1
        if self.is_away:
            raise UnavailableError("cannot look up images: no manager is reachable")
