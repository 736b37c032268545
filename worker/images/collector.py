"""Image garbage collection: removes images that services no longer need, by age or when the disk fills up."""

import logging
import math
import os
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Never

from common.aio.doorbell import Doorbell
from common.errors import ConflictError, NotFoundError, SwarmdError, UnavailableError
from common.images.reference import is_rehearsal_tag
from common.system.ages import Ages
from common.system.clock import Clock
from worker.images.gc_policy import (
    AGE_SECONDS_MIN,
    Candidate,
    DiskUsage,
    GcPolicy,
    has_local_tag,
    next_batch,
)
from worker.images.held import held_image
from worker.images.progress import size_text
from worker.images.prune_guard import FindNeeded
from worker.images.service_use import ServiceUse
from worker.images.spool import in_thread
from worker.images.store import Image, ImageStore
from worker.kernel.fs.reserve import Reserve

PASS_SECONDS: Final = 30.0
PASS_SECONDS_MIN: Final = 1.0
NEW_SECONDS: Final = 600.0
"""For this long after an image was added, each pass asks the leader whether a service needs it."""
REHEARSAL_TAG_SECONDS: Final = 36 * 3600.0
"""The longest rehearsal, and the time for which its copy is kept."""
_log = logging.getLogger("swarmd.images")


@dataclass(frozen=True, slots=True, kw_only=True)
class CollectorDependencies:
    """What the collector needs of the rest of the node."""

    find_needed: FindNeeded
    """Asks the leader which images any kept revision or release needs."""
    is_in_use: Callable[[Image], bool]
    """Whether a task's container uses an image, or the managers have chosen this node to keep a copy."""
    expire_cache: Callable[[float, int | None], Awaitable[int]]
    """As ``ImageBuilder.expire_cache``."""
    disk_usage: Callable[[], DiskUsage]
    """Blocks."""
    reserve: Reserve
    """Makes room for rewriting the index on a disk that is full."""
    ages: Ages
    clock: Clock


