"""A simulated node that gets an image and gives it to others; its disk and its network are modelled.

Everything else is the node's own: what it asks the managers, from whom it reads which piece, and what others may read.
"""

import asyncio
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass, replace
from pathlib import Path
from random import Random
from typing import Never

from typing_extensions import override

from common.errors import SwarmdError, UnavailableError
from common.ids import id_source
from common.images.oci import Descriptor, ImageManifest, digest_of, parse_manifest
from common.images.reference import Reference
from common.images.registry_auth import ANONYMOUS, Credentials
from common.protocol.byte_stream import ByteStream
from common.protocol.channel import Channel
from common.protocol.image_messages import BlobSource, HeldImage, ImageAnswer, layer_key
from common.system.clock import Clock
from worker.agent.image_requests import ImageRequests
from worker.images.blobs import Blobs
from worker.images.held import Held
from worker.images.pull import WRITE_BYTES
from worker.images.readable import Pull, ReadableBlob, ReadableBlobs
from worker.images.registry.client import Manifest
from worker.images.sharing.client import NodeBlobsClient
from worker.images.sharing.interfaces import PIECE_BYTES
from worker.images.sharing.rate import DEFAULT_RATE, ShareRate, bytes_per_second
from worker.images.sharing.reader import ReadAhead
from worker.images.sharing.server import WAIT_SECONDS_MAX, BlobServer
from worker.images.sharing.source import SwarmSource
from worker.images.unpacker.process import DownloadProgress

LATENCY_SECONDS = 0.0002
REGISTRY_READ_BYTES = 256 * 1024
_ZEROS = bytes(PIECE_BYTES)


class Link:
    """One direction of a network link: bytes wait until those before them have passed."""

    def __init__(self, rate: int) -> None:
        """``rate`` is in bytes a second."""
        self._rate, self._free_at, self.passed = rate, 0.0, 0

    def reserve(self, at: float, count: int) -> tuple[float, float]:
        """When so many bytes begin and end to pass that come at ``at``."""
        begin = max(at, self._free_at)
        self._free_at = begin + count / self._rate
        self.passed += count
        return begin, self._free_at


async def pass_through(up: Link, down: Link, count: int) -> None:
    """Returns when bytes have come through both links."""
    now = asyncio.get_running_loop().time()
    begin, sent = up.reserve(now, count)
    _, came = down.reserve(begin, count)
    await asyncio.sleep(max(sent, came) - now + LATENCY_SECONDS)


class _RegistryLink:
    """Implements ``worker.images.pull.Registries``: the registry as one node sees it."""

    wrong_max, is_local, origin = 1, False, ""

    def __init__(self, registry: Link, down: Link) -> None:
        self._registry, self._down = registry, down

    async def resolve(self, name: Reference, credentials: Credentials = ANONYMOUS) -> Descriptor:
        raise UnavailableError(f"the managers know {name.familiar}")

    async def manifest(self, name: Reference, credentials: Credentials = ANONYMOUS) -> Manifest:
        raise UnavailableError(f"the managers know {name.familiar}")

    async def blob(
        self,
        name: Reference,
        blob: Descriptor,
        credentials: Credentials = ANONYMOUS,
        *,
        offset: int = 0,
        mirrors: bool = True,
    ) -> AsyncGenerator[bytes, None]:
        while offset < blob.size:
            count = min(REGISTRY_READ_BYTES, blob.size - offset)
            await pass_through(self._registry, self._down, count)
            yield _ZEROS[:count]
            offset += count


class _Blobs(ReadableBlobs):
    """Blobs that take no place: only their sizes are known."""

    def __init__(self) -> None:
        super().__init__(Blobs(Path("/nonexistent")), Path, lambda _: False)
        self.stored: dict[str, int] = {}

    @override
    def has(self, digest: str) -> bool:
        return digest in self.stored or digest in self.verified()

    @override
    def _open(self, digest: str) -> ReadableBlob | None:
        downloads = (pull.downloads.get(digest) for pull in self._pulls)
        progress = next(filter(None, downloads), None)
        if progress is None and digest not in self.stored:
            return None
        size = progress.size if progress is not None else self.stored[digest]
        return ReadableBlob(size=size, read_at=_read_zeros, progress=progress)


async def _read_zeros(_offset: int, count: int) -> bytes:
    return _ZEROS[:count]


class _Client(NodeBlobsClient):
    """Reads from simulated nodes."""

    def __init__(self, reader: "SimulatedNode", nodes: Mapping[str, "SimulatedNode"]) -> None:
        super().__init__(_no_context, _no_relay, reader.clock)
        self._reader, self._nodes = reader, nodes

    @override
    async def _request(
        self,
        method: str,
        source: BlobSource,
        digest: str,
        seconds_max: float,
        start: int = 0,
        end: int = 0,
    ) -> tuple[Sequence[bytes], int]:
        try:
            return await self._nodes[source.node_id].give(self._reader, digest, start, end)
        except SwarmdError as error:
            raise UnavailableError(f"node {source.name}: {error}") from error


def _no_context() -> Never:
    raise AssertionError("simulated nodes need no TLS")


