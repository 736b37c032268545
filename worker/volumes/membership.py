"""Applies the swarm's decisions to the node's volumes: assignments, the outcome of moves, and leaving the swarm."""

from dataclasses import replace

from common.aio.isolated_task import run_whole
from common.model.volume import MovePhase
from common.protocol.volume_messages import VolumeAssignments
from worker.volumes.records import VolumeRecords
from worker.volumes.standby_store import StandbyStore


class Membership:
    """The volumes of a node as a member of a swarm."""

    def __init__(self, records: VolumeRecords, standbys: StandbyStore) -> None:
        self._records, self._assigned, self._standbys = records, records.assigned, standbys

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

    async def end_moves(self, *, keeps_unlisted: bool = False) -> None:
        """Keeps the volumes that completed moves have installed, and removes those of failed moves.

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
            if volume.standby_id:
                tree = self._standbys.directory(volume.standby_id).tree(name)
                await self._records.uninstall(volume, tree)
            else:
                await self._records.remove(volume)
        elif keeps_unlisted if move is None else move.phase is MovePhase.DONE:
            await self._records.rewrite(replace(volume, move_id="", standby_id=""))
