"""The source of a standby: serves the syncs that the leader permits, and freezes the writers for their end."""

import asyncio
import logging
import sys
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Never

from common.aio.gather import run_alongside
from common.aio.isolated_task import run_isolated, run_whole
from common.errors import ConflictError, SwarmdError, UnavailableError
from common.model.rewind import RewindOrder
from common.model.standby import StandbyProgress
from common.protocol.byte_stream import ByteStream
from common.protocol.volume_messages import AssignedStandby
from common.system.clock import Clock
from worker.kernel.fs.directory_trees import remove_tree
from worker.volumes.attempt import log_failure
from worker.volumes.local import LocalVolumes
from worker.volumes.peers.messages import Request, SourceStatus, records_of, send
from worker.volumes.peers.serving import ASSIGNMENT_SECONDS_MAX, why_nothing_to_send
from worker.volumes.records import on_disk
from worker.volumes.standby_store import rewind_key
from worker.volumes.standbys.attempt import RETRY_SECONDS, StandbyAttempt, SyncCancelledError
from worker.volumes.standbys.instant import InstantReader
from worker.volumes.standbys.pair_source import PairSource
from worker.volumes.standbys.rewind_source import RewindSource
from worker.volumes.standbys.session import send_sync
from worker.volumes.standbys.slots import SyncSlots
from worker.volumes.standbys.unchanged import Baseline, Fingerprint, fingerprint
from worker.volumes.tracking.comparison import Slices

_log = logging.getLogger(__name__)