async def _no_relay(_node_id: str, _digest: str, _offset: int) -> ByteStream:
    raise UnavailableError("every simulated node can be reached")


@dataclass(frozen=True, slots=True, kw_only=True)
class Surroundings:
    """What all simulated nodes have in common."""

    clock: Clock
    rng: Random
    registry: Link
    rate: int
    """Bytes a second of a node's link, in each direction."""
    nodes: Mapping[str, "SimulatedNode"]


class SimulatedNode:
    """Implements ``worker.agent.image_requests.NodeImages`` as well."""

    def __init__(self, node_id: str, around: Surroundings) -> None:
        self.node_id, self.clock = node_id, around.clock
        self.up, self.down = Link(around.rate), Link(around.rate)
        self._requests = ImageRequests(self, around.clock, id_source(around.rng))
        self._blobs = _Blobs()
        self._blobs.on_change = self._requests.changed.ring
        self._share_rate = ShareRate(bytes_per_second(DEFAULT_RATE), around.clock)
        self._server = BlobServer(self._blobs, self._requests, self._share_rate, around.clock)
        self._client = _Client(self, around.nodes)
        self._registry = _RegistryLink(around.registry, self.down)
        self._images: dict[str, HeldImage] = {}
        self._manifests: dict[str, bytes] = {}

    async def serve(self, channel: Channel) -> Never:
        """The session with the leader."""
        await self._requests.serve(channel)

    def handle(self, message: ImageAnswer) -> None:
        """A message of the leader."""
        self._requests.handle(message)

    def load(self, name: Reference, body: bytes) -> None:
        """The image is here from the start, and in no registry."""
        digest, manifest = digest_of(body), parse_manifest(body)
        assert isinstance(manifest, ImageManifest)
        self._manifests[digest] = body
        self._store(manifest, HeldImage(id="", manifest=digest, names=(str(name),), is_local=True))

    def _store(self, manifest: ImageManifest, image: HeldImage) -> None:
        blobs = (manifest.config, *manifest.layers)
        self._blobs.stored |= {one.digest: one.size for one in blobs}
        self._images[manifest.config.digest] = replace(image, id=manifest.config.digest)

    # ------------------------------------------------------------------------------- giving

    async def held(self) -> Held:
        """What the leader is told."""
        digests = self._blobs.verified().union(self._blobs.stored)
        return Held(images=dict(self._images), layers=frozenset(map(layer_key, digests)))

    async def manifest(self, digest: str) -> bytes:
        """What was loaded here; others the leader knows from the registry."""
        return self._manifests.get(digest, b"")

    def keep(self, images: Sequence[str]) -> None:
        """Every node has a task."""

    async def give(
        self, reader: "SimulatedNode", digest: str, start: int, end: int
    ) -> tuple[Sequence[bytes], int]:
        """As ``BlobServer.answer``: what is here of a piece, or how much of the blob is. ``end`` 0 only asks for it."""
        await asyncio.sleep(LATENCY_SECONDS)
        await self._server._check(reader.node_id, digest)
        found = await self._blobs.open(digest)
        if found is None:
            raise UnavailableError(f"{digest} is not here")
        available = await found.available(start, WAIT_SECONDS_MAX) if end else 0
        count = min(end, available) - start
        if count <= 0:
            await asyncio.sleep(LATENCY_SECONDS)
            return (), available
        await self._share_rate.take(count)
        await pass_through(self.up, reader.down, count)
        return (_ZEROS[:count],), 0

    # ------------------------------------------------------------------------------ getting

    async def pull(self, name: Reference, task_id: str) -> None:
        """Gets a task's image."""
        source = SwarmSource(task_id, self._registry, self._requests, self._client, ReadAhead())
        resolved = await source.resolve(name)
        manifest = parse_manifest((await source.manifest(name.with_digest(resolved.digest))).body)
        assert isinstance(manifest, ImageManifest)
        with self._blobs.pull() as pull:
            config = manifest.config
            pull.expect_config(config.digest, config.size)
            pull.add_config(config.digest, await self._all_of(source, name, config))
            async with asyncio.TaskGroup() as group:
                for layer in manifest.layers:
                    group.create_task(self._download(source, pull, name, layer))
            names = (str(name), str(name.with_digest(resolved.digest)))
            self._store(manifest, HeldImage(id="", manifest=resolved.digest, names=names))
        source.end(self._blobs.has)

    async def _all_of(self, source: SwarmSource, name: Reference, blob: Descriptor) -> bytes:
        async with aclosing(source.blob(name, blob)) as pieces:
            return b"".join([piece async for piece in pieces])

    async def _download(
        self, source: SwarmSource, pull: Pull, name: Reference, layer: Descriptor
    ) -> None:
        """As ``Puller``: others can read what was written, which is so much at a time."""
        progress, size = DownloadProgress(layer.size), 0
        pull.add_download(layer.digest, progress)
        async with aclosing(source.blob(name, layer)) as pieces:
            async for piece in pieces:
                size += len(piece)
                if size - progress.available >= WRITE_BYTES:
                    progress.reach(size)
        progress.reach(size)
        pull.add_verified(layer.digest)
