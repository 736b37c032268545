"""Pulls images: fetches the manifest, then downloads the layers and unpacks each while it is being downloaded.

A layer's bytes go to a file, are hashed, and are read from there by an unpacker. Nothing counts until all digests are
right and the index names the image; what a broken pull has of a layer is where the next one goes on.
"""

import asyncio
import hashlib
from collections.abc import AsyncGenerator, AsyncIterator, Coroutine, Iterable, Sequence
from contextlib import ExitStack, aclosing, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Any, Final, Protocol

from common.aio.gather import gather_all
from common.aio.isolated_task import run_isolated
from common.aio.key_locks import KeyLocks
from common.errors import InvalidInputError, NotFoundError, SwarmdError, SystemFailureError
from common.images.oci import (
    DOCKER_CONFIG,
    OCI_CONFIG,
    Descriptor,
    ImageIndex,
    ImageManifest,
    Platform,
    check_json_size,
    choose,
    digest_of,
    fits,
    parse_manifest,
)
from common.images.reference import Reference
from common.images.registry_auth import ANONYMOUS, Credentials
from worker.images.config import ImageConfig, parse_config
from worker.images.content_store import NewImage, Workspace
from worker.images.limits import Limits
from worker.images.platforms import check_linux, check_provides, platform_of
from worker.images.progress import ProgressCallback, layer_id, moved, no_progress, started, status
from worker.images.readable import Pull, ReadableBlobs
from worker.images.registry.client import Manifest
from worker.images.spool import in_thread
from worker.images.store import ImageStore
from worker.images.unpacker.process import DownloadProgress, LayerFile, unpackers_max

WRITE_BYTES: Final = 1024 * 1024
"""Of a layer that are hashed and written at a time."""
FREE_BYTES_MIN: Final = 256 * 1024 * 1024
"""That a pull leaves on the disk."""
NESTED_INDEXES_MAX: Final = 4
CHECKED_MAX: Final = 10_000
"""Digests of downloads that are remembered as right."""
_READ_BYTES: Final = 1024 * 1024
_MIB: Final = 1024 * 1024
_CONFIG_TYPES: Final = frozenset(
    {DOCKER_CONFIG, OCI_CONFIG, "application/octet-stream", "text/plain"}
)
"""Some registries of old say the last two."""


class Registries(Protocol):
    """Where a pull gets images: registries (``registry.client``), or first nodes of the swarm (``sharing.source``)."""

    @property
    def wrong_max(self) -> int:
        """Downloads of one blob with a wrong digest, before the pull fails."""
        ...

    @property
    def is_local(self) -> bool:
        """Whether the image is one of the swarm's nodes, and of no registry."""
        ...

    @property
    def origin(self) -> str:
        """The nodes that gave layers, "m1, m2"; "": all came from the registry."""
        ...

    async def resolve(self, name: Reference, credentials: Credentials = ANONYMOUS) -> Descriptor:
        """What a name leads to now."""
        ...

    async def manifest(self, name: Reference, credentials: Credentials = ANONYMOUS) -> Manifest:
        """A manifest or an index, checked against the digest of its name."""
        ...

    def blob(
        self,
        name: Reference,
        blob: Descriptor,
        credentials: Credentials = ANONYMOUS,
        *,
        offset: int = 0,
        mirrors: bool = True,
    ) -> AsyncGenerator[bytes, None]:
        """The bytes of a blob from ``offset`` to its size. Their digest is the caller's to check."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Pulled:
    """Result of a pull."""

    image_id: str
    digest: str
    """Of the manifest or index that the name led to."""
    is_new: bool
    """Whether the image was not here under this digest."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Source:
    """Where one image's blobs come from, and the progress callback."""

    name: Reference
    credentials: Credentials = field(repr=False)
    tell: ProgressCallback
    registries: Registries
    pull: Pull
    """Lets other nodes read what has come."""
    required: Sequence[Platform] = ()
    """The platform that the user has named, if any: an image for another one is refused."""

    def begin(self) -> None:
        """The first line, once it is known that there is such an image."""
        self.tell(status(f"Pulling from {self.name.path}", self.name.digest or self.name.tag))


