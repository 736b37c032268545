"""Reads the state and the local images of the swarm for a backup. Nothing is written to the leader's disk."""

import asyncio
import hashlib
import json
import tarfile
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator
from contextlib import aclosing
from typing import Final

from common.encoding.saved_cluster import SavedHead, pack_saved
from common.errors import SwarmdError, UnavailableError
from common.images.oci import OCI_INDEX, Descriptor, ImageManifest, layout_path, parse_manifest
from common.images.reference import id_prefix, parse_reference
from common.model.backup import ImageBackup
from common.model.node import Role
from common.protocol.byte_stream import ByteStream
from common.protocol.image_messages import SendBlob
from common.system.clock import Clock
from manager.cluster.forwarding.node_tunnel import DialBacks
from manager.data.backups.images import local_images
from manager.data.backups.interfaces import ImageUnavailableError
from manager.images.resolver import Resolved
from manager.images.sharing import ImageSharing
from manager.store.store import Store

READ_SECONDS_MAX: Final = 60.0
"""How long a node may take to send the next piece of a blob."""
HOLDERS_ASKED_MAX: Final = 4
_SETTLE_POLL_SECONDS: Final = 0.2


class LeaderSources:
    """The ``Sources`` of a leader."""

    def __init__(
        self, store: Store, images: Callable[[], ImageSharing], dial_backs: DialBacks, clock: Clock
    ) -> None:
        self._store, self._images, self._dial_backs, self._clock = store, images, dial_backs, clock

    async def settled(self) -> None:
        """Returns once the nodes have had the time to report their images to this leader."""
        while not self._images().is_settled():
            await self._clock.sleep(_SETTLE_POLL_SECONDS)

    def state_file(self) -> AsyncGenerator[bytes, None]:
        """The state as it is at this call, in the format of ``swarm snapshot save``."""
        state = self._store.state
        cluster = state.cluster()
        head = SavedHead(
            cluster_id=cluster.id if cluster else "",
            index=state.index,
            saved_at=state.time.to_calendar(self._clock.now()),
            objects=state.counts(),
        )
        return _in_thread(pack_saved(head, self._store.snapshot()))

    async def images(self, saved: Iterable[ImageBackup]) -> list[ImageBackup]:
        """The images that services need and no registry has; ``saved`` are those of earlier backups."""
        sharing = self._images()
        needs = await sharing.present_needs(with_history=False)
        return local_images(
            self._store.state, needs, sharing.catalog, sharing.resolver.is_local, list(saved)
        )

    async def image_file(self, image: ImageBackup) -> AsyncGenerator[bytes, None]:
        """An image as an OCI archive. Nodes supply only blobs, which are verified, and never names."""
        try:
            body, manifest = await self._manifest(image)
            yield _file("oci-layout", b'{"imageLayoutVersion":"1.0.0"}')
            yield _file("index.json", _index(image, manifest, body))
            yield _file(layout_path(image.digest), body)
            for blob in {one.digest: one for one in (manifest.config, *manifest.layers)}.values():
                yield _header(layout_path(blob.digest), blob.size)
                async with aclosing(self._blob(image, blob)) as pieces:
                    async for piece in pieces:
                        yield piece
                yield _padding(blob.size)
        except SwarmdError as error:
            raise ImageUnavailableError(str(error)) from error
        yield bytes(2 * tarfile.BLOCKSIZE)

    async def _manifest(self, image: ImageBackup) -> tuple[bytes, ImageManifest]:
        resolved = Resolved(name=parse_reference(f"{image.name}@{image.digest}"), is_local=True)
        body = (await self._images().resolver.manifest(resolved, image.digest, "")).body
        manifest = parse_manifest(body)
        if not isinstance(manifest, ImageManifest):
            raise ImageUnavailableError("it is an index of several images: push it to a registry")
        if image.id and not manifest.config.digest.startswith(f"sha256:{id_prefix(image.id)}"):
            raise ImageUnavailableError("a node has reported a different image under this ID")
        return body, manifest

    async def _blob(self, image: ImageBackup, blob: Descriptor) -> AsyncGenerator[bytes, None]:
        """If a node fails, the next one continues at the same offset. Managers are asked first."""
        nodes = self._store.state.nodes
        holders = {
            key
            for _, keys in self._images().catalog.find(image.digest)
            for key in keys
            if key in nodes
        }
        ordered = sorted(holders, key=lambda key: (nodes[key].spec.role is not Role.MANAGER, key))
        digest, offset, reason = hashlib.sha256(), 0, "no node that has it is connected"
        for node_id in ordered[:HOLDERS_ASKED_MAX]:
            try:
                stream = await self._open(node_id, blob.digest, offset)
                try:
                    while offset < blob.size:
                        piece = (await _read(stream))[: blob.size - offset]
                        digest.update(piece)
                        offset += len(piece)
                        yield piece
                finally:
                    stream.close()
            except UnavailableError as error:
                reason = str(error)
            else:
                break
        if offset < blob.size:
            raise ImageUnavailableError(reason)
        if f"sha256:{digest.hexdigest()}" != blob.digest:
            raise ImageUnavailableError(f"checksum mismatch in blob {blob.digest}")

    async def _open(self, node_id: str, digest: str, offset: int) -> ByteStream:
        def ask(node_id: str, request_id: str) -> None:
            self._images().post(
                node_id, SendBlob(request_id=request_id, digest=digest, offset=offset)
            )

        return ByteStream(await self._dial_backs.open(node_id, ask))


async def _read(stream: ByteStream) -> bytes:
    try:
        async with asyncio.timeout(READ_SECONDS_MAX):
            piece = await stream.read()
    except TimeoutError:
        piece = b""
    if not piece:
        raise UnavailableError("the node that has it stopped sending")
    return piece


async def _in_thread(pieces: Iterator[bytes]) -> AsyncGenerator[bytes, None]:
    while piece := await asyncio.to_thread(next, pieces, b""):
        yield piece


def _index(image: ImageBackup, manifest: ImageManifest, body: bytes) -> bytes:
    entry = {"mediaType": manifest.media_type, "digest": image.digest, "size": len(body)}
    named = [{**entry, "annotations": {"io.containerd.image.name": tag}} for tag in image.tags]
    return json.dumps(
        {"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": named or [entry]}
    ).encode()


def _file(name: str, data: bytes) -> bytes:
    return _header(name, len(data)) + data + _padding(len(data))


def _header(name: str, size: int) -> bytes:
    info = tarfile.TarInfo(name)
    info.size = size
    return info.tobuf()


def _padding(size: int) -> bytes:
    return bytes(-size % tarfile.BLOCKSIZE)
