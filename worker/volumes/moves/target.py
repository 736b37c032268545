"""The target of a move: pulls the images, copies the volumes into staging directories, and installs them."""

import asyncio
import logging
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from functools import partial
from typing import Final

from common.aio.gather import gather_all, run_alongside
from common.aio.isolated_task import run_isolated, run_whole
from common.errors import ConflictError, SwarmdError, UnavailableError
from common.model.volume import MovePhase, MoveProgress, TransferStage
from common.protocol.byte_stream import ByteStream
from common.protocol.volume_messages import AssignedMove, MoveImage
from worker.volumes.attempt import VolumeAttempt
from worker.volumes.local import Volume
from worker.volumes.peers.dialing import ARCHIVE_SECONDS_MAX, Dialer, TargetDependencies
from worker.volumes.peers.messages import (
    ACKNOWLEDGEMENT,
    Request,
    SourceStatus,
    VolumeRecord,
    receive,
    send,
)
from worker.volumes.standbys.copy import StandbyCopy
from worker.volumes.transfer.session import Progress, TreeReceiver, needs_another_pass

COPYING_MAX: Final = 2
"""Moves that copy at the same time while their users run."""
OPEN_VOLUMES_MAX: Final = 12
"""Volumes of a move that are copied while their users run, each over a stream of its own. The others follow one by one
in the final pass."""
RECOPY_SECONDS_MAX: Final = 5.0
"""A lost connection restarts the copy. While the users are stopped, a move that took longer to copy fails instead."""
RETRY_SECONDS: Final = 0.5
CONNECTIONS_MAX: Final = 10
"""How often a move may lose an established connection."""
OUTAGE_SECONDS_MAX: Final = 60.0
"""How long the source may be unreachable while the users run: it may restart, or a new leader may be elected."""
STOPPED_OUTAGE_SECONDS_MAX: Final = 12.0
"""The same while the users are stopped."""
STANDBY_ATTEMPTS_MAX: Final = 2
"""After this many failures to update a standby, the volumes are copied in full."""
RUNNING_ARCHIVE_SECONDS_MAX: Final = 1800.0
"""How long the copy for an archive may take while the users run."""
PULLS_MAX: Final = 6
PULL_RETRY_SECONDS: Final = 2.0
_log = logging.getLogger(__name__)