class WrongDigestError(SystemFailureError):
    """A registry or mirror gave other bytes than its manifest names."""


class Puller:
    """Pulls images into the store."""

    def __init__(self, store: ImageStore, registries: Registries) -> None:
        self._store, self._catalog, self._registries = store, store.catalog, registries
        self._blobs, config_path = store.content.blobs, store.content.config_path
        self.readable = ReadableBlobs(self._blobs, config_path, store.catalog.is_manifest)
        """What other nodes can read of the store and of pulls under way."""
        self._key_locks = KeyLocks()
        self._unpackers = asyncio.Semaphore(unpackers_max())
        self._checked: set[str] = set()
        """Digests of downloads that are whole, and no image's yet."""
        self._diff_ids: dict[str, str] = {}
        """Digest of a blob to that of the layer which it was found to be."""

    async def pull(
        self,
        name: Reference,
        *,
        platform: Platform,
        credentials: Credentials = ANONYMOUS,
        tell: ProgressCallback = no_progress,
        registries: Registries | None = None,
        is_platform_required: bool = False,
    ) -> Pulled:
        """Pulls an image, and tags it with its name.

        ``registries`` are other places than the registries themselves.

        Raises:
            NotFoundError: the registry has no such image, or none for this platform.
            UnavailableError: the registry cannot be reached, or asks to wait for longer than we do.
            InvalidInputError: what it has is no image that could run here.
            SystemFailureError: the disk is full, or the registry gives other bytes than it names.
        """
        with self.readable.pull() as pull:
            source = _Source(
                name=name.tagged(),
                credentials=credentials,
                tell=tell,
                registries=registries or self._registries,
                pull=pull,
                required=[platform] if is_platform_required else [],
            )
            return await run_isolated(self._pull(source, platform))

    async def _pull(self, source: _Source, platform: Platform) -> Pulled:
        name, tell = source.name, source.tell
        digest = name.digest or (await source.registries.resolve(name, source.credentials)).digest
        by_digest = name.with_digest(digest)
        names = [by_digest] if name.digest else [by_digest, name]
        async with self._key_locks.one(by_digest.key):
            known = await self._known(source, by_digest, platform, names)
            if known:
                source.begin()
            image_id = known or await self._bring(source, by_digest, platform, names)
        origin = "" if known else source.registries.origin or name.domain
        attributes = {"from": origin} if origin else {}
        self._store.tell("pull", name.familiar, name.familiar_name, **attributes)
        tell(status(f"Digest: {digest}"))
        done = "Image is up to date" if known else "Downloaded newer image"
        tell(status(f"Status: {done} for {name.familiar}"))
        return Pulled(image_id=image_id, digest=digest, is_new=not known)

    async def _known(
        self, source: _Source, name: Reference, platform: Platform, names: Iterable[Reference]
    ) -> str:
        """The image with that digest, if it is stored completely; it gets the new names.

        Of an index it must be the one for this platform; a manifest of its own leaves no choice.
        """
        image_id = self._catalog.id_of(name)
        if not image_id:
            return ""
        image = self._catalog.inspect(image_id)
        is_chosen = image.stored.manifest != name.digest
        if is_chosen and fits(platform, platform_of(image.config)) is None:
            return ""
        check_provides(source.name.familiar, image.config, source.required)
        # A release without registries forgets the manifest when it is put back for a while.
        if not await in_thread(self._store.content.manifest, image.stored):
            return ""
        # A pull by digest has asked nothing so far, and does not show that a registry has the image.
        is_local = bool(source.name.digest) or source.registries.is_local
        with suppress(NotFoundError):  # it has been removed just now
            await self._store.tagger.name(image_id, names, is_local=is_local)
            return image_id
        return ""

    async def _bring(
        self, source: _Source, by_digest: Reference, platform: Platform, names: Iterable[Reference]
    ) -> str:
        bodies = await self._manifests(source, by_digest, platform)
        source.begin()
        manifest = parse_manifest(bodies[-1])
        if not isinstance(manifest, ImageManifest):
            raise InvalidInputError("invalid manifest: image indexes are nested too deeply")
        limits = self._store.limits
        source.pull.expect_config(manifest.config.digest, manifest.config.size)
        config_json = await self._config_json(source, manifest.config)
        source.pull.add_config(manifest.config.digest, config_json)
        config = parse_config(config_json, layers_max=limits.layers)
        _check(config, manifest, limits)
        check_provides(source.name.familiar, config, source.required)
        await in_thread(self._check_room, manifest.layers)
        await self._learn_diff_ids()
        image_id = manifest.config.digest
        arriving = (*config.diff_ids, *(layer.digest for layer in manifest.layers))
        new = NewImage(
            config=config,
            config_json=config_json,
            manifest=bodies[-1],
            is_local=source.registries.is_local,
        )
        async with (
            self._store.staging.workspace(self._unpackers) as workspace,
            self._store.staging.arrival(arriving),
        ):
            pairs = zip(manifest.layers, config.diff_ids, strict=True)
            layers = {blob.digest: (blob, diff_id) for blob, diff_id in pairs}
            await gather_all(self._layer(source, workspace, *layer) for layer in layers.values())
            for layer in manifest.layers:
                workspace.blobs[layer.digest] = self._blobs.partial(layer.digest)
            await self._store.writer.publish(
                workspace, {image_id: new}, {name.key: image_id for name in names}, bodies[:-1]
            )
        self._checked.difference_update(arriving)
        return image_id

    async def _config_json(self, source: _Source, blob: Descriptor) -> bytes:
        """The stored config if the image is here under another name: no other node may have it."""
        if self._catalog.has(blob.digest):
            with suppress(NotFoundError):  # it has been removed just now
                return await self._catalog.config_json(blob.digest)
        return await config_json_of(
            source.registries, source.name, blob, source.credentials, self._store.limits
        )

    async def _manifests(
        self, source: _Source, by_digest: Reference, platform: Platform
    ) -> Sequence[bytes]:
        """The manifest for a platform, after the indexes that lead to it."""
        bodies: list[bytes] = []
        for _ in range(NESTED_INDEXES_MAX):
            found = await source.registries.manifest(by_digest, source.credentials)
            bodies.append(found.body)
            parsed = parse_manifest(found.body, found.descriptor.media_type)
            if not isinstance(parsed, ImageIndex):
                return bodies
            by_digest = by_digest.with_digest(choose(parsed, platform, source.name.familiar).digest)
        raise InvalidInputError("invalid manifest: image indexes are nested too deeply")

    def _check_room(self, layers: Iterable[Descriptor]) -> None:
        """Fails early if the disk has no room for the compressed layers."""
        sizes = {one.digest: one.size for one in layers if self._blobs.size(one.digest) is None}
        missing = sum(size - (self._blobs.downloaded(key) or 0) for key, size in sizes.items())
        free = self._blobs.free_bytes()
        needed = missing + FREE_BYTES_MIN
        if needed > free:
            raise SystemFailureError(
                f"no space left on device: the pull needs {needed // _MIB} MiB, but only {free // _MIB} MiB are free",
                hint="remove images with `swarmctl image prune`",
            )

    # ------------------------------------------------------------------------------- one layer

    async def _layer(
        self, source: _Source, workspace: Workspace, blob: Descriptor, diff_id: str
    ) -> None:
        shown = layer_id(blob.digest)
        if self._has(blob, diff_id):
            source.pull.add_whole(blob.digest, blob.size)
            source.tell(started("Already exists", shown))
            return
        source.tell(started("Pulling fs layer", shown))
        async with self._key_locks.one(blob.digest):
            if not self._has(blob, diff_id):
                await self._fetch_right(source, workspace, blob, diff_id)
        source.tell(started("Pull complete", shown))

    async def _fetch_right(
        self, source: _Source, workspace: Workspace, blob: Descriptor, diff_id: str
    ) -> None:
        """Downloads a layer again if it was wrong: of a mirror or a node, or damaged by a crash."""
        for wrong in range(source.registries.wrong_max):
            try:
                await self._fetch(source, workspace, blob, diff_id, mirrors=not wrong)
            except WrongDigestError:
                if wrong + 1 == source.registries.wrong_max:
                    raise
            else:
                return

    async def _learn_diff_ids(self) -> None:
        if len(self._diff_ids) >= CHECKED_MAX:
            self._diff_ids.clear()  # what is forgotten is unpacked again
        known = await in_thread(self._store.known_blobs)
        self._diff_ids |= {blob.digest: diff_id for diff_id, blob in known.items()}

    def _has(self, blob: Descriptor, diff_id: str) -> bool:
        return self._has_blob(blob) and self._has_layer(blob, diff_id)

    def _has_layer(self, blob: Descriptor, diff_id: str) -> bool:
        """Whether a blob is unpacked. A config may name any layer: only what was found in the blob counts."""
        is_known = self._diff_ids.get(blob.digest) == diff_id
        return is_known and self._store.content.has_current_layer(diff_id)

    def _has_blob(self, blob: Descriptor) -> bool:
        """Whether a blob is complete, in the store or as a verified download."""
        return self._blobs.size(blob.digest) == blob.size or (
            blob.digest in self._checked and self._blobs.downloaded(blob.digest) == blob.size
        )

    async def _fetch(
        self,
        source: _Source,
        workspace: Workspace,
        blob: Descriptor,
        diff_id: str,
        *,
        mirrors: bool,
    ) -> None:
        """Downloads and unpacks a layer at the same time. A wrong digest is reported before errors of the unpacker."""
        growth = DownloadProgress(blob.size)
        works: list[Coroutine[Any, Any, SwarmdError | None]] = [
            self._download(source, blob, growth, mirrors=mirrors)
        ]
        if not self._has_layer(blob, diff_id):
            works.append(self._unpack(source, workspace, blob, diff_id, growth))
        for error in await gather_all(works):
            if error is not None:
                raise error

    async def _unpack(
        self,
        source: _Source,
        workspace: Workspace,
        blob: Descriptor,
        diff_id: str,
        growth: DownloadProgress,
    ) -> SwarmdError | None:
        if blob.size:
            await growth.beyond(0)
        elif not self._has_blob(blob):
            await in_thread(self._blobs.partial(blob.digest).touch)
        whole, partial = self._blobs.path(blob.digest), self._blobs.partial(blob.digest)
        path = partial if partial.exists() else whole
        layer = LayerFile(path=path, size=blob.size, growth=growth)
        try:
            await workspace.unpack(
                layer,
                expected=diff_id,
                progress=lambda read: source.tell(
                    moved("Extracting", layer_id(blob.digest), read, blob.size)
                ),
            )
        except SwarmdError as error:
            return error
        place = workspace.layers.pop(diff_id)
        await in_thread(self._store.content.adopt_layer, diff_id, place)
        self._diff_ids[blob.digest] = diff_id
        return None

    async def _download(
        self, source: _Source, blob: Descriptor, growth: DownloadProgress, *, mirrors: bool
    ) -> None:
        """Brings what is missing of a blob; tells ``growth`` how far it is."""
        if self._has_blob(blob):
            growth.reach(blob.size)
            source.pull.add_whole(blob.digest, blob.size)
            return
        path, shown = self._blobs.partial(blob.digest), layer_id(blob.digest)
        download = _Download(path, blob.size)
        try:
            await in_thread(download.resume)
            growth.reach(download.size)
            source.pull.add_download(blob.digest, growth)
            pieces = source.registries.blob(
                source.name, blob, source.credentials, offset=download.size, mirrors=mirrors
            )
            async with aclosing(pieces):
                async for batch in _batches(pieces):
                    await in_thread(download.add, batch)
                    growth.reach(download.size)
                    source.tell(moved("Downloading", shown, download.size, blob.size))
        finally:
            await asyncio.shield(in_thread(download.close))
        source.tell(started("Verifying Checksum", shown))
        if download.digest != blob.digest:
            await in_thread(path.unlink)
            raise _wrong_digest(source.name, blob)
        if len(self._checked) >= CHECKED_MAX:
            self._checked.clear()  # what is forgotten is hashed again
        self._checked.add(blob.digest)
        source.pull.add_verified(blob.digest)
        source.tell(started("Download complete", shown))


