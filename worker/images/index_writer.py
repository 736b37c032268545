"""Loads and writes the image index, and keeps the catalog equal to what is on disk."""

import logging
from collections.abc import Callable, Iterable, Mapping

from common.errors import SystemFailureError
from common.images.oci import digest_of
from common.system.clock import Clock
from worker.images.archive import BadArchiveError
from worker.images.catalog import ImageCatalog
from worker.images.config import parse_config
from worker.images.content_store import ContentStore, Index, NewImage, StoredImage, Workspace
from worker.images.pending_tags import PendingTag, after_pull, with_changes
from worker.images.spool import in_thread

log = logging.getLogger("swarmd.images")


class IndexWriter:
    """Callers of ``write`` and ``withdraw`` hold the catalog's lock."""

    def __init__(self, catalog: ImageCatalog, content: ContentStore, clock: Clock) -> None:
        self._catalog, self._content, self._clock = catalog, content, clock
        self.on_change: Callable[[], None] = lambda: None
        """Called after each change of the index."""

    async def open(self, kept: frozenset[str], layers_max: int) -> None:
        """Fills the catalog from disk, leaving out images whose config is invalid."""
        index, configs = await in_thread(self._content.open, self._clock.now(), kept), {}
        for image_id in index.images:
            data = await in_thread(self._content.config_json, image_id)
            try:
                configs[image_id] = parse_config(data, layers_max=layers_max)
            except BadArchiveError as error:
                log.warning("ignoring an unreadable image: %s", error, extra={"image": image_id})
        self._catalog.add_configs(configs)
        self._catalog.set_index(index.only(configs))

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
        async with self._catalog.lock:
            now, index = self._clock.now(), self._catalog.index

            def commit() -> None:
                for body in indexes:
                    self._content.blobs.write(body)
                self._content.publish(workspace, images)
                stored = dict(index.images)
                for key, new in images.items():
                    old = stored.get(key)
                    stored[key] = StoredImage(
                        id=key,
                        layers=new.config.diff_ids,
                        size_bytes=sum(map(self._content.layer_size, new.config.diff_ids)),
                        added_at=old.added_at if old else now,
                        tagged_at=now if key in names.values() else 0.0,
                        manifest=self._manifest_digest(old, new),
                        parent=new.parent or (old.parent if old else ""),
                        is_local=self._is_local(old, new),
                        unpushed_tags=old.unpushed_tags if old else (),
                    )
                self._catalog.add_configs({key: new.config for key, new in images.items()})
                made = {
                    name: PendingTag.now(self._clock, stored[key].manifest)
                    for name, key in names.items()
                    if images[key].is_local is None and "@" not in name
                }
                pending = after_pull(index.pending_tags, index.names, names, self._clock.now())
                pending, merged = with_changes(pending, made), {**index.names, **names}
                self._write(Index(images=stored, names=merged, pending_tags=pending))

            await in_thread(commit)
            self.on_change()

    def _manifest_digest(self, old: StoredImage | None, new: NewImage) -> str:
        """An image that is loaded or built again keeps its manifest: tags and services refer to that digest."""
        if old is not None and (
            not new.manifest or (new.is_local is None and self._content.manifest(old) is not None)
        ):
            return old.manifest
        return digest_of(new.manifest) if new.manifest else ""

    def _is_local(self, old: StoredImage | None, new: NewImage) -> bool:
        """Loading a pulled image again does not mark it as local."""
        if old is None or not any("@" in name for name in self._catalog.lookup.names_of(old.id)):
            return bool(new.is_local)
        return old.is_local and new.is_local is not False

    async def write(self, index: Index, *, notifies: bool = True) -> None:
        """Replaces the index on disk, then in the catalog."""
        await in_thread(self._write, index)
        self._catalog.trim_configs()
        if notifies:
            self.on_change()

    def _write(self, index: Index) -> None:
        """Runs in a thread to its end, so that memory and disk agree even if the caller is cancelled."""
        self._content.write_index(index)
        self._catalog.set_index(index)

    async def withdraw(self, index: Index) -> None:
        """Replaces the index in the catalog first, so that no container is created from a removed image."""
        before = self._catalog.index
        self._catalog.set_index(index)
        try:
            await in_thread(self._content.write_index, index)
        except SystemFailureError:
            self._catalog.set_index(before)
            raise
        self._catalog.trim_configs()
        self.on_change()
