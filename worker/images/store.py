"""The node's image store: connects its parts, and creates images by load, import, commit and build."""

import asyncio
import json
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from types import MappingProxyType
from typing import IO, Any

from common.aio.gather import gather_all
from common.errors import InvalidInputError
from common.events import EventLog
from common.images.oci import (
    DOCKER_LAYER_GZIP,
    Descriptor,
    ImageManifest,
    Platform,
    digest_of,
    manifest_of,
    parse_manifest,
)
from common.images.reference import Reference
from common.model.engine_json import rfc3339
from common.system.clock import Clock
from worker.images.archive import BadArchiveError, bad_archive
from worker.images.catalog import Image, ImageCatalog
from worker.images.commit import committed_config
from worker.images.compression import MAGIC_BYTES, is_compressed, plain
from worker.images.config import parse_config
from worker.images.content_store import ContentStore, NewImage, Workspace
from worker.images.events import image_event, labels_of
from worker.images.index_writer import IndexWriter
from worker.images.limits import DEFAULT_LIMITS, EXTRACT_CHUNK_BYTES, Limits
from worker.images.manifest import ArchivedImage, own_platform, read_images
from worker.images.platforms import check_linux
from worker.images.pruning import ImagePruner
from worker.images.repair import LayerRepair
from worker.images.spool import in_thread, spool
from worker.images.staging import Staging
from worker.images.tagging import ImageTagger, check_tags
from worker.images.unpacker.process import LayerFile, UnpackedLayer, unpackers_max

__all__ = ["Commit", "Image", "ImageStore"]

ARCHIVES_AT_A_TIME = 2
"""Archives of images that are read at the same time, once they are here; further ones wait."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Commit:
    """An image to be made from a container's changes."""

    parent_id: str
    settings: dict[str, Any]
    """The "config" part of its config."""
    name: Reference | None = None
    author: str = ""
    comment: str = ""
    created_by: str = ""