class MoveTarget(VolumeAttempt[AssignedMove, MoveProgress]):
    """This node's part as the target of one move."""

    COUNT_SECONDS = 0.5

    def __init__(self, move: AssignedMove, deps: TargetDependencies, *, is_resumed: bool) -> None:
        """``is_resumed``: an earlier agent had this move, and its staging directories are gone."""
        super().__init__(move, MoveProgress(), deps.volumes, deps.clock)
        self._deps, self._is_resumed = deps, is_resumed
        self._trees: dict[str, Progress] = {}
        self._staged: dict[str, str] = {}
        self._pulled: set[tuple[str, str]] = set()
        self._heard_at = self._copy_seconds = 0.0
        self._connections = 0
        self._dialer, self._is_source_frozen = Dialer(deps.links), False
        self._standby_attempts = 0

    async def run(self) -> None:
        """Runs until the volumes are installed or the move has failed; then removes the staging directories."""
        try:
            async with AsyncExitStack() as staging:
                await self._run(staging)
        except SwarmdError as error:
            _log.warning("cannot remove the staging directories of a move: %s", error)

    async def _run(self, staging: AsyncExitStack) -> None:
        """The result is reported before the staging directories are removed, which may take long."""
        try:
            with self._reporting_errors(f"move {self.assigned.id}"):
                if self._pending():
                    await self._prepare(staging)
                    await self._transfer()
                self._report(stage=TransferStage.INSTALLED)
        finally:
            self._end_copying()

    def _pending(self) -> list[str]:
        """The volumes that this move has not installed yet."""
        found = {name: self._volumes.find(name) for name in self.assigned.volumes}
        return [name for name, one in found.items() if not one or one.move_id != self.assigned.id]

    async def _prepare(self, staging: AsyncExitStack) -> None:
        if self._is_resumed:
            raise ConflictError("the target node restarted during the move")
        await self._deps.settle()
        for name in self.assigned.volumes:
            try:
                await self._volumes.staging.check_install(
                    Volume(name=name, created_at=0.0, move_id=self.assigned.id),
                    replaces=name in self.assigned.keeps_as,
                    ignores_readers=True,  # the leader stops them with the users of the source
                )
                await self._volumes.staging.kept_record(name, self.assigned.keeps_as.get(name, ""))
            except ConflictError as error:
                raise ConflictError(f"on the target node, {error}") from error
        await self._begin_copying()
        await self._pull_images()
        for number, name in enumerate(self.assigned.volumes):
            directory = self._volumes.staging.directory(f"{self.assigned.id}-{number}")
            self._staged[name] = await staging.enter_async_context(directory)

    async def _begin_copying(self) -> None:
        """Waits for its turn, unless the users are stopped already."""
        copying, move_id = self._deps.copying, self.assigned.id
        await self._volumes.changed.until(
            lambda: (
                len(copying) < COPYING_MAX
                or move_id in copying
                or self.assigned.phase is not MovePhase.COPYING
            )
        )
        copying.add(move_id)

    def _end_copying(self) -> None:
        self._deps.copying.discard(self.assigned.id)
        self._volumes.changed.notify()

    async def _pull_images(self) -> None:
        """The permission to get an image from other nodes ends with its task: a new task brings a new list."""
        for attempt in range(1, PULLS_MAX + 1):
            images = self.assigned.images
            try:
                for image in images:
                    key = (image.image, image.pull_policy)
                    if key not in self._pulled and self.assigned.phase is MovePhase.COPYING:
                        await run_isolated(self._deps.pull(image))
                        self._pulled.add(key)
            except SwarmdError as error:
                has_changed = await self._volumes.changed.until(
                    partial(self._has_other_images, images), PULL_RETRY_SECONDS
                )
                if attempt == PULLS_MAX or not (has_changed or isinstance(error, UnavailableError)):
                    raise ConflictError(f"the target node cannot pull an image: {error}") from error
            else:
                if images == self.assigned.images:
                    return

    def _has_other_images(self, images: tuple[MoveImage, ...]) -> bool:
        return self.assigned.images != images

    # ------------------------------------------------------------------------------ connections

    async def _transfer(self) -> None:
        """Copies and installs the volumes; starts over after a lost connection."""
        self._heard_at = self._clock.monotonic()
        while self._pending():
            try:
                await run_isolated(self._attempt())
            except UnavailableError as error:
                if not self._pending():
                    return
                if self._is_overdue() or self._connections >= CONNECTIONS_MAX:
                    raise UnavailableError(f"the source node is not reachable: {error}") from error
                self._report(stage=TransferStage.COPYING)
                await self._clock.sleep(RETRY_SECONDS)

    async def _attempt(self) -> None:
        async with run_alongside(self._limit_outage()):
            await self._connect_and_copy()

    def _is_overdue(self) -> bool:
        is_stopped = self.assigned.phase is not MovePhase.COPYING
        limit = STOPPED_OUTAGE_SECONDS_MAX if is_stopped else OUTAGE_SECONDS_MAX
        return self._clock.monotonic() - self._heard_at >= limit

    async def _limit_outage(self) -> None:
        while not self._is_overdue():
            await self._clock.sleep(RETRY_SECONDS)
        raise UnavailableError("timed out")

    @asynccontextmanager
    async def _open(
        self, volume: str, sync_id: str = ""
    ) -> AsyncIterator[tuple[ByteStream, SourceStatus]]:
        with closing(await self._dialer.dial(self.assigned)) as stream:
            await send(stream, Request(move_id=self.assigned.id, volume=volume, sync_id=sync_id))
            yield stream, await self._receive_status(stream)

    async def _receive_status(self, stream: ByteStream) -> SourceStatus:
        status = await receive(stream, SourceStatus)
        if status.error:
            raise ConflictError(status.error)
        self._heard_at = self._clock.monotonic()
        return status

    async def _follow_source(self, control: ByteStream) -> None:
        while True:
            status = await self._receive_status(control)
            if status.is_frozen != self._is_source_frozen:
                if self._is_source_frozen:
                    raise UnavailableError("the source is no longer frozen")
                self._is_source_frozen = True
                self._volumes.changed.notify()
            await control.write(ACKNOWLEDGEMENT)

    # ----------------------------------------------------------------------------------- passes

    async def _connect_and_copy(self) -> None:
        self._dialer, self._is_source_frozen = Dialer(self._deps.links), False
        async with self._open("") as (control, status):
            self._connections += 1
            status.check_records(self.assigned.volumes)
            async with run_alongside(self._follow_source(control)):
                self._check_recopy()
                await self._begin_copying()
                if not await self._move_into_standby(status.records):
                    await self._copy()
                    for volume in self._new_volumes(status.records):
                        keeps_as = self.assigned.keeps_as.get(volume.name, "")
                        await self._volumes.staging.install(
                            self._staged[volume.name],
                            volume,
                            replaces=bool(keeps_as),
                            keeps_as=keeps_as,
                        )
            with suppress(UnavailableError):
                await control.end()

    def _check_recopy(self) -> None:
        if self.assigned.phase is not MovePhase.COPYING and self._copy_seconds > RECOPY_SECONDS_MAX:
            raise ConflictError(
                "the connection to the source node was lost while the services were stopped"
            )

    async def _copy(self) -> None:
        async with AsyncExitStack() as stack:
            receivers = {
                name: await stack.enter_async_context(self._receiver(name))
                for name in self._pending()[:OPEN_VOLUMES_MAX]
            }
            seconds: list[float] = []
            while self.assigned.phase is MovePhase.COPYING and needs_another_pass(seconds):
                began = self._clock.monotonic()
                for receiver in receivers.values():
                    await receiver.copy()
                seconds.append(self._clock.monotonic() - began)
                self._copy_seconds = max(self._copy_seconds, *seconds)
            await self._await_freeze()
            for name in self._pending():
                async with AsyncExitStack() as last:
                    receiver = receivers.get(name) or await last.enter_async_context(
                        self._receiver(name)
                    )
                    await receiver.finish()

    @asynccontextmanager
    async def _receiver(self, name: str) -> AsyncIterator[TreeReceiver]:
        on_progress = partial(self._on_progress, name)
        async with (
            self._open(name) as (stream, _),
            TreeReceiver(stream, self._staged[name], on_progress) as receiver,
        ):
            yield receiver

    async def _await_freeze(self) -> None:
        """Lets the leader stop the users."""
        await self._pull_images()
        self._report(stage=TransferStage.COPIED)
        self._end_copying()
        await self._volumes.changed.until(
            lambda: self._is_source_frozen and self.assigned.phase is MovePhase.SYNCING
        )

    def _new_volumes(
        self, records: Mapping[str, VolumeRecord], standby_id: str = ""
    ) -> list[Volume]:
        return [
            Volume(
                name=name,
                created_at=records[name].created_at,
                labels=records[name].labels,
                is_kept=True,
                move_id=self.assigned.id,
                standby_id=standby_id,
            )
            for name in self._pending()
        ]

    def _on_progress(self, name: str, progress: Progress) -> None:
        self._trees[name] = progress
        trees = self._trees.values()
        self._report_counts(
            bytes_done=sum(tree.bytes_done for tree in trees),
            bytes_total=sum(tree.bytes_total for tree in trees),
            files_done=sum(tree.files_done for tree in trees),
            files_total=sum(tree.files_total for tree in trees),
        )

    # --------------------------------------------------------------------------- with a standby

    async def _move_into_standby(self, records: Mapping[str, VolumeRecord]) -> bool:
        """Updates the standby to the final state and installs it; False if the volumes must be copied in full."""
        move = self.assigned
        if not move.standby_id or self._standby_attempts >= STANDBY_ATTEMPTS_MAX:
            return False
        self._standby_attempts += 1
        copy = StandbyCopy(move.standby_id, self._volumes, self._clock)
        async with self._volumes.standbys.lock(copy.id):
            try:
                await run_isolated(self._update_standby(copy, records))
            except SwarmdError as error:
                if self.progress.stage is TransferStage.COPIED:
                    # A full copy would keep the users stopped for too long.
                    raise ConflictError(f"cannot update the standby: {error}") from error
                if isinstance(error, UnavailableError):
                    raise
                _log.warning(
                    "move %s cannot use its standby, and copies in full: %s", move.id, error
                )
                self._standby_attempts = STANDBY_ATTEMPTS_MAX
                await copy.tidy()
                return False
            await run_whole(self._install_standby(copy, records))
        return True

    async def _update_standby(self, copy: StandbyCopy, records: Mapping[str, VolumeRecord]) -> None:
        move_id, caught_up = self.assigned.id, asyncio.Event()

        async def await_freeze() -> None:
            began = self._clock.monotonic()
            await caught_up.wait()
            self._copy_seconds = max(self._copy_seconds, self._clock.monotonic() - began)
            is_running = self.assigned.phase is MovePhase.COPYING
            seconds = RUNNING_ARCHIVE_SECONDS_MAX if is_running else ARCHIVE_SECONDS_MAX
            await self._deps.await_archive(copy.id, seconds)
            await self._await_freeze()

        await copy.check_updatable(records)
        async with self._open("", sync_id=move_id) as (stream, _):
            await gather_all(
                [copy.receive(stream, move_id, records, caught_up.set), await_freeze()]
            )
        if generation := await copy.generation():
            self._report_counts(bytes_done=generation.size_bytes, bytes_total=generation.size_bytes)

    async def _install_standby(
        self, copy: StandbyCopy, records: Mapping[str, VolumeRecord]
    ) -> None:
        for volume in self._new_volumes(records, copy.id):
            keeps_as = self.assigned.keeps_as.get(volume.name, "")
            await copy.install(volume.name, volume, replaces=bool(keeps_as), keeps_as=keeps_as)
