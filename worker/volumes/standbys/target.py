"""The target of a standby: pulls requested and routine syncs, keeps the images, and activates the copy."""

import logging
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, ExitStack, closing
from functools import partial
from typing import Final, Literal, Never

from common.aio.gather import run_alongside
from common.aio.isolated_task import run_isolated
from common.errors import ConflictError, SwarmdError, UnavailableError
from common.model.rewind import RewindOrder
from common.model.standby import StandbyProgress
from common.protocol.byte_stream import ByteStream
from common.protocol.volume_messages import AssignedActivation, AssignedStandby, MoveImage
from worker.kernel.fs.reserve import Reserve
from worker.volumes.attempt import log_failure
from worker.volumes.peers.dialing import ARCHIVE_SECONDS_MAX, Dialer, TargetDependencies
from worker.volumes.peers.messages import Request, SourceStatus, receive, send
from worker.volumes.standbys.attempt import RETRY_SECONDS, StandbyAttempt, SyncCancelledError
from worker.volumes.standbys.copy import StandbyCopy
from worker.volumes.standbys.pair_target import PairTarget
from worker.volumes.standbys.removal import keep_other_trees
from worker.volumes.standbys.restore_points import RestorePoints
from worker.volumes.standbys.rewind_target import RewindTarget
from worker.volumes.standbys.slots import SyncSlots
from worker.volumes.standbys.unchanged import Baseline, fingerprint

CONNECTIONS_MAX: Final = 2
"""For one sync. A source that has failed closes the first, and gives the reason on the second."""
BUSY_SECONDS: Final = 1.0
"""Until a busy source is asked again. No stream is held meanwhile."""
REUSE_SECONDS_MAX: Final = 3.0
"""For the answer on a stream that was idle. A new one may find another path."""
IMAGE_SECONDS_MIN: Final = 2.0
IMAGE_SECONDS_MAX: Final = 300.0
"""The time between two checks of the images doubles up to this."""
_log = logging.getLogger(__name__)


