"""Keeps the catalog of a standby's restore points: adds generations, expires and merges steps, and frees space."""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Final, Never

from common.aio.broadcast import Broadcast
from common.aio.gather import run_alongside
from common.aio.isolated_task import run_whole
from common.errors import SwarmdError
from common.model.rewind import PointTerms, RestorePoint
from common.protocol.volume_messages import AssignedStandby
from common.system.clock import Clock, until_tick
from worker.kernel.fs.directory_trees import remove_tree
from worker.volumes.attempt import log_failure
from worker.volumes.points import catalog as rules
from worker.volumes.points.catalog import POINT_SECONDS, Catalog, Entry
from worker.volumes.points.store import (
    PointStore,
    evict,
    excess_bytes,
    node_stores,
    oldest_steps,
    size_of,
)
from worker.volumes.records import on_disk
from worker.volumes.standby_directory import Generation, StandbyDirectory
from worker.volumes.standbys.pair_target import PairTarget
from worker.volumes.standbys.session import run_job

CHECK_SECONDS: Final = 5.0
"""Between two checks of the free space and the ages."""
FIRST_SCRUB_SECONDS: Final = 300.0
"""After a boot, the services need the disk first."""
SCRUB_SECONDS: Final = 24 * 3600.0
_log = logging.getLogger(__name__)


