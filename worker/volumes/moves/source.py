"""The source of a move: serves its volumes to its target, and tells the target when they are frozen."""

from pathlib import Path
from typing import Final, Never

from common.aio.gather import run_alongside
from common.errors import ConflictError, UnavailableError
from common.model.volume import MovePhase, MoveProgress
from common.protocol.byte_stream import ByteStream
from common.protocol.volume_messages import AssignedMove
from common.system.clock import Clock
from worker.volumes.attempt import VolumeAttempt
from worker.volumes.local import LocalVolumes
from worker.volumes.peers.messages import (
    HEARTBEAT_SECONDS,
    Request,
    SourceStatus,
    records_of,
    send,
)
from worker.volumes.peers.serving import why_nothing_to_send

FREEZE_SECONDS_MAX: Final = 10.0
"""How long containers may still use the volumes after the leader has seen their tasks stop."""
SILENCE_SECONDS_MAX: Final = 14.0
"""How long the target may be silent while the users of the volumes are stopped."""
STREAMS_MAX: Final = 16
"""Data streams of one move."""


class MoveSource(VolumeAttempt[AssignedMove, MoveProgress]):
    """This node's part as the source of one move. It serves streams while ``run`` runs."""

    def __init__(self, move: AssignedMove, volumes: LocalVolumes, clock: Clock) -> None:
        super().__init__(move, MoveProgress(), volumes, clock)
        self._is_frozen = self._is_installed = False
        self._heard_at = clock.monotonic()
        self._connection = 0
        """Counts the control streams. A new one ends the streams of the one before."""
        self._streams = 0

    @property
    def _phase(self) -> MovePhase | None:
        move = self._volumes.assigned.moves.get(self.assigned.id)
        return move.phase if move is not None and move.phase.is_active else None

    async def run(self) -> None:
        """Follows the move until it is cancelled or has failed."""
        with self._reporting_errors(f"move {self.assigned.id}"):
            await self._volumes.contents(
                [n for n in self.assigned.volumes if not self._volumes.options(n)]
            )
            async with run_alongside(self._watch_volumes()), run_alongside(self._watch_target()):
                await self._freeze()

    async def _watch_volumes(self) -> None:
        await self._volumes.changed.until(lambda: bool(self._why_cannot_move()))
        raise ConflictError(self._why_cannot_move())

    def _why_cannot_move(self) -> str:
        """Why the volumes cannot be moved; "" if they can."""
        volumes = self._volumes
        for name in self.assigned.volumes:
            if reason := why_nothing_to_send(volumes, name):
                return reason
            for container_id in volumes.running(name):
                if not volumes.is_task(container_id):
                    return f"volume {name} is in use by the standalone container {container_id[:12]}: stop it first"
        return ""

    async def _watch_target(self) -> None:
        await self._volumes.changed.until(lambda: self._phase is not MovePhase.COPYING)
        self._heard_at = self._clock.monotonic()
        while (left := self._heard_at + SILENCE_SECONDS_MAX - self._clock.monotonic()) > 0:
            await self._clock.sleep(left)
        if not self._is_installed:
            raise UnavailableError(
                f"no response from the target node for {SILENCE_SECONDS_MAX:g} s"
            )

    async def _freeze(self) -> Never:
        """``LocalVolumes`` admits no new user in the phase SYNCING; this waits for the last ones."""
        volumes, names = self._volumes, self.assigned.volumes
        while True:
            await volumes.changed.until(lambda: self._phase is MovePhase.SYNCING)
            try:
                await volumes.assigned.save_freeze(names)
            except OSError as error:
                raise ConflictError(
                    f"the source node cannot record the move on its disk: {error.strerror or error}"
                ) from error
            await volumes.changed.until(
                lambda: all(map(volumes.is_idle, names)), FREEZE_SECONDS_MAX
            )
            for name in names:
                if not volumes.is_idle(name):
                    users = ", ".join(one[:12] for one in volumes.running(name))
                    raise ConflictError(f"volume {name} is still in use - [{users}]")
            self._is_frozen = self._phase is MovePhase.SYNCING
            volumes.changed.notify()
            await volumes.changed.until(lambda: self._phase is not MovePhase.SYNCING)
            self._is_frozen = False
            self._connection += 1
            volumes.changed.notify()

    # --------------------------------------------------------------------------------- streams

    def permits(self, request: Request, node_id: str | None) -> bool:
        """Whether a node may make this request; None: the leader has verified that it is the target."""
        return (
            self._phase is not None
            and node_id in (None, self.assigned.target_id)
            and request.volume in ("", *self.assigned.volumes)
            and (not request.sync_id or bool(self.assigned.standby_id))
        )

    async def serve(self, stream: ByteStream, request: Request) -> None:
        """Serves a permitted request until the target closes the stream, connects again, or the move ends."""
        if error := self.progress.error or self._why_cannot_move():
            await send(stream, SourceStatus(error=error))
        elif not (request.volume or request.sync_id):
            self._connection += 1
            self._volumes.changed.notify()
            async with run_alongside(self._cut(self._connection)):
                await self._serve_control(stream)
        elif self._streams < STREAMS_MAX:
            self._streams += 1
            try:
                async with run_alongside(self._cut(self._connection)):
                    if request.sync_id:
                        await self._serve_difference(stream)
                    else:
                        await self._serve_data(stream, request.volume)
            finally:
                self._streams -= 1

    async def _cut(self, connection: int) -> None:
        await self._volumes.changed.until(
            lambda: self._phase is None or self._connection != connection
        )
        raise UnavailableError("the move has ended, or its target has reconnected")

    async def _serve_data(self, stream: ByteStream, name: str) -> None:
        from worker.volumes.transfer.session import send_tree  # noqa: PLC0415 - seldom needed

        await send(stream, SourceStatus())
        await send_tree(stream, self._volumes.path(name))

    async def _serve_difference(self, stream: ByteStream) -> None:
        """One sync into the target's standby, whose final round waits until the users have stopped."""
        from worker.volumes.standbys.session import send_sync  # noqa: PLC0415 - seldom needed

        volumes = self._volumes
        paths = {name: volumes.path(name) for name in self.assigned.volumes}
        await send(stream, SourceStatus())
        async with (
            volumes.staging.directory(f"index-{self.assigned.id}") as scratch,
            send_sync(stream, paths, Path(scratch, "indexes")) as session,
        ):
            await session.catch_up(self._clock)
            await session.run("pause")
            await volumes.changed.until(lambda: self._status().is_frozen)
            await session.run("finish")
            await session.run("commit")

    async def _serve_control(self, stream: ByteStream) -> None:
        records = records_of(map(self._volumes.get, self.assigned.volumes))
        await send(stream, SourceStatus(records=records))
        async with run_alongside(self._send_statuses(stream)):
            while await stream.read():
                self._heard_at = self._clock.monotonic()
        self._is_installed = True

    async def _send_statuses(self, stream: ByteStream) -> None:
        while True:
            status = self._status()
            await send(stream, status)
            await self._volumes.changed.until(
                lambda sent=status: self._status() != sent,  # type: ignore[misc]
                HEARTBEAT_SECONDS,
            )

    def _status(self) -> SourceStatus:
        is_frozen = self._is_frozen and self._phase is MovePhase.SYNCING and not self.progress.error
        return SourceStatus(error=self.progress.error, is_frozen=is_frozen)
