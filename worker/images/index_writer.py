"""Writes the image index: stages and publishes new images, and deletes unused layers and blobs."""

import asyncio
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
from contextlib import asynccontextmanager
from functools import partial

from common.events import EventLog
from common.images.oci import ImageManifest, digest_of
from common.system.clock import Clock
from worker.images.archive import BadArchiveError
from worker.images.blobs import PARTIAL_SECONDS_MAX
from worker.images.catalog import Image, ImageCatalog
from worker.images.config import parse_config
from worker.images.content_store import ContentStore, Index, NewImage, StoredImage, Workspace
from worker.images.limits import DEFAULT_LIMITS, Limits
from worker.images.lookup import Lookup
from worker.images.pending_tags import PendingTag, PendingTags, with_changes, with_removals
from worker.images.spool import in_thread
from worker.images.unpacker.process import Unpackers, unpackers_max
from worker.kernel.fs.directory_trees import remove_tree

log = logging.getLogger("swarmd.images")

ARCHIVES_AT_A_TIME = 2
"""Archives of images that are read at the same time, once they are here; further ones wait."""


async def _share_no_tags(_names: Sequence[str]) -> None:
    """Outside of a swarm."""


async def _need_none(_images: Sequence[Image]) -> Collection[str]:
    return ()


class IndexWriter(ImageCatalog):
    """The state of ``ImageStore``, and the steps that all its changes share."""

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
        super().__init__(content or ContentStore(root))
        self._clock, self._events, self.limits, self._kept = clock, events, limits, kept
        self._arriving: dict[object, frozenset[str]] = {}  # an image being brought -> what it has
        self._reading = asyncio.Semaphore(ARCHIVES_AT_A_TIME)
        self._unpackers = asyncio.Semaphore(unpackers_max())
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