class _Download:
    """A blob's file while it is downloaded, and the digest so far. All methods block."""

    _file: IO[bytes]

    def __init__(self, path: Path, size_max: int) -> None:
        self._path, self._size_max = path, size_max
        self._hash, self.size = hashlib.sha256(), 0
        self._opened = ExitStack()

    def resume(self) -> None:
        """Opens the file, and reads what is there of an earlier download."""
        self._file = self._opened.enter_context(self._path.open("a+b", buffering=0))
        self._file.seek(0)
        while piece := self._file.read(_READ_BYTES):
            self._hash.update(piece)
            self.size += len(piece)
        if self.size > self._size_max:
            self._file.truncate(0)
            self._hash, self.size = hashlib.sha256(), 0

    def add(self, batch: Sequence[bytes]) -> None:
        """Appends bytes; if the disk is full, deletes the file to free the space."""
        try:
            for piece in batch:
                self._hash.update(piece)
                rest = memoryview(piece)
                while rest:
                    rest = rest[self._file.write(rest) :]
                self.size += len(piece)
        except OSError:
            self._path.unlink(missing_ok=True)
            raise

    @property
    def digest(self) -> str:
        return f"sha256:{self._hash.hexdigest()}"

    def close(self) -> None:
        """Closes the file, if it was opened."""
        self._opened.close()


