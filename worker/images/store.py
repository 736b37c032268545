"""The node's images: list, inspect, load, tag, commit, prune and remove."""

import asyncio
import json
import logging
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Collection,
    Iterable,
    Mapping,
    Sequence,
)
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from types import MappingProxyType
from typing import IO, Any

from common.aio.gather import gather_all
from common.errors import ConflictError, InvalidInputError, SystemFailureError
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
from common.images.reference import Reference, id_prefix, parse_reference
from common.model.engine_json import rfc3339
from common.system.clock import Clock
from worker.images.archive import BadArchiveError, bad_archive
from worker.images.blobs import PARTIAL_SECONDS_MAX
from worker.images.commit import committed_config
from worker.images.compression import MAGIC_BYTES, is_compressed, plain
from worker.images.config import ImageConfig, ResolvedImage, parse_config
from worker.images.content_store import ContentStore, Index, NewImage, StoredImage, Workspace
from worker.images.limits import DEFAULT_LIMITS, EXTRACT_CHUNK_BYTES, Limits
from worker.images.lookup import Lookup, reference_or_none
from worker.images.manifest import ArchivedImage, own_platform, read_images
from worker.images.pending_tags import PendingTag, PendingTags, with_changes, with_removals, without
from worker.images.platforms import check_linux
from worker.images.removal import Removed, Usage, removal_of, spare_names
from worker.images.spool import in_thread, spool
from worker.images.unpacker.process import LayerFile, UnpackedLayer, Unpackers, unpackers_max
from worker.kernel.fs.directory_trees import remove_tree

log = logging.getLogger("swarmd.images")

ARCHIVES_AT_A_TIME = 2
"""Archives of images that are read at the same time, once they are here; further ones wait."""
SHORT_ID_LENGTH = 12
EVENTS_PER_TURN = 200


@dataclass(frozen=True, slots=True, kw_only=True)
class Image:
    """An image as it is listed and inspected."""

    stored: StoredImage
    config: ImageConfig
    names: tuple[Reference, ...]
    containers: int
    """How many containers are made from it."""
    container_ids: tuple[str, ...] = ()

    @property
    def tags(self) -> tuple[Reference, ...]:
        """The names with a tag; an image without any is "dangling"."""
        return tuple(name for name in self.names if name.tag)

    @property
    def digests(self) -> tuple[Reference, ...]:
        """The names by which registries have it: a repository, and the digest of its manifest there."""
        return tuple(name for name in self.names if name.digest)

    @property
    def id(self) -> str:
        """Digest of its config."""
        return self.stored.id

    @property
    def created(self) -> float:
        """When it was built; if its config does not say, when it came to this node."""
        return self.config.created if self.config.raw.get("created") else self.stored.added_at


