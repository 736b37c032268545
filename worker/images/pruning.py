"""Removes and prunes images; ``removal`` has the rules."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace

from common.errors import ConflictError, InvalidInputError, NotFoundError
from common.events import EventLog
from common.images.reference import id_prefix, parse_reference, reference_or_none
from common.protocol.volume_messages import SleepingService
from common.system.clock import Clock
from worker.images.catalog import Image, ImageCatalog
from worker.images.content_store import Index, StoredImage
from worker.images.events import image_event, labels_of
from worker.images.index_writer import IndexWriter
from worker.images.pending_tags import with_removals
from worker.images.removal import Removed, Usage, removal_of, spare_names, takes_image
from worker.images.staging import Staging
from worker.images.tagging import ImageTagger

EVENTS_PER_TURN = 200


@dataclass(frozen=True, slots=True, kw_only=True)
class Pruned:
    """What a prune has removed."""

    removed: tuple[Removed, ...] = ()
    bytes_freed: int = 0


class ImagePruner:
    """Untags and deletes images."""

    def __init__(
        self,
        catalog: ImageCatalog,
        writer: IndexWriter,
        staging: Staging,
        tagger: ImageTagger,
        clock: Clock,
        events: EventLog,
    ) -> None:
        self._catalog, self._writer, self._staging = catalog, writer, staging
        self._tagger, self._clock, self._events = tagger, clock, events
        self.find_needed: Callable[[Sequence[Image]], Awaitable[Collection[str]]] | None = None
        """The ids of those images that services need: a prune leaves them."""
        self.sleeping_services: Callable[[], Sequence[SleepingService]] = tuple
        """Nothing removes the image of one, or the name that it wakes with."""

    def sleeping_ids(self) -> set[str]:
        """The ids of the images that sleeping services use."""
        return {self._id_of(one.image) for one in self.sleeping_services()} - {""}

    def _id_of(self, image: str) -> str:
        try:
            return self._catalog.lookup.find(image).id
        except (NotFoundError, InvalidInputError):  # not on this node, or an ambiguous id
            return ""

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
            ConflictError: a container or a sleeping service uses it, or it has several names and no force was asked.
        """
        async with self._catalog.lock:
            parent = self._catalog.lookup.find(reference).parent
            removed = [*await self._remove(reference, force=force, is_running=is_running)]
            if await self._drop_released() or removed[-1].deleted:
                await self._staging.sweep_locked()
        await self._tagger.share(parse_reference(one.untagged) for one in removed if one.untagged)
        if prunes_parents and removed[-1].deleted:
            removed += await self._prune_parents(parent)
        return removed

    async def _prune_parents(self, image_id: str) -> Sequence[Removed]:
        removed: list[Removed] = []
        while self._is_unused_parent(image_id):
            image = self._catalog.listed(image_id)
            if self.find_needed and image_id in await self.find_needed([image]):
                break
            async with self._catalog.lock:
                if self._is_unused_parent(image_id):
                    removed += await self._remove(image_id, force=False, is_running=lambda _: True)
                    await self._staging.sweep_locked()
            image_id = image.stored.parent
        return removed

    def _is_unused_parent(self, image_id: str) -> bool:
        return (
            self._catalog.has(image_id)
            and not self._catalog.lookup.names_of(image_id)
            and not self._catalog.containers_of(image_id)
            and all(image.parent != image_id for image in self._catalog.lookup.listed.values())
        )

    async def _drop_released(self) -> bool:
        """Forgets removed images whose last container is gone; gives whether there were any."""
        index = self._catalog.index
        removed = index.images.keys() - self._catalog.lookup.listed.keys()
        released = {key for key in removed if not self._catalog.containers_of(key)}
        if released:
            await self._writer.write(index.only(index.images.keys() - released))
        return bool(released)

    async def _remove(
        self, reference: str, *, force: bool, is_running: Callable[[str], bool]
    ) -> Sequence[Removed]:
        stored = self._catalog.lookup.find(reference)
        by_id = (prefix := id_prefix(reference)) is not None and stored.id[7:].startswith(prefix)
        name = None if by_id else reference_or_none(reference)
        users = sorted(self._catalog.containers_of(stored.id))
        removal = removal_of(
            image_id=stored.id,
            reference=reference,
            name=name.key if name else "",
            names=self._catalog.lookup.names_of(stored.id),
            users=[Usage(container_id=key, running=is_running(key)) for key in users],
            force=force,
        )
        if isinstance(removal, str):
            raise ConflictError(removal)
        for one in self.sleeping_services():
            if self._id_of(one.image) == stored.id and takes_image(removal, one.image):
                raise ConflictError(
                    f"conflict: unable to remove {reference} (cannot be forced) - image is being "
                    f"used by the sleeping service {one.name}",
                    hint="remove the service, or scale it to 0",
                )
        await self._forget(stored, removal)
        return removal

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
        matching = filter(wanted, self._catalog.all())
        asked = [image for image in matching if not image.containers or len(image.tags) > 1]
        needed = frozenset(await self.find_needed(asked) if asked and self.find_needed else ())
        async with self._catalog.lock:
            for before in asked:
                image = self._catalog.listed(before.id) if self._catalog.has(before.id) else None
                if image is None or image.id in needed or image.names != before.names:
                    continue
                if not image.containers:
                    removed += await self._remove(image.id, force=True, is_running=lambda _: True)
                elif spare := spare_names(image.names, used_names):
                    untagged = [Removed(untagged=name.familiar) for name in spare]
                    await self._forget(image.stored, untagged)
                    removed += untagged
            await self._drop_released()
            freed = await self._staging.sweep_locked(downloads_seconds_max=0.0)
        self._events.tell("image", "prune", "", {"reclaimed": str(freed)})
        return Pruned(removed=tuple(removed), bytes_freed=freed)

    async def collect(self, choose: Callable[[], Sequence[str]]) -> Pruned:
        """Removes images with all their names in one write. ``choose`` gives their ids once the index is locked.

        Raises:
            SystemFailureError: the disk failed.
        """
        async with self._catalog.lock:
            index, names = self._catalog.index, self._catalog.lookup.references_of
            going = {key: names(key) for key in choose()}
            if not going:
                return Pruned()
            gone = [str(name) for known in going.values() for name in known]
            pending = with_removals(index.pending_tags, gone, self._clock.now())
            labels = {key: labels_of(self._catalog, key) for key in going}
            left = index.only(index.images.keys() - going.keys())
            await self._writer.withdraw(replace(left, pending_tags=pending))
            removed: list[Removed] = []
            for key, known in going.items():
                items = [*(Removed(untagged=name.familiar) for name in known), Removed(deleted=key)]
                await self._tell(key, labels[key], items)
                await asyncio.sleep(0)
                removed += items
            await self._drop_released()
            return Pruned(removed=tuple(removed), bytes_freed=await self._staging.sweep_locked())

    async def _forget(self, stored: StoredImage, removed: Sequence[Removed]) -> None:
        untagged = {item.untagged for item in removed}
        index, known = self._catalog.index, self._catalog.lookup.references_of(stored.id)
        gone = {str(one) for one in known if one.familiar in untagged}
        names = {name: key for name, key in index.names.items() if name not in gone}
        images = dict(index.images)
        if any(item.deleted for item in removed):
            del images[stored.id]
            if self._catalog.containers_of(stored.id):  # its stopped containers can still start
                images[stored.id] = replace(stored, is_removed=True)
        pending = with_removals(index.pending_tags, gone, self._clock.now())
        labels = labels_of(self._catalog, stored.id)
        await self._writer.withdraw(Index(images=images, names=names, pending_tags=pending))
        await self._tell(stored.id, labels, removed)

    async def _tell(
        self, image_id: str, labels: Mapping[str, str], removed: Sequence[Removed]
    ) -> None:
        for count, item in enumerate(removed, 1):
            action = "untag" if item.untagged else "delete"
            image_event(self._events, action, image_id, labels, name=image_id)
            if count % EVENTS_PER_TURN == 0:
                await asyncio.sleep(0)