class RestorePoints:
    """A part of ``StandbyTarget``. Its failures are logged, and cost points instead of failing a sync."""

    def __init__(
        self,
        directory: StandbyDirectory,
        assigned: Callable[[], AssignedStandby],
        pair: Callable[[], PairTarget | None],
        report: Callable[..., None],
        clock: Clock,
    ) -> None:
        self._directory, self._store = directory, PointStore(directory)
        self._assigned, self._pair, self._report, self._clock = assigned, pair, report, clock
        self._lock, self._changed = asyncio.Lock(), Broadcast(clock)
        self._catalog, self._size_bytes = Catalog(), 0
        self._reported: tuple[RestorePoint, ...] = ()
        self._newest: RestorePoint | None = None
        """The newest point that it has reported."""
        self._dropped_at = 0.0
        self._noted: object = None
        """The inputs of the last successful ``note``; None while the catalog may not end with the trees."""
        self._merging: Sequence[Path] = ()
        self.seen_at = 0.0
        """The latest swarm time at which the source had the data of the last entry."""

    @property
    def _terms(self) -> PointTerms:
        return self._assigned().point_terms or PointTerms(keep_seconds=math.inf)

    def _now(self) -> float:
        return pair.moment().at if (pair := self._pair()) else 0.0

    async def note(self, generation: Generation | None, *, is_current: bool) -> None:
        """Takes what the standby has, under its lock. Only a current assignment deletes all points or a volume's."""
        assigned, pair = self._assigned(), self._pair()
        data = generation and (generation.sync_id, generation.trees)
        inputs = data, assigned.point_terms, assigned.volumes, assigned.rewind, is_current
        if inputs == self._noted:
            return
        try:
            if assigned.point_terms is None and is_current:
                async with self._lock:
                    await run_whole(on_disk(remove_tree, str(self._store.path)))
                    self._catalog, self._size_bytes = Catalog(), 0
            elif generation is None or pair is None:
                self._noted = None
                return
            elif assigned.point_terms is not None or await on_disk(self._store.path.exists):
                entry = self._entry(generation, pair, is_current=is_current)
                repaired_id = pair.latest_sync.repaired_id if pair.latest_sync else ""
                await self.update(partial(self._advance, entry, repaired_id), is_locked=True)
                self.seen_at = entry.point.began_at
            self._noted = inputs
        except SwarmdError as error:
            log_failure(f"storing the restore points of standby {assigned.id}", error)
            self._noted = None
        finally:
            self._publish()

    def recheck(self) -> None:
        """Makes the next ``note`` read the disk."""
        self._noted = self._noted and ()

    def _entry(self, generation: Generation, pair: PairTarget, *, is_current: bool) -> Entry:
        assigned, now = self._assigned(), self._now()
        began_at = pair.latest_sync.began.at if pair.latest_sync else self.seen_at or now
        digests = {
            name: digest
            for name, digest in generation.digests.items()
            if name in assigned.volumes or not is_current
        }
        point = RestorePoint(id=generation.sync_id, began_at=began_at, read_at=max(began_at, now))
        return Entry(point=point, digests=digests)

    def _advance(self, entry: Entry, repaired_id: str, catalog: Catalog) -> Catalog:
        # The time of a missed write is unknown, so any generation before its repair may lack it.
        entries = catalog.entries if repaired_id in ("", catalog.repaired_id) else ()
        return Catalog(
            entries=rules.advanced(entries, entry, self.seen_at, self._terms.pinned),
            repaired_id=repaired_id or catalog.repaired_id,
        )

    async def update(
        self,
        edit: Callable[[Catalog], Catalog] = lambda catalog: catalog,
        *,
        is_locked: bool = False,
    ) -> None:
        """Edits the catalog, applies the terms and the budget, and deletes the steps that it no longer needs.

        ``is_locked``: the caller has the standby's lock, so no sync is about to commit a step that is not listed yet.
        """
        async with self._lock:
            work = partial(self._update, edit, self._terms, self._now(), is_locked=is_locked)
            self._catalog, self._size_bytes = await run_whole(on_disk(work))
        self._changed.notify()

    async def add(self, edit: Callable[[Catalog], Catalog]) -> None:
        """Adds and reports the points of an archive, under the standby's lock."""
        await self.update(edit, is_locked=True)
        self._publish()

    def _update(
        self, edit: Callable[[Catalog], Catalog], terms: PointTerms, now: float, *, is_locked: bool
    ) -> tuple[Catalog, int]:
        store, is_staged = self._store, self._directory.staged.exists()
        if lacking := excess_bytes(self._directory):
            evict(oldest_steps(node_stores(self._directory)), lacking)
        stored = store.load()
        catalog = store.restorable(edited := edit(stored))
        dropped = edited.entries[: len(edited.entries) - len(catalog.entries)]
        if lost := {entry.point.id for entry in dropped} & {point.id for point in self._reported}:
            self._dropped_at = now
            _log.warning(
                "dropped %d restore points of standby %s: their undo data is missing, or has no room",
                len(lost),
                self._assigned().id,
            )
        catalog = replace(catalog, entries=rules.retained(catalog.entries, terms, now))
        if store.is_tight(self._size_bytes):
            sizes = [sum(map(size_of, store.steps(pair))) for pair in pairwise(catalog.entries)]
            catalog = replace(
                catalog, entries=rules.condensed(catalog.entries, sizes, terms.pinned)
            )
        if catalog != stored:
            store.save(catalog)
        steps = set(store.steps(catalog.entries))
        # The step that undoes a staged rewind is not in the catalog yet, or only as an old one.
        if is_locked and not is_staged:
            store.delete_others(steps.union(self._merging))
        elif not is_staged:
            for path in set(store.steps(stored.entries)) - steps:
                path.unlink(missing_ok=True)
        return catalog, sum(map(size_of, steps))

    def _publish(self) -> None:
        pair = self._pair()
        is_valid = self._noted is not None and pair and not pair.needs_repair
        points = self._catalog.points(self._assigned().volumes) if is_valid else ()
        newest = self._newest
        is_lost = newest and not self._catalog.since(newest.id)
        if newest and is_lost and self._now() < newest.read_at + POINT_SECONDS:
            # On a full disk each sync starts a new chain, and each report costs a Raft entry.
            points = tuple(point for point in points if point.id in self._terms.pinned)
        self._newest = points[-1] if points else newest
        if points != self._reported:
            self._reported = points
            self._report(
                points=points,
                points_bytes=self._size_bytes if points else 0,
                points_dropped_at=self._dropped_at,
            )

    async def run(self) -> Never:
        """Works without the standby's lock, since a sync may take hours."""
        async with run_alongside(self._keep_steps()):
            while True:
                await self._changed.until(lambda: bool(self._catalog.entries))
                await self._clock.sleep(until_tick(self._clock, CHECK_SECONDS))
                await self._logged(self._check)

    async def _logged(self, work: Callable[[], Awaitable[None]]) -> bool:
        try:
            await work()
        except Exception as error:  # noqa: BLE001 - one standby must not end the agent
            log_failure(f"keeping the restore points of standby {self._assigned().id}", error)
            return False
        finally:
            self._publish()
        return True

    async def _check(self) -> None:
        entries = self._catalog.entries
        if rules.retained(entries, self._terms, self._now()) != entries or (
            self._size_bytes and await on_disk(self._must_give_way, entries)
        ):
            await self.update()

    def _must_give_way(self, entries: Sequence[Entry]) -> bool:
        """Another standby's sync may have deleted the oldest step already."""
        oldest = next(filter(None, map(self._store.steps, pairwise(entries))), ())
        return bool(excess_bytes(self._directory)) or not all(map(size_of, oldest))

    async def _keep_steps(self) -> Never:
        scrub_at = self._clock.monotonic() + FIRST_SCRUB_SECONDS
        while True:
            await self._changed.until(
                lambda: any(rules.merge_runs(self._catalog.entries)),
                max(0.0, scrub_at - self._clock.monotonic()),
            )
            jobs = [partial(self._merge, run) for run in rules.merge_runs(self._catalog.entries)]
            if self._clock.monotonic() >= scrub_at:
                scrub_at = self._clock.monotonic() + SCRUB_SECONDS
                jobs += [partial(run_job, "scrub", self._directory)] if self._size_bytes else []
            succeeded = [await self._logged(job) for job in jobs]
            if not all(succeeded):
                await self._logged(self.update)  # a damaged step has been deleted
                await self._clock.sleep(POINT_SECONDS)

    async def _merge(self, run: Sequence[Entry]) -> None:
        steps = self._store.merges(run)
        async with self._lock:
            self._merging = list(map(Path, steps))
        try:
            if steps:
                await run_job("merge", self._directory, steps=steps)
            await self.update(partial(rules.without_inner, run))
        finally:
            self._merging = ()
