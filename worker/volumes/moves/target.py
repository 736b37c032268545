"""The target of a move: pulls the images, copies the volumes into staging directories, and installs them."""

import logging
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, Protocol

from common.aio.gather import run_alongside
from common.aio.isolated_task import run_isolated
from common.errors import ConflictError, SwarmdError, SystemFailureError, UnavailableError
from common.model.volume import MovePhase, MoveProgress, TransferStage
from common.protocol.byte_stream import ByteStream
from common.protocol.volume_messages import AssignedMove, MoveImage
from common.system.clock import Clock
from common.text.connection_errors import reason_of
from worker.volumes.attempt import VolumeAttempt
from worker.volumes.local import LocalVolumes, Volume
from worker.volumes.moves.messages import (
    ACKNOWLEDGEMENT,
    Request,
    SourceStatus,
    VolumeRecord,
    receive,
    send,
)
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
PULLS_MAX: Final = 6
PULL_RETRY_SECONDS: Final = 2.0
_log = logging.getLogger(__name__)


class SourceLinks(Protocol):
    """Opens streams to the source of a move (implemented by ``cli.swarmd.node.peer_links``)."""

    async def direct(self, node_id: str, address: str) -> ByteStream:
        """A stream to the node at ``host:port``, whose certificate is verified.

        Raises:
            SwarmdError: it cannot be reached, or its certificate names a different node.
            OSError: the same.
        """
        ...

    async def relayed(self, move_id: str) -> ByteStream:
        """A stream through the leader; raises as ``direct`` does."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class TargetDependencies:
    """What all moves to this node share."""

    volumes: LocalVolumes
    links: SourceLinks
    pull: Callable[[MoveImage], Coroutine[Any, Any, None]]
    settle: Callable[[], Coroutine[Any, Any, object]]
    """Stores the assignments, and frees the names of the volumes that failed moves have installed."""
    clock: Clock
    copying: set[str] = field(default_factory=set)
    """The moves that count towards ``COPYING_MAX``."""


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
        self._is_relayed = self._is_source_frozen = False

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
                    Volume(name=name, created_at=0.0, move_id=self.assigned.id)
                )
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

    async def _dial(self) -> ByteStream:
        links, move = self._deps.links, self.assigned
        if move.source_address and not self._is_relayed:
            try:
                return await links.direct(move.source_id, move.source_address)
            except (SwarmdError, OSError) as error:
                _log.info("move %s is relayed by the leader: %s", move.id, reason_of(error))
        self._is_relayed = True
        try:
            return await links.relayed(move.id)
        except (SwarmdError, OSError) as error:
            raise UnavailableError(reason_of(error)) from error

    @asynccontextmanager
    async def _open(self, volume: str) -> AsyncIterator[tuple[ByteStream, SourceStatus]]:
        with closing(await self._dial()) as stream:
            await send(stream, Request(move_id=self.assigned.id, volume=volume))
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
        self._is_relayed = self._is_source_frozen = False
        async with self._open("") as (control, status):
            self._connections += 1
            if status.records.keys() != set(self.assigned.volumes):
                raise SystemFailureError("the source node sent records for the wrong volumes")
            async with run_alongside(self._follow_source(control)):
                await self._copy()
                await self._install(status.records)
            with suppress(UnavailableError):
                await control.end()

    async def _copy(self) -> None:
        if self.assigned.phase is not MovePhase.COPYING and self._copy_seconds > RECOPY_SECONDS_MAX:
            raise ConflictError(
                "the connection to the source node was lost while the services were stopped"
            )
        await self._begin_copying()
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
            await self._pull_images()
            self._report(stage=TransferStage.COPIED)
            self._end_copying()
            await self._volumes.changed.until(
                lambda: self._is_source_frozen and self.assigned.phase is MovePhase.SYNCING
            )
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

    async def _install(self, records: Mapping[str, VolumeRecord]) -> None:
        for name in self._pending():
            volume = Volume(
                name=name,
                created_at=records[name].created_at,
                labels=records[name].labels,
                is_kept=True,
                move_id=self.assigned.id,
            )
            await self._volumes.staging.install(self._staged[name], volume)

    def _on_progress(self, name: str, progress: Progress) -> None:
        self._trees[name] = progress
        trees = self._trees.values()
        self._report_counts(
            bytes_done=sum(tree.bytes_done for tree in trees),
            bytes_total=sum(tree.bytes_total for tree in trees),
            files_done=sum(tree.files_done for tree in trees),
            files_total=sum(tree.files_total for tree in trees),
        )