class ImageStore:
    """Names, configs and layers. ``open`` comes first; one store per directory."""

    def __init__(
        self,
        root: str,
        clock: Clock,
        events: EventLog,
        *,
        limits: Limits = DEFAULT_LIMITS,
        content: ContentStore | None = None,
        kept: Callable[[], frozenset[str]] = frozenset,
    ) -> None:
        """``kept`` gives the layers and blobs that are needed besides those of images: the build cache's."""
        self._clock, self._events, self.limits, self._kept = clock, events, limits, kept
        self._reading = asyncio.Semaphore(ARCHIVES_AT_A_TIME)
        self.content = content or ContentStore(root)
        self.catalog = catalog = ImageCatalog(self.content)
        self.writer = IndexWriter(catalog, self.content, clock)
        self.staging = Staging(catalog, self.content, clock, limits, kept)
        self.tagger = ImageTagger(catalog, self.writer, clock, events)
        self.pruner = ImagePruner(catalog, self.writer, self.staging, self.tagger, clock, events)
        self.repair = LayerRepair(catalog, self.content, self.writer, self.staging)

    async def open(self) -> None:
        """Reads what is on disk, removes what a crash left half done, and repairs damaged layers.

        Raises:
            SystemFailureError: the disk failed.
        """
        await self.writer.open(self._kept(), self.limits.layers)
        await self.repair.open()

    async def flush(self) -> None:
        """Makes the layers durable that no image has yet, and everything else on their file system.

        Raises:
            SystemFailureError: the disk failed.
        """
        async with self.catalog.lock:
            await in_thread(self.content.flush)

    def tell(self, action: str, image_id: str, name: str, **attributes: str) -> None:
        """An event that Docker's clients know."""
        labels = labels_of(self.catalog, image_id)
        image_event(self._events, action, image_id, labels, name=name, **attributes)

    async def load(
        self,
        chunks: AsyncIterator[bytes],
        platforms: Sequence[Platform] = (),
        *,
        sets_tags: bool = True,
    ) -> Sequence[ArchivedImage]:
        """Takes the images of a ``docker save`` or OCI archive, or those for ``platforms``; all of them or none.

        Raises:
            InvalidInputError: damaged, dangerous or too large; nothing was changed.
            SystemFailureError: the disk failed; nothing was changed.
        """
        async with self.staging.workspace() as workspace:
            archive = await self._spooled(chunks, workspace)
            async with self._reading:
                images = await in_thread(self.read_archive, archive, platforms)
                if not sets_tags:
                    images = [replace(image, names=()) for image in images]
                async with self._here(images) as blobs:
                    await self._unpack_all(workspace, archive, images, blobs)
                    new = await in_thread(lambda: {it.id: _new_image(it, blobs) for it in images})
                    names = {str(name): image.id for image in images for name in image.names}
                    await self.writer.publish(workspace, new, names)
        for image in images:
            self.tell("load", image.id, image.names[0].familiar if image.names else image.id)
        await self.tagger.share(name for image in images for name in image.names)
        return images

    async def import_(
        self,
        chunks: AsyncIterator[bytes],
        *,
        name: Reference | None,
        settings: Mapping[str, object] = MappingProxyType({}),
        message: str = "",
        platform: Platform | None = None,
    ) -> str:
        """Makes a one-layer image out of the tar of a root file system; gives its id.

        Raises:
            InvalidInputError: a tar that is damaged, dangerous or too large; nothing was changed.
            SystemFailureError: the disk failed; nothing was changed.
        """
        if name is not None and name.digest:
            raise InvalidInputError("cannot import digest reference")
        platform = platform or own_platform()
        check_linux(platform)
        check_tags([name] if name else [])
        async with self.staging.workspace() as workspace:
            layer = await self._unpack_one(chunks, workspace)
            now = rfc3339(self._clock.now())
            config_json = _imported_config(layer.diff_id, settings, message, now, platform)
            image_id = await self._publish_made(workspace, config_json, [_blob_of(layer)], name)
        self.tell("import", image_id, name.tagged().familiar if name else image_id)
        await self.tagger.share([name] if name else [])
        return image_id

    async def commit(self, chunks: AsyncIterator[bytes], wanted: Commit) -> str:
        """Makes an image out of another and one more layer, whose archive comes; gives its id.

        Raises:
            NotFoundError: the image that it stands on is not there.
            InvalidInputError: a config, name or layer that cannot be; nothing was changed.
            SystemFailureError: the disk failed; nothing was changed.
        """
        check_tags([wanted.name] if wanted.name else [])
        parent = self.catalog.inspect(wanted.parent_id)
        if len(parent.stored.layers) >= self.limits.layers:
            raise InvalidInputError(f"max depth exceeded: {self.limits.layers} layers")
        known = await in_thread(self.content.manifest, parent.stored)
        kept = [*parent.stored.layers, *(_digests(known.layers) if known else ())]
        async with self.staging.workspace() as workspace, self.staging.arrival(kept):
            layer = await self._unpack_one(chunks, workspace)
            config_json = committed_config(
                parent.config.raw,
                settings=wanted.settings,
                diff_ids=(*parent.stored.layers, layer.diff_id),
                author=wanted.author,
                comment=wanted.comment,
                created_by=wanted.created_by,
                now=rfc3339(self._clock.now()),
            )
            blobs = [*known.layers, _blob_of(layer)] if known else []
            image_id = await self._publish_made(
                workspace, config_json, blobs, wanted.name, parent=parent.id
            )
        if wanted.name is not None:
            self.tell("tag", image_id, wanted.name.tagged().familiar)
            await self.tagger.share([wanted.name])
        return image_id

    async def add_built(
        self, config_json: bytes, blobs: Sequence[Descriptor], names: Sequence[Reference]
    ) -> bytes:
        """Makes an image of layers that are here; gives its manifest, b"" where there are no ``blobs`` of them.

        Raises:
            InvalidInputError: a config that cannot be.
            SystemFailureError: the disk failed; nothing was changed.
        """
        check_tags([name for name in names if not name.digest])
        config = parse_config(config_json, layers_max=self.limits.layers)
        image_id = digest_of(config_json)
        manifest = manifest_of(config_json, blobs) if len(blobs) == len(config.diff_ids) else b""
        wanted = {str(name.tagged()): image_id for name in names}
        if not self.catalog.has(image_id) or not wanted.items() <= self.catalog.index.names.items():
            new = NewImage(config=config, config_json=config_json, manifest=manifest)
            async with self.staging.workspace() as workspace:
                await self.writer.publish(workspace, {image_id: new}, wanted)
        elif wanted:  # another node may have set these tags since
            await self.tagger.note_tags(wanted, self.catalog.index.images[image_id].manifest)
        self.tell("create", image_id, image_id)
        for name in names:
            self.tell("tag", image_id, name.tagged().familiar)
        await self.tagger.share(names)
        return manifest

    async def _spooled(self, chunks: AsyncIterator[bytes], workspace: Workspace) -> Path:
        archive = workspace.path / "archive"
        await spool(chunks, archive, bytes_max=self.limits.archive_bytes)
        return archive

    def read_archive(self, archive: Path, platforms: Sequence[Platform]) -> Sequence[ArchivedImage]:
        """The images that ``load`` would find. Replaces a compressed file by its content; call it in a thread."""
        with archive.open("rb") as file, bad_archive():
            if is_compressed(file.read(MAGIC_BYTES)):
                file.seek(0)
                _decompress(plain(file), archive, self.limits.archive_bytes)
        with archive.open("rb") as file, bad_archive():
            return read_images(file, self.limits, platforms)

    @asynccontextmanager
    async def _here(self, images: Iterable[ArchivedImage]) -> AsyncIterator[dict[str, Descriptor]]:
        """The blobs of those layers that are here. They stay until the end, even if their images are removed."""
        diff_ids = {key for image in images for key in image.config.diff_ids}
        async with self.staging.arrival(diff_ids):
            known = await in_thread(self.known_blobs)
            found = {key: known[key] for key in known.keys() & diff_ids}
            async with self.staging.arrival(blob.digest for blob in found.values()):
                yield await in_thread(self._still_here, found)

    def _still_here(self, blobs: Mapping[str, Descriptor]) -> dict[str, Descriptor]:
        return {
            key: blob
            for key, blob in blobs.items()
            if self.content.has_current_layer(key)
            and self.content.blobs.size(blob.digest) == blob.size
        }

    async def _unpack_all(
        self,
        workspace: Workspace,
        archive: Path,
        images: Sequence[ArchivedImage],
        blobs: dict[str, Descriptor],
    ) -> None:
        """Unpacks the layers whose blobs are not here yet, several at a time, and adds these."""
        wanted = {
            diff_id: blob
            for image in images
            for diff_id, blob in zip(image.config.diff_ids, image.layers, strict=True)
            if diff_id not in blobs
        }
        waiting = iter(wanted.items())

        async def unpack_next() -> None:
            for diff_id, blob in waiting:
                source = LayerFile(path=archive, start=blob.offset, size=blob.size)
                layer = await workspace.unpack(source, expected=diff_id, makes_blob=True)
                blobs[diff_id] = _blob_of(layer)

        await gather_all(unpack_next() for _ in range(unpackers_max()))

    def known_blobs(self) -> dict[str, Descriptor]:
        """The blobs of layers by diff id, of all images that have a manifest."""
        found: dict[str, Descriptor] = {}
        for image in self.catalog.index.images.values():
            manifest = self.content.manifest(image)
            if manifest is not None:
                found |= zip(image.layers, manifest.layers, strict=True)
        return found

    async def _unpack_one(
        self, chunks: AsyncIterator[bytes], workspace: Workspace
    ) -> UnpackedLayer:
        archive = await self._spooled(chunks, workspace)
        size = (await in_thread(archive.stat)).st_size
        return await workspace.unpack(LayerFile(path=archive, size=size), makes_blob=True)

    async def _publish_made(
        self,
        workspace: Workspace,
        config_json: bytes,
        blobs: Sequence[Descriptor],
        name: Reference | None,
        *,
        parent: str = "",
    ) -> str:
        config = parse_config(config_json, layers_max=self.limits.layers)
        manifest = manifest_of(config_json, blobs) if blobs else b""
        image_id = digest_of(config_json)
        new = NewImage(config=config, config_json=config_json, manifest=manifest, parent=parent)
        names = {str(name.tagged()): image_id} if name else {}
        await self.writer.publish(workspace, {image_id: new}, names)
        return image_id