class StandbySource(StandbyAttempt):
    """This node's part as the source of one standby. It serves streams while ``run`` runs."""

    def __init__(
        self,
        assigned: AssignedStandby,
        volumes: LocalVolumes,
        instant: InstantReader,
        slots: SyncSlots,
        clock: Clock,
        pair: PairSource,
    ) -> None:
        super().__init__(assigned, StandbyProgress(), volumes, clock)
        self._instant, self._slots, self.pair = instant, slots, pair
        self.tracking = instant.tracking
        self._serving = asyncio.Lock()
        self._is_withdrawn = False
        self._baseline = Baseline()
        self._idle: ByteStream | None = None
        """That of the latest sync, if it had no changes."""

    async def run(self) -> None:
        """Waits until it is cancelled; then ends the sync and removes the indexes."""
        try:
            async with run_alongside(self._follow_rewinds()):
                await self.tracking.tracker.keep_draining()
        finally:
            self._is_withdrawn = True
            if self._idle:
                self._idle.close()
            self._volumes.changed.notify()
            await run_whole(self._remove_indexes())

    @property
    def _indexes(self) -> Path:
        return self._volumes.standbys.indexes(self.assigned.id, is_source=True)

    async def _remove_indexes(self) -> None:
        try:
            async with self._serving:
                self._volumes.standbys.at_rest.pop(self.assigned.id, None)
                await self.tracking.tracker.detach(self.tracking)
                await on_disk(remove_tree, str(self._indexes))
        except (SwarmdError, OSError) as error:
            _log.warning("cannot remove the indexes of standby %s: %s", self.assigned.id, error)

    @property
    def is_syncing(self) -> bool:
        """Whether a target is being served."""
        return self._serving.locked()

    def permits(self, request: Request, node_id: str | None) -> bool:
        """Whether a node may make this request; None: the leader has verified that it is the target."""
        if request.is_link:
            return node_id == self.assigned.target_id
        return bool(request.sync_id) and node_id in (None, self.assigned.target_id)

    async def serve(self, stream: ByteStream, request: Request) -> bool:
        """Serves a sync that has not ended here yet. So connecting more often causes no more freezes."""
        if request.is_link:
            await self.pair.serve_link(
                stream,
                lambda: bool(self.assigned.pair) and not self._is_withdrawn,
                lambda: self.tracking.tracker.missed_id,
            )
            return False
        if request.rewinds:
            await self._serve_rewind(stream, request)
            return False
        sync_id, volumes = request.sync_id, self.assigned.volumes

        def is_requested() -> bool:
            if self._is_rewinding:
                return False
            if request.is_routine:
                return (
                    bool(self._interval)
                    and self.assigned.volumes == volumes
                    and not self._is_withdrawn
                )
            return self.assigned.sync_id == sync_id and not self._is_withdrawn

        if not await self._volumes.changed.until(is_requested, ASSIGNMENT_SECONDS_MAX):
            await send(stream, SourceStatus(error="the leader has not requested this sync"))
        elif self.progress.ended_id == sync_id:
            error = self.progress.error or "the connection to the target node was lost"
            await send(stream, SourceStatus(error=error))
        elif request.is_routine and (seconds := self.pair.wait_seconds(self.assigned.pair)):
            await send(stream, SourceStatus(is_busy=True, wait_seconds=seconds))
        elif self._serving.locked() or not self._slots.has_room(is_first=request.is_first):
            await send(stream, SourceStatus(is_busy=True))
        else:
            with self._slots.taken(is_first=request.is_first):
                async with self._serving:
                    await self._serve_sync(stream, request, is_requested)
                    return self._idle is stream
        return False

    @property
    def _interval(self) -> float:
        return self.assigned.pair.interval_seconds if self.assigned.pair else 0.0

    def _end(self, request: Request, failure: Exception | None) -> None:
        """If a routine sync fails, the leader requests one, and learns the cause from that."""
        if not request.is_routine:
            frozen_seconds = sum(self._instant.freezes, 0.0)
            self._report_end(
                request.sync_id, failure, frozen_seconds=frozen_seconds, is_damaged=False
            )
        elif failure:
            log_failure(f"standby {self.assigned.id}", failure)

    async def _serve_sync(
        self, stream: ByteStream, request: Request, is_requested: Callable[[], bool]
    ) -> None:
        self._instant.freezes.clear()
        if self._idle and self._idle is not stream:
            self._idle.close()
        self._idle = None
        failure: Exception | None = None
        try:
            await self._while_requested(self._send(stream, request), is_requested)
        except (SyncCancelledError, UnavailableError):
            raise  # the target reports it, and may know the cause
        except Exception as error:  # noqa: BLE001 - reported below
            failure = error
        finally:
            self.pair.end_sync(sum(self._instant.freezes, 0.0))
            self._volumes.changed.notify()
            if failure or self._instant.freezes:
                self._end(request, failure)

    async def _send(self, stream: ByteStream, request: Request) -> None:
        volumes, names = self._volumes, sorted(self.assigned.volumes)
        wish, ended = self.pair.wish, self.pair.begin_sync(names) if self.assigned.pair else ()
        await volumes.contents([name for name in names if not volumes.options(name)])
        check_sources(volumes, self.assigned.volumes)
        records = records_of(map(volumes.get, names))
        status = SourceStatus(
            records=records,
            ended_tasks=ended,
            wish=wish,
            frozen_seconds=self.pair.frozen_seconds,
            missed_id=self.tracking.tracker.missed_id,
        )
        paths, found = {name: volumes.path(name) for name in names}, None
        if request.is_routine and not wish:
            found, is_unchanged = await self._look(paths.values(), request, (records, ended))
            if is_unchanged:
                volumes.standbys.at_rest[self.assigned.id] = names
                await send(stream, replace(status, is_unchanged=True))
                self._idle = stream
                return
        self._baseline = Baseline()
        volumes.standbys.at_rest.pop(self.assigned.id, None)
        await send(stream, status)
        roots = await on_disk(identities, paths.values())
        due = self.tracking.schedule.due(self._clock.monotonic(), is_pair=bool(self.assigned.pair))
        # A handover or a shutdown waits for the sync that was wished for.
        is_tracked = await self.tracking.begin(paths.values(), Slices() if wish else due)
        async with send_sync(
            stream, paths, self._indexes, self.tracking if is_tracked else None
        ) as session:
            await self._instant.read(session, names)
            await volumes.verify_disks(names)
            check_sources(volumes, self.assigned.volumes)
            if roots != await on_disk(identities, paths.values()):
                raise ConflictError("a volume was replaced or populated during the sync")
            self._end(request, None)
            if (await session.commit()).is_settled:
                self._baseline = Baseline(request.sync_id, found)
            self.tracking.note_synced()

    async def _look(
        self, paths: Iterable[str], request: Request, context: object
    ) -> tuple[Fingerprint | None, bool]:
        """Returns the fingerprint of the volumes, and whether the target has them as they are."""
        tracking, cursor = self.tracking, 0
        if tracking.needs_repair or tracking.tracker.has_missed_write:
            return None, False
        if self._baseline.before and tracking.why_not == "":
            # First, since the walk vouches for no later write.
            cursor = (await tracking.excerpt(sys.maxsize)).cursor
        found = await fingerprint(paths, context, self._clock.monotonic())
        is_unchanged = self._baseline.matches(request.intact_id, found)
        if is_unchanged and cursor:  # the writes of other volumes would fill the log
            await tracking.tracker.advance(tracking, cursor)
        return found, is_unchanged

    # --------------------------------------------------------------------------------- rewinds

    @property
    def _is_rewinding(self) -> bool:
        """After a restart, only the disk knows of an order until a manager answers."""
        store, prefix = self._volumes.standbys, rewind_key(self.assigned.id, "")
        is_stored = any(key.startswith(prefix) for key in store.rewinds)
        is_locked = any(map(store.is_rewinding, self.assigned.volumes))
        return self.assigned.rewind is not None or is_stored or is_locked

    def _rewind(self, order: RewindOrder) -> RewindSource:
        return RewindSource(rewind_key(self.assigned.id, order.id), self._volumes)

    async def _serve_rewind(self, stream: ByteStream, request: Request) -> None:
        def is_ordered() -> bool:
            order = None if self._is_withdrawn else self.assigned.rewind
            return order is not None and order.id == request.sync_id and not order.is_committed

        async def stage(order: RewindOrder) -> None:
            async with self._serving:
                if not is_ordered():
                    raise SyncCancelledError("the rewind was cancelled")
                created = self.assigned.volumes
                if request.rewinds.keys() != created.keys():
                    raise ConflictError("the standby is a copy of other volumes")
                check_sources(self._volumes, created)
                await self._rewind(order).stage(stream, created, request.rewinds, self._compare)

        await self._volumes.changed.until(is_ordered, ASSIGNMENT_SECONDS_MAX)
        if (order := self.assigned.rewind) is None or not is_ordered():
            await send(stream, SourceStatus(error="the leader has not ordered this rewind"))
            return
        failure: Exception | None = None
        try:
            await self._while_requested(stage(order), is_ordered)
        except Exception as error:  # noqa: BLE001 - reported below
            failure = error
        if is_ordered():
            self._report_end(order.step_id, failure, frozen_seconds=0.0)
            await send(stream, SourceStatus(error=self.progress.error, is_unchanged=True))

    async def _follow_rewinds(self) -> Never:
        def differs_from(order: RewindOrder | None) -> bool:
            return self.assigned.rewind != order

        while True:
            order, seconds = self.assigned.rewind, None
            if order is not None and self._is_pending(order):
                try:
                    await run_isolated(self._follow_rewind(order))
                except Exception as error:  # noqa: BLE001 - one standby must not end the agent
                    self._report_end(order.step_id, error, frozen_seconds=0.0)
                    seconds = RETRY_SECONDS
            await self._volumes.changed.until(partial(differs_from, order), seconds)

    async def _follow_rewind(self, order: RewindOrder) -> None:
        async with self._serving:
            if order.is_committed:
                # Without indexes, the tasks would wait for a read of all data.
                has_indexes = await on_disk(self._indexes.exists)
                await self._rewind(order).apply(self._compare if has_indexes else None)
            elif not await self._rewind(order).is_staged():
                return
            is_damaged = await self._rewind(order).is_damaged()
            self._report_end(order.step_id, None, frozen_seconds=0.0, is_damaged=is_damaged)

    async def _compare(self, digests: Mapping[str, str]) -> list[str]:
        self._baseline = Baseline()
        self._volumes.standbys.at_rest.pop(self.assigned.id, None)
        paths = {name: self._volumes.path(name) for name in digests}
        tracked = self.tracking if await self.tracking.begin(paths.values(), Slices()) else None
        async with send_sync(None, paths, self._indexes, tracked) as session:
            return await session.compare(digests)


def check_sources(volumes: LocalVolumes, created: Mapping[str, float]) -> None:
    """Raises ``ConflictError`` unless this node has the current data of the volumes with these creation times."""
    for name, created_at in created.items():
        if reason := why_nothing_to_send(volumes, name):
            raise ConflictError(reason)
        if why := volumes.assigned.stale(name):
            raise ConflictError(f"volume {name} is stale: {why}")
        if volumes.get(name).created_at != created_at:
            raise ConflictError(f"volume {name} was replaced by another of the same name")


def identities(directories: Iterable[str]) -> list[int]:
    """The helper keeps these directories open, and would not notice that others have taken their place."""
    return [Path(directory).stat().st_ino for directory in directories]