async def _batches(pieces: AsyncIterator[bytes]) -> AsyncIterator[Sequence[bytes]]:
    """Joins small pieces, so that each write in a thread is worthwhile; yields the last ones before an error, too."""
    batch: list[bytes] = []
    size = 0
    try:
        async for piece in pieces:
            batch.append(piece)
            size += len(piece)
            if size >= WRITE_BYTES:
                yield batch
                batch, size = [], 0
    except SwarmdError:
        if batch:
            yield batch
        raise
    if batch:
        yield batch


async def config_json_of(
    registries: Registries,
    name: Reference,
    blob: Descriptor,
    credentials: Credentials,
    limits: Limits,
) -> bytes:
    """Fetches the config of an image.

    Raises:
        InvalidInputError: what the manifest names is no config of a container's image, or too large.
        WrongDigestError: the registry gives something else.
    """
    if blob.media_type and blob.media_type not in _CONFIG_TYPES:
        raise InvalidInputError(
            f"{name.familiar} is not a container image: its config has media type {blob.media_type[:100]!r}"
        )
    if blob.size > limits.json_bytes:
        raise InvalidInputError(
            f"the config of {name.familiar} is larger than {limits.json_bytes} bytes"
        )
    for wrong in range(registries.wrong_max):
        pieces_of = registries.blob(name, blob, credentials, mirrors=not wrong)
        async with aclosing(pieces_of) as pieces:
            data = b"".join([piece async for piece in pieces])
        if digest_of(data) == blob.digest:
            check_json_size(data, f"the config of {name.familiar}")
            return data
    raise _wrong_digest(name, blob)