class StandbyTarget(StandbyAttempt):
    """This node's part as the target of one standby."""

    def __init__(
        self,
        assigned: AssignedStandby,
        deps: TargetDependencies,
        slots: SyncSlots,
        pair: Callable[[], PairTarget | None],
        is_current: Callable[[], bool],
    ) -> None:
        """``is_current`` tells whether the assignment is a manager's, and not one from the disk."""
        super().__init__(assigned, StandbyProgress(), deps.volumes, deps.clock)
        self._deps, self._slots, self._pair, self._is_current = deps, slots, pair, is_current
        self._copy = StandbyCopy(assigned.id, deps.volumes, deps.clock)
        self._rewind = RewindTarget(self._copy, deps)
        directory = deps.volumes.standbys.directory(assigned.id)
        self.points = RestorePoints(
            directory, lambda: self.assigned, pair, self._report, deps.clock
        )
        self._settled_order: RewindOrder | Literal["unknown"] | None = "unknown"
        """No journal of another order is staged."""
        self._baseline, self._was_unchanged = Baseline(), False
        self._idle: dict[str, ByteStream] = {}
        """By its source, the stream of a sync without changes. A handshake would cost more than the next one."""
        self.is_loaded = False
        """Whether ``progress`` describes the disk yet."""

    async def run(self) -> Never:
        """Follows the assignment until it is cancelled, which leaves the copy on disk."""
        async with (
            AsyncExitStack[None]() as cleanup,
            run_alongside(self._keep_images()),
            run_alongside(self.points.run()),
        ):
            cleanup.callback(self._close_idle)
            while True:
                seen, due, seconds = self._inputs(), self._due_sync(), None
                try:
                    async with self._volumes.standbys.lock(self.assigned.id):
                        due = "" if await self._step() else due
                except Exception as error:  # noqa: BLE001 - one standby must not end the agent
                    log_failure(f"standby {self.assigned.id}", error)
                    seconds = RETRY_SECONDS
                await self._volumes.changed.until(partial(self._differs_from, seen, due), seconds)

    def _close_idle(self) -> None:
        while self._idle:
            self._idle.popitem()[1].close()

    def _inputs(self) -> tuple[object, ...]:
        """What ``_step`` reacts to. A move changes the copy too."""
        assigned = self.assigned
        moves = [self._volumes.assigned.move_of(name) is None for name in assigned.volumes]
        installed = list(map(self._copy.is_installed, assigned.volumes))
        pair = self._pair()
        of_pair = pair and (pair, pair.is_fenced)
        orders = assigned.sync_id, assigned.activation, assigned.rewind, assigned.point_terms
        return orders, self._is_current(), assigned.source_id, moves, installed, of_pair

    def _due_sync(self) -> str:
        return pair.due_sync if (pair := self._pair()) else ""

    def _differs_from(self, inputs: tuple[object, ...], due: str) -> bool:
        return (self._inputs(), self._due_sync()) != (inputs, due)

    async def _step(self) -> bool:
        """Returns whether it has ended a routine sync, after which no step needs to read the disk again."""
        order = self.assigned.rewind
        if self._is_current() and order != self._settled_order:
            await self._rewind.discard_other(order)
            self._settled_order = order
        self._report(**await self._disk_state())
        self.is_loaded = True
        if order != self.assigned.rewind:
            return False
        sync_id, activation = self.assigned.sync_id, self.assigned.activation
        pair, is_routine, self._was_unchanged = self._pair(), False, False
        try:
            if activation is not None:
                if self.assigned.pair is None or (pair and pair.is_fenced):
                    await self._once(activation.id, partial(self._activate, activation))
            elif order is not None:
                await self._follow_rewind(order)
            elif sync_id not in ("", self.progress.ended_id):
                await self._once(sync_id, partial(self._run_sync, self.assigned))
            elif pair and (is_routine := bool(pair.due_sync and self.progress.has_data)):
                await self._routine_sync(pair, self.assigned)
                if self._was_unchanged:
                    return True
        except SyncCancelledError:
            return False  # the next step follows at once, and may be an urgent activation
        try:
            await self._copy.tidy()
            await self._copy.recover()
        finally:
            self._report(**await self._disk_state())
        return is_routine

    async def _disk_state(self) -> dict[str, object]:
        """A standby that cannot be read cannot be activated either."""
        volumes = _synced_volumes(self.assigned)
        try:
            found = await self._copy.generation(volumes)
            is_damaged = found is None and await self._copy.is_damaged(volumes)
        except SwarmdError as error:
            log_failure(f"reading standby {self.assigned.id}", error)
            found, is_damaged = None, True
        if is_damaged and not self.progress.is_damaged:
            _log.warning("the standby of %s is damaged: its files are kept", ", ".join(volumes))
        size_bytes = found.size_bytes if found else 0
        if pair := self._pair():
            copies = filter(None, map(self._volumes.find, volumes))
            pair.note_disk(
                found, is_activated=any(copy.restore_id == self._copy.id for copy in copies)
            )
        await self.points.note(found, is_current=self._is_current())
        return {"has_data": found is not None, "size_bytes": size_bytes, "is_damaged": is_damaged}

    async def _once(self, work_id: str, work: Callable[[], Awaitable[None]]) -> None:
        """Runs a sync or an activation that has not ended yet, and reports its outcome."""
        if work_id != self.progress.ended_id:
            await self._attempt(work_id, work)

    async def _attempt(self, work_id: str, work: Callable[[], Awaitable[None]]) -> None:
        failure: Exception | None = None
        try:
            await self._deps.settle()  # a failed move returns the trees
            await work()
        except SyncCancelledError:
            raise
        except Exception as error:  # noqa: BLE001 - reported below
            failure = error
        self._report_end(work_id, failure, **await self._disk_state())

    async def _follow_rewind(self, order: RewindOrder) -> None:
        def is_ordered() -> bool:
            return (self.assigned.rewind, self.assigned.activation) == (order, None)

        async def stage() -> None:
            try:
                await self._while_requested(self._rewind.stage(self.assigned, order), is_ordered)
            finally:
                self.points.recheck()  # it may have deleted steps

        if not order.is_committed:
            await self._once(order.step_id, stage)
        elif self._is_pending(order):
            await self._attempt(order.step_id, partial(self._rewind.apply, order))
            if self.progress.error:
                raise ConflictError("the rewind is incomplete, and will be retried")

    async def _activate(self, activation: AssignedActivation) -> None:
        await self._deps.await_archive(self._copy.id, ARCHIVE_SECONDS_MAX)
        async with Reserve(self._volumes.standbys.root.parent).room():
            if (order := self.assigned.rewind) and order.is_committed:
                await self._rewind.apply(order)
            await self._copy.activate(activation.keeps_as)
        _log.info("activated the standby of %s", ", ".join(activation.keeps_as))

    # ----------------------------------------------------------------------------------- syncs

    async def _run_sync(self, requested: AssignedStandby) -> None:
        def is_requested() -> bool:
            now = self.assigned
            return not now.rewind and (now.sync_id, now.source_id, now.activation) == (
                requested.sync_id,
                requested.source_id,
                None,
            )

        await self._prepare(requested)
        await self._while_requested(self._pull(requested), is_requested)

    async def _prepare(self, requested: AssignedStandby) -> None:
        if not self._is_current():  # it must drop no volume that a later assignment has added
            await self._copy.check_updatable(requested.volumes)
            return
        await self._copy.check_updatable(requested.volumes, _synced_volumes(requested))
        await keep_other_trees(self._copy, requested.volumes, self._volumes, self._clock)
        if requested.joining:
            await self._copy.forget_departed(_synced_volumes(requested))

    async def _routine_sync(self, pair: PairTarget, began: AssignedStandby) -> None:
        sync_id = pair.due_sync

        def is_wanted() -> bool:
            now = self.assigned
            is_same = (now.volumes, now.source_id) == (began.volumes, began.source_id)
            return is_same and now.pair is not None and pair.may_sync and not now.rewind

        async def sync() -> None:
            trees = map(self._volumes.standbys.directory(began.id).tree, sorted(began.volumes))
            found = await fingerprint(trees, began.volumes, self._clock.monotonic())
            last_id = pair.generation.sync_id if pair.generation else ""
            intact_id = last_id if self._baseline.matches(last_id, found) else ""
            request = Request(
                move_id=began.id, sync_id=sync_id, is_routine=True, intact_id=intact_id
            )
            if await self._connect(request) and not self._was_unchanged:
                self._baseline = Baseline(sync_id, found)

        pair.begin_sync()
        try:
            await self._prepare(began)
            await self._copy.recover()
            await self._while_requested(sync(), is_wanted)
        except SyncCancelledError:
            raise
        except Exception as error:  # noqa: BLE001 - the pair reports it
            log_failure(f"standby {began.id}", error)
            pair.end_sync(None)

    async def _pull(self, requested: AssignedStandby) -> None:
        losses = 0
        while True:
            await self._copy.recover()
            found = await self._copy.generation(_synced_volumes(requested))
            if found is not None and found.sync_id == requested.sync_id:
                return
            request = Request(
                move_id=requested.id, sync_id=requested.sync_id, is_first=found is None
            )
            try:
                if not await run_isolated(self._connect(request)):
                    await self._clock.sleep(BUSY_SECONDS)
            except UnavailableError as error:
                losses += 1
                if losses == CONNECTIONS_MAX:
                    raise UnavailableError(f"the source node is not reachable: {error}") from error

    async def _connect(self, request: Request) -> bool:
        """Receives the sync; False if the source is busy."""
        await self._volumes.changed.until(lambda: self._slots.has_room(is_first=request.is_first))
        with self._slots.taken(is_first=request.is_first), ExitStack() as cleanup:
            source_id, dialer = self.assigned.source_id, Dialer(self._deps.links)
            idle = self._idle.pop(source_id, None) if request.intact_id else None
            self._close_idle()
            stream = cleanup.enter_context(closing(idle or await dialer.dial(self.assigned)))
            pair = self._pair()
            began = pair.begin_sync() if pair else None
            try:
                await send(stream, request)
                status = await receive(stream, SourceStatus, REUSE_SECONDS_MAX if idle else None)
            except UnavailableError:
                if not idle:
                    raise
                status = SourceStatus(is_busy=True)  # so it is asked again, on a new stream
            if status.error:
                raise ConflictError(f"on the source node: {status.error}")
            if status.is_busy:
                if pair:
                    pair.put_off(status.wait_seconds)
                return False
            status.check_records(self.assigned.volumes)
            if status.is_unchanged:
                if not (pair and began and request.intact_id):
                    raise ConflictError("the source node has skipped a sync that is needed")
                await pair.note_unchanged(began)
                self.points.seen_at = began.at
                pair.end_sync(status)
                self._was_unchanged = True
                if not dialer.is_relayed:
                    self._idle[source_id] = stream
                    cleanup.pop_all()
                return True
            record = pair.record_of(began, status) if pair and began else b""
            await self._copy.receive(stream, request.sync_id, status.records, pair_record=record)
        if pair:
            await self._disk_state()
            pair.end_sync(status)
        return True

    # ----------------------------------------------------------------------------------- images

    async def _keep_images(self) -> Never:
        """Pulls each image by its policy, and later only if it has been removed."""
        while True:
            images, seconds = self.assigned.images, IMAGE_SECONDS_MIN
            pulled: set[str] = set()
            while not self._has_other_images(images):
                errors = [await self._pull_image(image, pulled) for image in images]
                self._report(image_error=next(filter(None, errors), ""))
                await self._volumes.changed.until(partial(self._has_other_images, images), seconds)
                seconds = min(2 * seconds, IMAGE_SECONDS_MAX)

    def _has_other_images(self, images: tuple[MoveImage, ...]) -> bool:
        return self.assigned.images != images

    async def _pull_image(self, image: MoveImage, pulled: set[str]) -> str:
        """Returns the error."""
        if image.image in pulled and self._deps.has_image(image.image):
            return ""
        try:
            await run_isolated(self._deps.pull(image))
        except Exception as error:  # noqa: BLE001 - syncs continue without the image
            return log_failure(f"the pull of {image.image} for a standby", error)
        pulled.add(image.image)
        return ""


def _synced_volumes(assigned: AssignedStandby) -> dict[str, float]:
    """Those that the managers count on."""
    return {name: at for name, at in assigned.volumes.items() if name not in assigned.joining}
