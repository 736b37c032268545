"""The target of a pair: answers the source's requests for grants, times routine syncs, and reports both."""

import logging
import math
from collections import deque
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from typing import Final, Never

from common.aio.gather import run_alongside
from common.aio.isolated_task import run_whole
from common.encoding.codec import CodecError, decode, encode
from common.errors import SwarmdError
from common.model.pair import (
    ENDED_TASKS_MAX,
    PAUSE_SECONDS,
    RENEW_SECONDS,
    LatestSync,
    PairReport,
    PairStatus,
    PairTerms,
    SwarmMoment,
)
from common.protocol.volume_messages import AssignedStandby
from common.services.disconnect import CLOCK_DRIFT
from common.system.clock import until_tick
from common.text.connection_errors import reason_of
from worker.volumes.peers.dialing import TargetDependencies
from worker.volumes.peers.messages import Renewal, Request, SourceStatus, receive, send
from worker.volumes.records import on_disk
from worker.volumes.standby_directory import Generation
from worker.volumes.standbys.grants import FENCE_SECONDS, Grants
from worker.volumes.standbys.pair_file import PairFile
from worker.volumes.standbys.pair_interval import SYNCS_KEPT, SyncCost, next_interval
from worker.volumes.standbys.pair_source import Writers

LOOK_SECONDS: Final = 0.25
"""How often a revoked pair checks whether its grants have ended."""
SILENCE_SECONDS_MAX: Final = PAUSE_SECONDS
"""Before the link is opened again, which notices a restored path sooner than TCP. Less would burden slow hosts."""
WAIT_SECONDS_MAX: Final = 300.0
"""The longest that a source can put a routine sync off."""
LATE_SECONDS: Final = 30.0
"""Beyond the interval: until then, a grant needs no write to the disk."""
NOTE_SECONDS: Final = LATE_SECONDS - 5
"""A sync without changes stores its time at the latest if that on the disk is this old."""
_ID_CHARACTERS_MAX: Final = 64
_log = logging.getLogger(__name__)