@dataclass(frozen=True, slots=True, kw_only=True)
class Loaded:
    """An image loaded from an archive."""

    id: str
    names: tuple[Reference, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Pruned:
    """What a prune has removed."""

    removed: tuple[Removed, ...] = ()
    bytes_freed: int = 0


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


@dataclass(frozen=True, slots=True, kw_only=True)
class BuiltLayer:
    """A layer that was made by a build, outside of the store."""

    diff_id: str
    size_bytes: int
    files: Path
    """The directory of its files, as overlayfs has them."""
    blob: Descriptor
    archive: Path
    """The blob's file."""


async def _share_no_tags(_names: Sequence[str]) -> None:
    """Outside of a swarm."""


async def _need_none(_images: Sequence[Image]) -> Collection[str]:
    return ()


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
        self._clock, self._events, self.limits = clock, events, limits
        self.content = content or ContentStore(root)
        self._kept = kept
        self._lookup = Lookup(Index())
        self._configs: dict[str, ImageConfig] = {}
        self._held: dict[str, set[str]] = {}  # image id -> ids of its containers
        self._image_of: dict[str, str] = {}  # container id -> image id
        self._arriving: dict[object, frozenset[str]] = {}  # an image being brought -> what it has
        self._reading = asyncio.Semaphore(ARCHIVES_AT_A_TIME)
        self._unpackers = asyncio.Semaphore(unpackers_max())
        self._writing = asyncio.Lock()  # one change of the index at a time
        self.on_change: Callable[[], None] = lambda: None
        """Called after each change of the index."""
        self.share_tags: Callable[[Sequence[str]], Awaitable[None]] = _share_no_tags
        """Waits until the swarm has stored the changes of these tags; called before a client gets its answer."""
        self.warn_of_tags: Callable[[Sequence[str]], str] = lambda _: ""
        """The warning if the swarm has not stored some of these tags."""
        self.find_needed: Callable[[Sequence[Image]], Awaitable[Collection[str]]] = _need_none
        """The ids of those images that services need: a prune leaves them."""

    async def open(self) -> None:
        """Reads what is on disk and removes what a crash left half done.

        Raises:
            SystemFailureError: the disk or what is on it is damaged.
        """
        index = await in_thread(self.content.open, self._clock.now(), self._kept())
        for image_id in index.images:
            data = await in_thread(self.content.config_json, image_id)
            try:
                self._configs[image_id] = parse_config(data, layers_max=self.limits.layers)
            except BadArchiveError as error:
                extra = {"image": image_id}
                log.warning("image cannot be read and is forgotten: %s", error, extra=extra)
        self._lookup = Lookup(index.only(self._configs))

    # ------------------------------------------------------------------------------- reading

    @property
    def index(self) -> Index:
        """All images and their names; another object after each change."""
        return self._lookup.index

    @property
    def pending_tags(self) -> PendingTags:
        """The changes of tags that the managers have not stored yet."""
        return self.index.pending_tags

    def resolve(self, reference: str) -> ResolvedImage:
        """Finds an image by name:tag, name@digest or id.

        Raises:
            NotFoundError: "No such image: x:1".
        """
        stored = self._lookup.find(reference, for_container=True)
        config = self._configs[stored.id]
        return ResolvedImage(
            id=stored.id,
            layers=self.content.lower_directories(stored.layers),
            entrypoint=config.entrypoint,
            cmd=config.cmd,
            env=config.env,
            working_dir=config.working_dir,
            user=config.user,
            stop_signal=config.stop_signal,
            volumes=config.volumes,
            healthcheck=config.healthcheck,
            labels=config.labels,
            exposed_ports=config.exposed_ports,
        )

    def all(self) -> Sequence[Image]:
        """All images, the newest first."""
        newest_first = sorted(
            self._lookup.listed.values(), key=lambda image: (-image.added_at, image.id)
        )
        return list(map(self._view, newest_first))

    def inspect(self, reference: str) -> Image:
        """One image; by its full id also one that was removed and is kept for its containers.

        Raises:
            NotFoundError: "No such image: x:1".
        """
        return self._view(self._lookup.find(reference, for_container=True))

    def listed(self, reference: str) -> Image:
        """One image, as a user may name it.

        Raises:
            NotFoundError: "No such image: x:1".
        """
        return self._view(self._lookup.find(reference))

    def _view(self, stored: StoredImage) -> Image:
        return Image(
            stored=stored,
            config=self._configs[stored.id],
            names=self._lookup.references_of(stored.id),
            containers=len(self._held.get(stored.id, ())),
            container_ids=tuple(self._held.get(stored.id, ())),
        )

    async def manifest_of(self, image_id: str) -> tuple[bytes, ImageManifest]:
        """An image's manifest, as it is and as it reads; all that it names is here.

        Raises:
            NotFoundError: "No such image: x:1".
            ConflictError: only its unpacked layers are here.
        """
        async with self._writing:  # else it could be removed between two reads
            stored = self._lookup.find(image_id)
            found = await in_thread(self.content.manifest, stored)
            if found is not None:
                return await in_thread(self.content.blobs.read, stored.manifest), found
        raise ConflictError(
            f"image {stored.id[7:19]} was stored by a release of swarmd that kept no archives of its layers",
            hint="load or pull it again; or `swarmctl create` a container of it, and `export` and `import` that",
        )

    async def stored_manifest(self, name: Reference) -> bytes:
        """The manifest or index with this digest, if an image has it from this repository; else b""."""
        if not self._lookup.has_manifest(name):
            return b""
        try:
            return await in_thread(self.content.blobs.read_if_stored, name.digest)
        except SystemFailureError as error:
            log.warning("a stored manifest is downloaded again: %s", error)
            return b""

    async def config_json(self, image_id: str) -> bytes:
        """An image's config as it was digested.

        Raises:
            NotFoundError: "No such image: x:1".
        """
        async with self._writing:
            return await in_thread(self.content.config_json, self._lookup.find(image_id).id)

    def config_of(self, image_id: str) -> ImageConfig:
        """The config of an image that is here, by its full id."""
        return self._configs[image_id]

    def layer_sizes(self, image_id: str) -> Sequence[int]:
        """Bytes in each layer of an image, lowest first."""
        return [self.content.layer_size(layer) for layer in self.index.images[image_id].layers]

    def has(self, image_id: str) -> bool:
        """Whether an image is here, by its full id."""
        return image_id in self._lookup.listed

    def is_manifest(self, digest: str) -> bool:
        """Whether this is the digest of an image's manifest or index."""
        return digest in self._lookup.manifests

    def has_name(self, text: str) -> bool:
        """Whether this is an image's name, and not (the beginning of) an id."""
        name = reference_or_none(text)
        return name is not None and bool(self.id_of(name))

    def id_of(self, name: Reference) -> str:
        """The image that has exactly this name; "" where none has."""
        return self.index.names.get(name.key, "")

    # -------------------------------------------------------------------------------- in use

    def hold(self, image_id: str, container_id: str) -> None:
        """Keeps an image from being removed while a container is made from it."""
        self.release(container_id)
        self._image_of[container_id] = image_id
        self._held.setdefault(image_id, set()).add(container_id)

    def release(self, container_id: str) -> None:
        """Ends what ``hold`` began."""
        image_id = self._image_of.pop(container_id, "")
        if image_id:
            self._held[image_id].remove(container_id)
            if not self._held[image_id]:
                del self._held[image_id]

    # ------------------------------------------------------------------------------ bringing

    async def load(
        self, chunks: AsyncIterator[bytes], platforms: Sequence[Platform] = ()
    ) -> Sequence[Loaded]:
        """Takes the images of a ``docker save`` or OCI archive, or those for ``platforms``; all of them or none.

        Raises:
            InvalidInputError: damaged, dangerous or too large; nothing was changed.
            SystemFailureError: the disk failed; nothing was changed.
        """
        async with self.workspace() as workspace:
            archive = await self._spooled(chunks, workspace)
            async with self._reading:
                images = await self._load(workspace, archive, platforms)
        loaded = [Loaded(id=image.id, names=image.names) for image in images]
        for image in loaded:
            self.tell("load", image.id, image.names[0].familiar if image.names else image.id)
        await self._share(name for image in loaded for name in image.names)
        return loaded

    async def _load(
        self, workspace: Workspace, archive: Path, platforms: Sequence[Platform]
    ) -> Sequence[ArchivedImage]:
        images = await in_thread(self._read_archive, archive, platforms)
        async with self._here({key for image in images for key in image.config.diff_ids}) as blobs:
            await self._unpack_all(workspace, archive, images, blobs)
            new = await in_thread(lambda: {image.id: _new_image(image, blobs) for image in images})
            names = {str(name): image.id for image in images for name in image.names}
            await self.publish(workspace, new, names)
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
        _check_tags([name] if name else [])
        async with self.workspace() as workspace:
            layer = await self._unpack_one(chunks, workspace)
            now = rfc3339(self._clock.now())
            config_json = _imported_config(layer.diff_id, settings, message, now, platform)
            image_id = await self._publish_made(workspace, config_json, [_blob_of(layer)], name)
        self.tell("import", image_id, name.tagged().familiar if name else image_id)
        await self._share([name] if name else [])
        return image_id

    async def commit(self, chunks: AsyncIterator[bytes], wanted: Commit) -> str:
        """Makes an image out of another and one more layer, whose archive comes; gives its id.

        Raises:
            NotFoundError: the image that it stands on is not there.
            InvalidInputError: a config, name or layer that cannot be; nothing was changed.
            SystemFailureError: the disk failed; nothing was changed.
        """
        _check_tags([wanted.name] if wanted.name else [])
        below = self._lookup.find(wanted.parent_id, for_container=True)
        if len(below.layers) >= self.limits.layers:
            raise InvalidInputError(f"max depth exceeded: {self.limits.layers} layers")
        raw = self._configs[below.id].raw
        known = await in_thread(self.content.manifest, below)
        kept = [*below.layers, *(_digests(known.layers) if known else ())]
        async with self.workspace() as workspace, self.arrival(kept):
            layer = await self._unpack_one(chunks, workspace)
            config_json = committed_config(
                raw,
                settings=wanted.settings,
                diff_ids=(*below.layers, layer.diff_id),
                author=wanted.author,
                comment=wanted.comment,
                created_by=wanted.created_by,
                now=rfc3339(self._clock.now()),
            )
            blobs = [*known.layers, _blob_of(layer)] if known else []
            image_id = await self._publish_made(
                workspace, config_json, blobs, wanted.name, parent=below.id
            )
        if wanted.name is not None:
            self.tell("tag", image_id, wanted.name.tagged().familiar)
            await self._share([wanted.name])
        return image_id

    @asynccontextmanager
    async def workspace(
        self, unpackers_left: asyncio.Semaphore | None = None
    ) -> AsyncIterator[Workspace]:
        """A place where layers are prepared, removed in the end. An ``arrival`` ends before it.

        ``unpackers_left`` is for layers that come slowly: they share it and hold up no archive that is here.
        """
        path = await in_thread(self.content.new_directory)
        try:
            async with Unpackers(self.limits, unpackers_left or self._unpackers) as unpackers:
                yield Workspace(path, unpackers)
        except BaseException:
            await asyncio.shield(
                self.sweep()
            )  # what has left it already for an image that is not to be
            raise
        finally:
            await asyncio.shield(in_thread(remove_tree, str(path)))

    @asynccontextmanager
    async def arrival(self, digests: Iterable[str]) -> AsyncIterator[None]:
        """Keeps layers and blobs from being swept until an index names them; begins between two sweeps."""
        token, wanted = object(), frozenset(digests)
        async with self._writing:
            self._arriving[token] = wanted
        try:
            yield
        finally:
            del self._arriving[token]

    async def adopt_layer(self, layer: BuiltLayer) -> None:
        """Moves a layer and its blob into the store. They stay while ``arrival`` or ``kept`` names them.

        Raises:
            SystemFailureError: the disk failed.
        """

        def adopt() -> None:
            self.content.adopt_files(layer.diff_id, layer.files, layer.size_bytes)
            self.content.blobs.add(layer.blob.digest, layer.archive)

        await in_thread(adopt)

    async def add_built(
        self, config_json: bytes, blobs: Sequence[Descriptor], names: Sequence[Reference]
    ) -> bytes:
        """Makes an image of layers that are here; gives its manifest, b"" where there are no ``blobs`` of them.

        Raises:
            InvalidInputError: a config that cannot be.
            SystemFailureError: the disk failed; nothing was changed.
        """
        _check_tags([name for name in names if not name.digest])
        config = parse_config(config_json, layers_max=self.limits.layers)
        image_id = digest_of(config_json)
        manifest = manifest_of(config_json, blobs) if len(blobs) == len(config.diff_ids) else b""
        wanted = {str(name.tagged()): image_id for name in names}
        if not self.has(image_id) or not wanted.items() <= self.index.names.items():
            new = NewImage(config=config, config_json=config_json, manifest=manifest)
            async with self.workspace() as workspace:
                await self.publish(workspace, {image_id: new}, wanted)
        elif wanted:  # another node may have set these tags since
            await self._note_tags(wanted, self.index.images[image_id].manifest)
        self.tell("create", image_id, image_id)
        for name in names:
            self.tell("tag", image_id, name.tagged().familiar)
        await self._share(names)
        return manifest

    @asynccontextmanager
    async def sending(self, manifests: Mapping[str, ImageManifest]) -> AsyncIterator[None]:
        """Keeps the layers of images, by their ids, while they are sent, even if the images are removed meanwhile.

        Raises:
            NotFoundError: "No such image: sha256:…": it is gone already.
        """
        layers = [layer.digest for manifest in manifests.values() for layer in manifest.layers]
        try:
            async with self.arrival(layers):
                for image_id in manifests:
                    self._lookup.find(image_id)
                yield
        finally:
            if not manifests.keys() <= self.index.images.keys():
                await self.sweep()

    async def _spooled(self, chunks: AsyncIterator[bytes], workspace: Workspace) -> Path:
        archive = workspace.path / "archive"
        await spool(chunks, archive, bytes_max=self.limits.archive_bytes)
        return archive

    def _read_archive(
        self, archive: Path, platforms: Sequence[Platform]
    ) -> Sequence[ArchivedImage]:
        with archive.open("rb") as file, bad_archive():
            if is_compressed(file.read(MAGIC_BYTES)):
                file.seek(0)
                _decompress(plain(file), archive, self.limits.archive_bytes)
        with archive.open("rb") as file, bad_archive():
            return read_images(file, self.limits, platforms)

    @asynccontextmanager
    async def _here(self, diff_ids: set[str]) -> AsyncIterator[dict[str, Descriptor]]:
        """The blobs of those layers that are here. They stay until the end, even if their images are removed."""
        async with self.arrival(diff_ids):
            known = await in_thread(self.known_blobs)
            found = {key: known[key] for key in known.keys() & diff_ids}
            async with self.arrival(blob.digest for blob in found.values()):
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
        for image in self.index.images.values():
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
        await self.publish(workspace, {image_id: new}, names)
        return image_id

    async def publish(
        self,
        workspace: Workspace,
        images: Mapping[str, NewImage],
        names: Mapping[str, str],
        indexes: Iterable[bytes] = (),
    ) -> None:
        """Makes layers, blobs, configs and at last the index permanent.

        ``indexes`` are those of a registry that names with a digest may lead to.

        Raises:
            SystemFailureError: the disk failed; the images are not there.
        """
        async with self._writing:
            now = self._clock.now()

            def commit() -> None:
                for body in indexes:
                    self.content.blobs.write(body)
                self.content.publish(workspace, images)
                stored = dict(self.index.images)
                for key, new in images.items():
                    old = stored.get(key)
                    stored[key] = StoredImage(
                        id=key,
                        layers=new.config.diff_ids,
                        size_bytes=sum(map(self.content.layer_size, new.config.diff_ids)),
                        added_at=old.added_at if old else now,
                        tagged_at=now if key in names.values() else 0.0,
                        manifest=self._manifest_digest(old, new),
                        parent=new.parent or (old.parent if old else ""),
                        is_local=self._is_local(old, new),
                    )
                self._configs.update({key: new.config for key, new in images.items()})
                made = {
                    name: PendingTag(at=now, digest=stored[key].manifest)
                    for name, key in names.items()
                    if images[key].is_local is None and "@" not in name
                }
                pending = with_changes(self._pending_after_pull(names), made)
                self._write_index(
                    Index(images=stored, names={**self.index.names, **names}, pending_tags=pending)
                )

            await in_thread(commit)
            self.on_change()

    def _manifest_digest(self, old: StoredImage | None, new: NewImage) -> str:
        """An image that is loaded or built again keeps its manifest: tags and services refer to that digest."""
        if old is not None and (
            not new.manifest or (new.is_local is None and self.content.manifest(old) is not None)
        ):
            return old.manifest
        return digest_of(new.manifest) if new.manifest else ""

    def _pending_after_pull(self, names: Mapping[str, str]) -> PendingTags:
        """A tag that a pull moves to another image no longer means what was set here."""
        moved = (name for name, key in names.items() if self.index.names.get(name, key) != key)
        return with_removals(self.pending_tags, moved, self._clock.now())

    def _is_local(self, old: StoredImage | None, new: NewImage) -> bool:
        """An image that a registry has stays one."""
        if old is None or not any("@" in name for name in self._lookup.names_of(old.id)):
            return bool(new.is_local)
        return old.is_local and new.is_local is not False

    # ------------------------------------------------------------------------------- changing

    async def tag(self, reference: str, name: Reference) -> None:
        """Gives an image one more name; a name that another image had moves to this one.

        Raises:
            NotFoundError: "No such image: x:1".
            InvalidInputError: the name has a digest, or looks like one.
        """
        _check_tags([name])
        async with self._writing:
            stored = replace(self._lookup.find(reference), tagged_at=self._clock.now())
            change = PendingTag(at=stored.tagged_at, digest=stored.manifest)
            await self._replace_index(
                Index(
                    images={**self.index.images, stored.id: stored},
                    names={**self.index.names, name.key: stored.id},
                    pending_tags=with_changes(self.pending_tags, {name.key: change}),
                )
            )
        self.tell("tag", stored.id, name.tagged().familiar)
        await self._share([name])

    async def note_pushed(self, name: Reference, digest: str) -> None:
        """A tag was pushed: from now on its registry says what it means in the swarm."""
        await self._note_tags([name.key], digest, is_pushed=True)
        await self._share([name])

    async def _note_tags(
        self, names: Iterable[str], digest: str, *, is_pushed: bool = False
    ) -> None:
        async with self._writing:
            change = PendingTag(at=self._clock.now(), digest=digest, is_pushed=is_pushed)
            pending = with_changes(self.pending_tags, dict.fromkeys(names, change))
            await self._replace_index(replace(self.index, pending_tags=pending))

    async def _share(self, names: Iterable[Reference]) -> None:
        await self.share_tags([name.key for name in names])

    def tag_warnings(self, names: Iterable[Reference]) -> list[str]:
        """For the client that has just set these tags: a warning if the wait for the swarm was given up."""
        warning = self.warn_of_tags([name.key for name in names])
        return [warning] if warning else []

    async def forget_pending(self, stored: PendingTags) -> None:
        """The managers have stored these changes of tags.

        Raises:
            SystemFailureError: the disk failed.
        """
        async with self._writing:
            pending = without(self.pending_tags, stored)
            await in_thread(self._write_index, replace(self.index, pending_tags=pending))

    async def name(
        self, image_id: str, names: Iterable[Reference], *, is_local: bool = False
    ) -> None:
        """Gives an image further names, tags and digests, which a registry knows unless they are local.

        Raises:
            NotFoundError: "No such image: x:1".
        """
        async with self._writing:
            stored = self._lookup.find(image_id)
            new = {name.key: image_id for name in names}
            is_local = is_local and stored.is_local
            if new.items() <= self.index.names.items() and is_local == stored.is_local:
                return
            stored = replace(stored, tagged_at=self._clock.now(), is_local=is_local)
            await self._replace_index(
                Index(
                    images={**self.index.images, image_id: stored},
                    names={**self.index.names, **new},
                    pending_tags=self._pending_after_pull(new),
                )
            )

    async def remove(
        self,
        reference: str,
        *,
        force: bool,
        is_running: Callable[[str], bool],
        prunes_parents: bool = False,
    ) -> Sequence[Removed]:
        """Takes a name away and, with the last one, the image. ``is_running`` says it of a container.

        ``prunes_parents``: also the images that it was committed from, if they have no name and nothing needs them.

        Raises:
            NotFoundError: "No such image: x:1".
            ConflictError: a container is made from it, or it has several names and no force was asked.
        """
        async with self._writing:
            parent = self._lookup.find(reference).parent
            removed = [*await self._remove(reference, force=force, is_running=is_running)]
            if await self._drop_released() or removed[-1].deleted:
                await self._sweep()
        await self._share(parse_reference(item.untagged) for item in removed if item.untagged)
        if prunes_parents and removed[-1].deleted:
            removed += await self._prune_parents(parent)
        return removed

    async def _prune_parents(self, image_id: str) -> Sequence[Removed]:
        removed: list[Removed] = []
        while self._is_unused_parent(image_id):
            image = self.listed(image_id)
            if image_id in await self.find_needed([image]):
                break
            async with self._writing:
                if self._is_unused_parent(image_id):
                    removed += await self._remove(image_id, force=False, is_running=lambda _: True)
                    await self._sweep()
            image_id = image.stored.parent
        return removed

    def _is_unused_parent(self, image_id: str) -> bool:
        return (
            self.has(image_id)
            and not self._lookup.names_of(image_id)
            and image_id not in self._held
            and all(image.parent != image_id for image in self._lookup.listed.values())
        )

    async def _drop_released(self) -> bool:
        """Forgets removed images whose last container is gone; gives whether there were any."""
        removed = self.index.images.keys() - self._lookup.listed.keys()
        released = removed - self._held.keys()
        if released:
            await self._replace_index(self.index.only(self.index.images.keys() - released))
            for image_id in released:
                del self._configs[image_id]
        return bool(released)

    async def _remove(
        self, reference: str, *, force: bool, is_running: Callable[[str], bool]
    ) -> Sequence[Removed]:
        stored = self._lookup.find(reference)
        prefix = id_prefix(reference)
        by_id = prefix is not None and stored.id[7:].startswith(prefix)
        name = None if by_id else reference_or_none(reference)
        users = sorted(self._held.get(stored.id, ()))
        verdict = removal_of(
            image_id=stored.id,
            reference=reference,
            name=name.key if name else "",
            names=self._lookup.names_of(stored.id),
            users=[Usage(container_id=key, running=is_running(key)) for key in users],
            force=force,
        )
        if isinstance(verdict, str):
            raise ConflictError(verdict)
        await self._forget(stored, verdict)
        return verdict

    async def prune(
        self, wanted: Callable[[Image], bool], used_names: Collection[str] = ()
    ) -> Pruned:
        """Removes those of the wanted images that no container or service needs, and downloads that were broken off.

        Those that only containers need lose their spare tags; ``used_names`` are the keys of the names that
        containers were created with.

        Raises:
            SystemFailureError: the disk failed; some may be gone.
        """
        removed: list[Removed] = []
        unneeded = await self._unneeded(wanted)
        async with self._writing:
            for image_id, names in unneeded.items():
                if not self.has(image_id) or (image := self.listed(image_id)).names != names:
                    continue
                if image.id not in self._held:
                    removed += await self._remove(image.id, force=True, is_running=lambda _: True)
                elif spare := spare_names(image.names, used_names):
                    untagged = [Removed(untagged=name.familiar) for name in spare]
                    await self._forget(image.stored, untagged)
                    removed += untagged
            await self._drop_released()
            freed = await self._sweep(downloads_seconds_max=0.0)
        self._events.tell("image", "prune", "", {"reclaimed": str(freed)})
        return Pruned(removed=tuple(removed), bytes_freed=freed)

    async def _unneeded(self, wanted: Callable[[Image], bool]) -> dict[str, tuple[Reference, ...]]:
        """The wanted images that no service needs, with their present names."""
        asked = [
            image
            for image in self.all()
            if wanted(image) and (not image.containers or len(image.tags) > 1)
        ]
        needed = frozenset(await self.find_needed(asked) if asked else ())
        return {image.id: image.names for image in asked if image.id not in needed}

    async def _forget(self, stored: StoredImage, removed: Sequence[Removed]) -> None:
        untagged = {item.untagged for item in removed}
        gone = {
            str(one) for one in self._lookup.references_of(stored.id) if one.familiar in untagged
        }
        names = {name: key for name, key in self.index.names.items() if name not in gone}
        images = dict(self.index.images)
        if any(item.deleted for item in removed):
            del images[stored.id]
            if stored.id in self._held:  # its stopped containers can still start
                images[stored.id] = replace(stored, is_removed=True)
        pending = with_removals(self.pending_tags, gone, self._clock.now())
        index = Index(images=images, names=names, pending_tags=pending)
        before, self._lookup = self._lookup, Lookup(index, self._lookup)
        try:  # from here on no container is made from it
            await in_thread(self.content.write_index, self.index)
        except SystemFailureError:
            self._lookup = before
            raise
        if stored.id not in images:
            del self._configs[stored.id]
        self.on_change()
        for count, item in enumerate(removed, 1):
            self.tell("untag" if item.untagged else "delete", stored.id, stored.id)
            if count % EVENTS_PER_TURN == 0:
                await asyncio.sleep(0)

    async def sweep(self) -> int:
        """Removes content that nothing needs any more; gives the bytes freed."""
        async with self._writing:
            return await self._sweep()

    async def _sweep(self, *, downloads_seconds_max: float = PARTIAL_SECONDS_MAX) -> int:
        """Removes content that no image uses, and downloads that were not resumed for so long.

        Gives the bytes that this has freed. The caller holds ``_writing``.
        """
        arriving = self._kept().union(*self._arriving.values())
        freed = await in_thread(self.content.sweep, self.index, arriving)
        forget = partial(
            self.content.blobs.forget_downloads, keep=arriving, seconds_max=downloads_seconds_max
        )
        return freed + await in_thread(forget, self._clock.now())

    async def _replace_index(self, index: Index) -> None:
        await in_thread(self._write_index, index)
        self.on_change()

    def _write_index(self, index: Index) -> None:
        """Runs in a thread to its end, so that memory and disk agree even if the caller is cancelled."""
        self.content.write_index(index)
        self._lookup = Lookup(index, self._lookup)

    def tell(self, action: str, image_id: str, name: str, **attributes: str) -> None:
        """An event that Docker's clients know."""
        self._events.tell("image", action, image_id, {"name": name, **attributes})


# ------------------------------------------------------------------------------- in a thread


def _decompress(source: IO[bytes], archive: Path, bytes_max: int) -> None:
    """Replaces a compressed archive by its content."""
    expanded, total = archive.with_suffix(".plain"), 0
    with expanded.open("xb") as out:
        while chunk := source.read(EXTRACT_CHUNK_BYTES):
            total += len(chunk)
            if total > bytes_max:
                raise BadArchiveError(f"the archive holds more than {bytes_max} bytes")
            out.write(chunk)
    expanded.rename(archive)


def _check_tags(names: Iterable[Reference]) -> None:
    for name in names:
        if name.digest:
            raise InvalidInputError("refusing to create a tag with a digest reference")
        if name.familiar_name == "sha256":  # "sha256:1234" would also be an image id
            raise InvalidInputError(
                "refusing to create an ambiguous tag using digest algorithm as name"
            )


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