async def config_of(
    registries: Registries,
    name: Reference,
    blob: Descriptor,
    credentials: Credentials,
    limits: Limits,
) -> ImageConfig:
    """Fetches and parses the config of an image."""
    data = await config_json_of(registries, name, blob, credentials, limits)
    return parse_config(data, layers_max=limits.layers)


def _check(config: ImageConfig, manifest: ImageManifest, limits: Limits) -> None:
    if len(config.diff_ids) != len(manifest.layers):
        raise InvalidInputError(
            f"invalid image: its config lists {len(config.diff_ids)} layers, "
            f"but its manifest lists {len(manifest.layers)}"
        )
    pairs = {
        (layer.digest, diff_id)
        for layer, diff_id in zip(manifest.layers, config.diff_ids, strict=True)
    }
    if len(pairs) != len({layer.digest for layer in manifest.layers}):
        raise InvalidInputError("invalid image: its config lists several layers for one blob")
    if sum(layer.size for layer in manifest.layers) > limits.archive_bytes:
        raise InvalidInputError(f"the image is larger than {limits.archive_bytes} bytes")
    check_linux(platform_of(config))


def _wrong_digest(name: Reference, blob: Descriptor) -> WrongDigestError:
    return WrongDigestError(
        f"digest mismatch: the registry of {name.familiar} returned the wrong content for {blob.digest}"
    )