class ImageCollector:
    """Runs while the node is in a swarm. Without an answer from the leader it removes no image."""

    def __init__(
        self, store: ImageStore, use: ServiceUse, policy: GcPolicy, deps: CollectorDependencies
    ) -> None:
        self._store, self._use, self._deps, self._clock = store, use, deps, deps.clock
        self.policy = policy
        self.changed = Doorbell(deps.clock)
        """Rung when the images or the policy have changed."""
        self._asked_at = -math.inf
        self._warning = ""

    def note_supplied(self, image: str) -> None:
        """An image was fetched or found for a task, or as a copy."""
        found = self._store.catalog.inspect(image)
        self._use.note(found.id)
        self._deps.ages.of(*self._timestamps(found))  # the next pass could not tell their order

    async def run(self) -> Never:
        """Collects until cancelled."""
        await self._use.load()
        while True:
            try:
                warning = await self.collect()
            except (SwarmdError, OSError) as error:
                warning = f"image garbage collection failed: {error}"
            except Exception:  # noqa: BLE001 - it must not end the agent
                _log.exception("image garbage collection failed")
                warning = ""
            if warning and warning != self._warning:
                _log.warning("%s", warning)
            self._warning = warning
            await self._clock.sleep(PASS_SECONDS_MIN)
            await self.changed.wait(min(PASS_SECONDS, self.policy.age_seconds_max / 2 or math.inf))

    async def collect(self) -> str:
        """One pass; returns a warning, or "".

        Raises:
            SwarmdError: the disk failed.
        """
        policy, catalog = self.policy, self._store.catalog
        is_full = (await in_thread(self._deps.disk_usage)).has_reached(policy.high_percent)
        for image in filter(self._deps.is_in_use, catalog.all()):
            self._use.note(image.id)
        try:
            unneeded, error_text = await self._unneeded(is_full=is_full), ""
        except UnavailableError as error:
            unneeded, error_text = [], str(error)
        await self._deps.ages.track(at for image in catalog.all() for at in self._timestamps(image))
        expired = [image for image in unneeded if policy.is_expired(image.unused_seconds)]
        freed = await self._remove(expired)
        if policy.age_seconds_max:
            freed += await self._deps.expire_cache(policy.age_seconds_max, None)
        if is_full:
            freed += await self._make_room(set(unneeded).difference(expired))
        await self._expire_rehearsal_tags()
        await self._use.save(catalog.index.images.keys())
        if freed:
            _log.info("image garbage collection freed %s", size_text(freed))
        if is_full and await self._excess_bytes() > 0:
            reason = error_text or "the remaining images are needed, new, or not from services"
            return f"image garbage collection cannot reduce disk usage to {policy.low_percent}%: {reason}"
        return ""

    async def _expire_rehearsal_tags(self) -> None:
        """Those that a killed client or a kept copy has left. Their images stay, without the tag."""
        for name in [*filter(is_rehearsal_tag, self._store.catalog.index.names)]:
            with suppress(NotFoundError, ConflictError):  # it is gone, or a sleeping service has it
                if (
                    self._unchanged_seconds(self._store.catalog.listed(name))
                    >= REHEARSAL_TAG_SECONDS
                ):
                    await self._store.pruner.remove(name, force=False, is_running=lambda _: True)

    async def _unneeded(self, *, is_full: bool) -> list[Candidate]:
        """The candidates that are old enough, and that the leader does not need.

        The same request finds out which other images belong to services: a build may run only on other nodes.

        Raises:
            UnavailableError: there is no leader, or it cannot tell.
        """
        now, images = self._clock.monotonic(), self._store.catalog.all()
        new_seconds = now - self._asked_at + NEW_SECONDS
        due = [
            one
            for one in self._candidates(images)
            if self.policy.is_expired(one.unused_seconds)
            or (is_full and one.unused_seconds >= AGE_SECONDS_MIN)
        ]
        due_ids = {one.id for one in due}
        asked = [
            held_image(image)
            for image in images
            if image.id in due_ids
            or (
                image.id not in self._use.used_at
                and (due or self._unchanged_seconds(image) <= new_seconds)
            )
        ]
        needed = await self._deps.find_needed(asked) if asked else ()
        if needed is None:
            raise UnavailableError("the leader runs an earlier release")
        self._asked_at = now
        for image_id in needed:
            self._use.note(image_id)
        kept = set(needed)
        return [one for one in due if one.id not in kept]

    def _candidates(self, images: Sequence[Image]) -> list[Candidate]:
        parents = {image.stored.parent for image in images}
        in_transit = self._store.staging.in_transit()
        pending = {tag.digest for tag in self._store.tagger.pending_tags.values() if tag.digest}
        return [
            Candidate(
                timestamps=self._timestamps(image),
                unused_seconds=self._deps.ages.of(*self._timestamps(image)),
                id=image.id,
                size_bytes=image.stored.size_bytes,
            )
            for image in images
            if image.id in self._use.used_at
            and not image.containers
            and not has_local_tag(
                image.names, image.stored.unpushed_tags, is_local=image.stored.is_local
            )
            and image.stored.manifest not in pending
            and image.id not in parents
            and not (image.stored.layers and in_transit.issuperset(image.stored.layers))
        ]

    def _timestamps(self, image: Image) -> tuple[float, ...]:
        return self._use.used_at.get(image.id, 0.0), image.stored.added_at, image.stored.tagged_at

    def _unchanged_seconds(self, image: Image) -> float:
        return self._deps.ages.of(image.stored.added_at, image.stored.tagged_at)

    async def _make_room(self, candidates: set[Candidate]) -> int:
        """Removes images and build cache, least recently used first, down to the low threshold.

        The cache keeps the layers of a removed image that was built here, so both have to go in step.
        """
        freed = 0
        while batch := next_batch(candidates, await self._excess_bytes()):
            candidates.difference_update(batch)
            freed += await self._remove(batch)
            freed += await self._shrink_cache(self._deps.ages.of(*batch[-1].timestamps))
        return freed + await self._shrink_cache(AGE_SECONDS_MIN)

    async def _shrink_cache(self, unused_seconds: float) -> int:
        excess = await self._excess_bytes()
        return await self._deps.expire_cache(unused_seconds, excess) if excess > 0 else 0

    async def _excess_bytes(self) -> int:
        return (await in_thread(self._deps.disk_usage)).bytes_over(self.policy.low_percent)

    async def _remove(self, chosen: Collection[Candidate]) -> int:
        """Skips images that were used or tagged since they were chosen."""
        if not chosen:
            return 0

        def unchanged() -> list[str]:
            current = set(self._candidates(self._store.catalog.all()))
            return [one.id for one in sorted(current.intersection(chosen))]

        async with self._deps.reserve.room():
            pruned = await self._store.pruner.collect(unchanged)
        for one in pruned.removed:
            if one.deleted:
                _log.info("removed an unused image", extra={"image": one.deleted})
        return pruned.bytes_freed


def disk_usage(directory: Path) -> DiskUsage:
    """The usage of a directory's file system. Blocks."""
    disk = os.statvfs(directory)
    return DiskUsage(
        used_bytes=(disk.f_blocks - disk.f_bfree) * disk.f_frsize,
        available_bytes=disk.f_bavail * disk.f_frsize,
    )