def _decompress(source: IO[bytes], archive: Path, bytes_max: int) -> None:
    """Replaces a compressed archive by its content."""
    expanded, total = archive.with_suffix(".plain"), 0
    with expanded.open("xb") as out:
        while chunk := source.read(EXTRACT_CHUNK_BYTES):
            total += len(chunk)
            if total > bytes_max:
                raise BadArchiveError(f"the archive contains more than {bytes_max} bytes")
            out.write(chunk)
    expanded.rename(archive)


def _blob_of(layer: UnpackedLayer) -> Descriptor:
    return Descriptor(media_type=DOCKER_LAYER_GZIP, digest=layer.blob, size=layer.blob_size)


def _digests(blobs: Iterable[Descriptor]) -> list[str]:
    return [blob.digest for blob in blobs]


def _new_image(image: ArchivedImage, blobs: Mapping[str, Descriptor]) -> NewImage:
    """With the manifest that came with it, where its layers are those blobs; else with one of ours."""
    layers = [blobs[diff_id] for diff_id in image.config.diff_ids]
    manifest = manifest_of(image.config_json, layers)
    with suppress(InvalidInputError):  # it had none, or one that no registry would take
        known = parse_manifest(image.manifest)
        if isinstance(known, ImageManifest) and _digests(known.layers) == _digests(layers):
            manifest = image.manifest
    return NewImage(config=image.config, config_json=image.config_json, manifest=manifest)


def _imported_config(
    diff_id: str, settings: Mapping[str, object], message: str, now: str, platform: Platform
) -> bytes:
    comment = message or "Imported from -"
    return json.dumps(
        {
            "architecture": platform.architecture,
            **({"variant": platform.variant} if platform.variant else {}),
            "comment": comment,
            "config": dict(settings),
            "created": now,
            "history": [{"created": now, "comment": comment}],
            "os": "linux",
            "rootfs": {"type": "layers", "diff_ids": [diff_id]},
        }
    ).encode()