class PairTarget:
    """It outlasts the ``StandbyTarget`` of a standby in deletion, whose grants must end too."""

    def __init__(
        self,
        assigned: AssignedStandby,
        deps: TargetDependencies,
        file: PairFile,
        writers: Callable[[], Writers | None],
    ) -> None:
        self.assigned = assigned
        self._deps, self._file, self._writers = deps, file, writers
        self._now = deps.clock.monotonic
        self._created_at = self._now()
        self._grants = Grants(assigned.source_id, self._now())
        self._report, self._is_failing = PairReport(), False
        self._began_at = self._allowed_at = self._synced_at = -math.inf
        """The last is the start of the latest sync whose time is on the disk."""
        self._loaded: SwarmMoment | None = None
        """The time of the data that was on the disk at first."""
        self._is_activated = self._has_link = self._rests = False
        self._costs: deque[SyncCost] = deque(maxlen=SYNCS_KEPT)
        self._frozen_seconds = 0.0
        self.generation: Generation | None = None
        self._former_trees: object = None
        """Of the generation before the present sync."""
        self._missed_before_sync = ""

    @property
    def _terms(self) -> PairTerms:
        return self.assigned.pair or PairTerms(id="", is_revoked=True)

    @property
    def is_fenced(self) -> bool:
        """Whether it may be activated: no task runs on a grant of it."""
        return self._terms.is_revoked and self._grants.fenced_id == self._terms.id

    @property
    def latest_sync(self) -> LatestSync | None:
        """What is known about the data of the standby."""
        return self._report.sync

    @property
    def needs_repair(self) -> bool:
        """Whether the standby may lack a write that the source's change tracking has missed."""
        missed_id = self._file.missed_id(self.assigned.id) if self.generation else ""
        return missed_id not in ("", self.latest_sync and self.latest_sync.repaired_id)

    def report(self) -> PairReport | None:
        """None until it has read its disk, and has had the time to reach the source."""
        is_linked = self._grants.is_linked(self._now())
        is_early = not is_linked and self._now() < self._created_at + PAUSE_SECONDS
        if is_early or self._loaded is None:
            return None
        limit = self._file.limit(self.assigned.id) if self.is_fenced else 0.0
        repaired_id = self._report.sync.repaired_id if self._report.sync else ""
        status = PairStatus(
            granted_within_seconds=limit and limit + FENCE_SECONDS,
            fenced_id=self._grants.fenced_id,
            is_linked=is_linked,
            has_rebooted=self._file.has_rebooted(self.assigned.id),
            is_failing=self._is_failing,
            needs_repair=self.needs_repair,
            repaired_id=repaired_id,
        )
        return replace(self._report, status=status)

    async def run(self) -> Never:
        """Notifies the volumes' broadcast of what the passing of time changes."""
        seen: object = None
        async with run_alongside(self._keep_link()):
            while True:
                if self._loaded is None and not self.assigned.volumes:
                    await self._load_deleting()
                self._grants.advance(self._terms, self._now(), is_stored=self._file.is_stored)
                if seen != (seen := (self.report(), self.is_fenced, self.due_sync)):
                    self._deps.volumes.changed.notify()
                is_ending = self._terms.is_revoked and not self.is_fenced
                left, longest = (
                    self._due_at() - self._now(),
                    LOOK_SECONDS if is_ending else until_tick(self._deps.clock, RENEW_SECONDS),
                )
                await self._deps.clock.sleep(left if 0 < left < longest else longest)

    async def _load_deleting(self) -> None:
        """The fence must come with the latest sync: the managers may withdraw the order, and judge the data by it."""
        directory = self._deps.volumes.standbys.directory(self.assigned.id)
        try:
            generation = await on_disk(directory.generation)
        except SwarmdError as error:
            _log.warning("the time of standby %s is unknown: %s", self.assigned.id, error)
            generation = None
        self.note_disk(generation, is_activated=self._is_activated)

    async def _keep_link(self) -> Never:
        while True:
            try:
                if self.assigned.source_address and self._loaded and not self._is_activated:
                    await self._link(self.assigned)
            except (SwarmdError, OSError) as error:
                level, self._has_link = logging.INFO if self._has_link else logging.DEBUG, False
                _log.log(
                    level,
                    "standby %s cannot reach its source: %s",
                    self.assigned.id,
                    reason_of(error),
                )
            await self._deps.clock.sleep(RENEW_SECONDS / 2)

    async def _link(self, dialed: AssignedStandby) -> None:
        """Never through the leader, which would renew the leases itself."""
        with closing(
            await self._deps.links.direct(dialed.source_id, dialed.source_address)
        ) as stream:
            await send(stream, Request(move_id=dialed.id, is_link=True))
            while self.assigned.source_id == dialed.source_id and not self._is_activated:
                earliest = self._now() + RENEW_SECONDS / 2
                renewal = await receive(stream, Renewal, SILENCE_SECONDS_MAX)
                self._has_link = True
                self._file.note_contact(dialed.id)
                self._note_missed(renewal.missed_id[:_ID_CHARACTERS_MAX])
                await self._lift_limit()
                await send(
                    stream, self._grants.answer(self._terms, dialed.source_id, renewal, self._now())
                )
                if (early := earliest - self._now()) > 0:
                    await self._deps.clock.sleep(early)  # against a flood

    def _note_missed(self, missed_id: str) -> None:
        if missed_id not in ("", self._file.missed_id(self.assigned.id)):
            self._file.set_missed_id(self.assigned.id, missed_id)
            self._deps.volumes.changed.notify()

    async def _lift_limit(self) -> None:
        """Before a grant: the disk must not claim that the grants have ended earlier."""
        key, changed = self.assigned.id, self._deps.volumes.changed
        if self._terms.is_revoked or self._now() <= self._synced_at + self._file.limit(key):
            return
        self._file.set_limit(key, 0.0)
        if not self._file.is_stored:
            changed.notify()
            await changed.until(lambda: self._file.is_stored)

    # ----------------------------------------------------------------------------------- syncs

    @property
    def may_sync(self) -> bool:
        """Whether routine syncs are made at all. A source that returns after the fence still gets its last one."""
        is_wanted = not self.is_fenced or self._grants.is_sync_wished(self._now())
        return bool(self._terms.interval_seconds) and is_wanted

    @property
    def due_sync(self) -> str:
        """The id of the routine sync that is to begin, or ""."""
        is_due = self.may_sync and self._now() >= self._due_at()
        return f"routine-{max(self._began_at, self._created_at)}" if is_due else ""

    def _due_at(self) -> float:
        if self._grants.is_sync_wished(self._now()):
            return self._began_at + RENEW_SECONDS
        if self._allowed_at > self._began_at:
            return self._allowed_at
        interval = next_interval(self._terms, self._costs, self._frozen_seconds)
        # At rest, the pairs of a node move to the same moments, and so share their wake-ups.
        early = min(self._began_at % interval, interval / 3) if self._rests and interval else 0.0
        return self._began_at + interval - early

    def note_disk(self, generation: Generation | None, *, is_activated: bool) -> None:
        """Takes what the standby has. Once it is activated it grants nothing, whatever a manager has forgotten."""
        self._is_activated = is_activated
        if generation and generation == self.generation:
            return  # the report may have a later time than the disk
        self.generation = generation
        record = generation.pair_record if generation else b""
        try:
            sync = decode(LatestSync, record) if record else None
        except CodecError as error:
            _log.warning("the time of standby %s is unknown: %s", self.assigned.id, error)
            sync = None
        if sync and generation and generation.unchanged_at:
            sync = replace(sync, began=generation.unchanged_at)
        self._loaded = self._loaded or (sync.began if sync else SwarmMoment())
        self._report = replace(
            self._report, sync=sync, size_bytes=generation.size_bytes if generation else 0
        )

    def begin_sync(self) -> SwarmMoment:
        """Call it before each request to the source."""
        self._began_at = self._now()
        self._former_trees = self.generation and self.generation.trees
        self._missed_before_sync = self._file.missed_id(self.assigned.id)
        return self.moment()

    def moment(self) -> SwarmMoment:
        """The best lower bound of the swarm time."""
        writers = self._writers()
        if told := writers.swarm_moment() if writers else None:
            return told
        loaded = self._loaded or SwarmMoment()
        return replace(loaded, at=loaded.at + (self._now() - self._created_at) * (1 - CLOCK_DRIFT))

    def record_of(self, began: SwarmMoment, status: SourceStatus) -> bytes:
        """``Generation.pair_record`` for the sync that the source has begun with this status."""
        # A source that has forgotten its missed write has restarted, and so reads everything too.
        repaired = status.missed_id[:_ID_CHARACTERS_MAX] or self._missed_before_sync
        if self._file.missed_id(self.assigned.id) == self._missed_before_sync:
            self._note_missed(repaired)  # the link may be down, but has brought no later one
        volumes = {name: record.created_at for name, record in status.records.items()}
        ended = tuple(key[:_ID_CHARACTERS_MAX] for key in status.ended_tasks[:ENDED_TASKS_MAX])
        sync = LatestSync(began=began, volumes=volumes, ended_tasks=ended, repaired_id=repaired)
        return encode(sync)

    def put_off(self, seconds: float) -> None:
        """The source is busy."""
        self._allowed_at = self._now() + min(WAIT_SECONDS_MAX, max(RENEW_SECONDS, seconds))

    async def note_unchanged(self, began: SwarmMoment) -> None:
        """The source still had the standby's data after that time."""
        if not (self.generation and (sync := self._report.sync)):
            return
        # With each new minute too, so that the standbys of a node share a journal commit.
        if self._began_at - self._synced_at >= min(NOTE_SECONDS, self._began_at % 60):
            directory = self._deps.volumes.standbys.directory(self.assigned.id)
            started_at = self._deps.clock.now() - (self._now() - self._began_at)
            await run_whole(on_disk(directory.note_unchanged, self.generation, started_at, began))
            self._synced_at = self._began_at
        self._report = replace(self._report, sync=replace(sync, began=began))

    def end_sync(self, status: SourceStatus | None) -> None:
        """Call it after ``note_disk``; None: the sync has failed."""
        self._is_failing, self._rests = status is None, bool(status and status.is_unchanged)
        if status is None:
            self._costs.clear()
        else:
            if not status.is_unchanged:
                self._grants.fulfilled_wish, self._synced_at = status.wish, self._began_at
            limit = self._terms.interval_seconds + LATE_SECONDS
            if self._now() <= self._synced_at + limit:
                self._file.set_limit(self.assigned.id, self._file.limit(self.assigned.id) or limit)
            self._file.note_contact(self.assigned.id)
            self._report = replace(self._report, sync_seconds=self._now() - self._began_at)
            has_changes = self._former_trees != (self.generation and self.generation.trees)
            self._costs.append(SyncCost(self._report.sync_seconds, has_changes))
            self._frozen_seconds = status.frozen_seconds
