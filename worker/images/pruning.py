"""Removes and prunes images; ``removal`` has the rules."""

import asyncio
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, replace

from common.errors import ConflictError, SystemFailureError
from common.images.reference import Reference, id_prefix, parse_reference
from worker.images.catalog import Image
from worker.images.content_store import Index, StoredImage
from worker.images.lookup import Lookup, reference_or_none
from worker.images.pending_tags import with_removals
from worker.images.removal import Removed, Usage, removal_of, spare_names
from worker.images.spool import in_thread
from worker.images.tagging import ImageTagger

EVENTS_PER_TURN = 200


@dataclass(frozen=True, slots=True, kw_only=True)
class Pruned:
    """What a prune has removed."""

    removed: tuple[Removed, ...] = ()
    bytes_freed: int = 0


class ImagePruner(ImageTagger):
    """The part of ``ImageStore`` that untags and deletes images."""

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
