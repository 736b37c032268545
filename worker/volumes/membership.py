"""Applies the swarm's decisions to the node's volumes: assignments, the outcome of moves, and leaving the swarm."""

import logging
from dataclasses import replace
from functools import partial

from common.aio.isolated_task import run_whole
from common.model.volume import MovePhase
from common.protocol.volume_messages import AssignedMove, Leftovers, VolumeAssignments
from common.system.clock import Clock
from worker.volumes.deletion import delete_copy, kept_labels, kept_name
from worker.volumes.records import VolumeRecords, on_disk
from worker.volumes.standby_store import StandbyStore
from worker.volumes.volume import Volume

_log = logging.getLogger(__name__)


class Membership:
    """The volumes of a node as a member of a swarm."""

    def __init__(self, records: VolumeRecords, standbys: StandbyStore, clock: Clock) -> None:
        self._records, self._assigned, self._standbys = records, records.assigned, standbys
        self._clock = clock

    def assign(self, node_id: str, assignments: VolumeAssignments) -> None:
        """Applies the assignments of a manager, in memory."""
        self._assigned.assign(node_id, assignments, self._records.by_name)
        self._records.changed.notify()

    async def save(self) -> None:
        """Writes the assignments to disk; a failure is logged, and the next change tries again."""
        await self._records.save_assignments()

    async def leave(self, *, is_removed: bool) -> None:
        """Forgets the assignments, except for stale copies; keeps what unfinished moves have installed.

        Raises:
            SystemFailureError: the disk failed.
        """
        await self.end_moves()
        self._assigned.leave(self._records.by_name, is_removed=is_removed)
        await self.save()
        await self.end_moves(keeps_unlisted=True)

    def leftovers(self) -> list[str]:
        """The failed moves whose volumes wait for the managers' decision."""
        moves = self._assigned.moves.values()
        failed = (move for move in moves if move.phase is MovePhase.FAILED)
        return [
            move.id
            for move in failed
            if any(one and one.move_id == move.id for one in map(self._records.find, move.volumes))
        ]

    async def end_moves(self, *, keeps_unlisted: bool = False) -> None:
        """Keeps the volumes that completed moves have installed, and removes or sets aside those of failed moves.

        Raises:
            SystemFailureError: the disk failed.
        """
        for name in [name for name, volume in self._records.by_name.items() if volume.move_id]:
            async with self._records.lock(name):
                await run_whole(self.end_move(name, keeps_unlisted=keeps_unlisted))

    async def end_move(self, name: str, *, keeps_unlisted: bool) -> None:
        """Like ``end_moves``, for one volume. The caller holds its lock."""
        volume = self._records.find(name)
        if volume is None or not volume.move_id:
            return
        move = self._assigned.moves.get(volume.move_id)
        if move is not None and move.phase is MovePhase.FAILED:
            await self._end_failed_move(volume, move)
        elif keeps_unlisted if move is None else move.phase is MovePhase.DONE:
            await self._records.rewrite(replace(volume, move_id="", standby_id=""))

    async def _end_failed_move(self, volume: Volume, move: AssignedMove) -> None:
        """It has all writes of the source, whose loss may be why the move has failed."""
        name, remove = volume.name, partial(self._records.remove, volume)
        if volume.standby_id:
            directory = self._standbys.directory(volume.standby_id)
            if await on_disk(directory.trees.is_dir):
                await self._records.uninstall(volume, directory.tree(name))
                return
        if move.leftovers is Leftovers.WAIT:
            return
        is_confirmed = move.leftovers is Leftovers.DELETE or not await self._records.has_data(name)
        what = f"the copy of volume {name} from a failed move"
        if not await delete_copy(what, remove, is_confirmed=is_confirmed):
            kept = Volume(
                name=kept_name(name, "leftover", self._clock.now(), self._records.by_name),
                created_at=volume.created_at,
                labels=kept_labels(volume.labels),
                is_kept=True,
                restore_id=move.id,
            )
            async with self._records.lock(kept.name):
                await self._records.set_aside(volume, kept)
            _log.warning("no newer data is confirmed for %s: kept it as volume %s", what, kept.name)
