"""Stages incoming layers, protects those in transit, and garbage-collects unused content."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import asynccontextmanager
from functools import partial

from common.images.oci import ImageManifest
from common.system.clock import Clock
from worker.images.blobs import PARTIAL_SECONDS_MAX
from worker.images.catalog import ImageCatalog
from worker.images.content_store import ContentStore, Workspace
from worker.images.limits import Limits
from worker.images.spool import in_thread
from worker.images.unpacker.process import Unpackers, unpackers_max
from worker.kernel.fs.directory_trees import remove_tree


class Staging:
    """Decides how long content that the index does not name stays on disk."""

    def __init__(
        self,
        catalog: ImageCatalog,
        content: ContentStore,
        clock: Clock,
        limits: Limits,
        kept: Callable[[], frozenset[str]],
    ) -> None:
        self._catalog, self._content, self._clock = catalog, content, clock
        self._limits, self._kept = limits, kept
        self._arriving: dict[object, frozenset[str]] = {}  # an image in transit -> its digests
        self._unpackers = asyncio.Semaphore(unpackers_max())

    @asynccontextmanager
    async def workspace(
        self, unpackers_left: asyncio.Semaphore | None = None
    ) -> AsyncIterator[Workspace]:
        """A place where layers are prepared, removed in the end. An ``arrival`` ends before it.

        ``unpackers_left`` is for layers that come slowly: they share it and hold up no archive that is here.
        """
        path = await in_thread(self._content.new_directory)
        try:
            async with Unpackers(self._limits, unpackers_left or self._unpackers) as unpackers:
                yield Workspace(path, unpackers)
        except BaseException:
            await asyncio.shield(self.sweep())  # layers that were already moved into the store
            raise
        finally:
            await asyncio.shield(in_thread(remove_tree, str(path)))

    @asynccontextmanager
    async def arrival(self, digests: Iterable[str]) -> AsyncIterator[None]:
        """Keeps layers and blobs from being swept until an index names them; begins between two sweeps."""
        token, wanted = object(), frozenset(digests)
        async with self._catalog.lock:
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
                    self._catalog.lookup.find(image_id)
                yield
        finally:
            if not manifests.keys() <= self._catalog.index.images.keys():
                await self.sweep()

    def in_transit(self) -> frozenset[str]:
        """The layers and blobs that running builds, pulls, loads, pushes and saves use."""
        return frozenset[str]().union(*self._arriving.values())

    async def sweep(self) -> int:
        """Removes content that nothing needs any more; gives the bytes freed."""
        async with self._catalog.lock:
            return await self.sweep_locked()

    async def sweep_locked(self, *, downloads_seconds_max: float = PARTIAL_SECONDS_MAX) -> int:
        """Removes content that no image uses, and downloads that were not resumed for so long.

        Gives the bytes that this has freed. The caller holds the catalog's lock.
        """
        arriving = self._kept() | self.in_transit()
        freed = await in_thread(self._content.sweep, self._catalog.index, arriving)
        forget = partial(
            self._content.blobs.forget_downloads, keep=arriving, seconds_max=downloads_seconds_max
        )
        return freed + await in_thread(forget, self._clock.now())
