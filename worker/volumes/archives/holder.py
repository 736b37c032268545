"""The node that keeps an archive: creates it before the standby's trees are given away, and serves the successor."""

import math
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final, Never

from common.aio.isolated_task import run_whole
from common.errors import ConflictError
from common.model.standby import StandbyProgress
from common.protocol.byte_stream import ByteStream
from common.protocol.volume_messages import AssignedArchive
from common.system.clock import Clock
from common.system.files import make_directory
from worker.volumes.attempt import VolumeAttempt, log_failure
from worker.volumes.local import LocalVolumes
from worker.volumes.peers.messages import Request, SourceStatus, VolumeRecord, send
from worker.volumes.points.archive_directory import ArchiveDirectory, whole_generation
from worker.volumes.points.store import PointStore, lacking_bytes
from worker.volumes.records import on_disk
from worker.volumes.standby_directory import Generation
from worker.volumes.standbys.archiving import scratch_directory
from worker.volumes.standbys.attempt import SyncCancelledError, run_while
from worker.volumes.standbys.restore_points import CHECK_SECONDS
from worker.volumes.standbys.session import run_job
from worker.volumes.transfer.helper import Helper, start_helper

PROGRAM: Final = Path(__file__).with_name("main.py")
ROUNDS_MAX: Final = 10
"""A copy takes no lock, so it starts again if a sync has changed the trees meanwhile."""
REPLAY_SECONDS: Final = 0.1
"""Between two checks whether a journal has been replayed."""


class ArchiveHolder(VolumeAttempt[AssignedArchive, StandbyProgress]):
    """Every standby with restore points has one, which does nothing until the standby is about to end."""

    def __init__(self, assigned: AssignedArchive, volumes: LocalVolumes, clock: Clock) -> None:
        super().__init__(assigned, StandbyProgress(), volumes, clock)
        self._store = volumes.standbys
        self._standby = self._store.directory(assigned.standby_id)
        self._archive = self._store.directory(assigned.id)
        self._has_outline = self._has_read = self._is_late = False
        self._error, self._copy_began_at = "", math.inf

    async def run(self) -> Never:
        """Follows the assignment until it is cancelled. The removal of standbys deletes an unassigned archive."""
        try:
            while True:
                seen = self.assigned
                is_idle = await self._logged_step(seen)
                await self._volumes.changed.until(
                    partial(self._differs_from, seen), None if is_idle else CHECK_SECONDS
                )
        finally:
            self.assigned = replace(self.assigned, successor_id="")
            self._note_read()

    def _differs_from(self, assigned: AssignedArchive) -> bool:
        return self.assigned != assigned

    async def _logged_step(self, assigned: AssignedArchive) -> bool:
        try:
            async with self._store.lock(assigned.id):
                return await self._step(assigned)
        except SyncCancelledError:
            self._error = "the volumes were needed before their copy was complete"
        except Exception as error:  # noqa: BLE001 - it costs only restore points
            self._error = log_failure(f"archiving standby {assigned.standby_id}", error)
        self._note_read()
        return False

    async def _step(self, assigned: AssignedArchive) -> bool:
        """Returns whether the standby continues, and has no archive on the disk."""
        exists = await on_disk(self._archive.path.exists)
        has_trees = await on_disk(whole_generation, self._standby) is not None
        if has_trees and not (assigned.needs_copy or assigned.ended_at):
            self._has_read = self._is_late = False
            self._error, self._copy_began_at = "", math.inf
            await run_whole(on_disk(self._store.remove, assigned.id))
            return True
        if exists:
            self._note_read()
            if await on_disk(lacking_bytes, self._archive.path):
                await run_whole(on_disk(self._store.remove, assigned.id))
                raise ConflictError("their disk space was needed")
        elif assigned.ended_at and not has_trees:
            self._report(error=self._error or "no copy of the standby was kept")
        elif assigned.needs_copy and not self._has_read:
            self._copy_began_at = self._clock.monotonic()
            await run_while(self._copy(), self._is_wanted, self._volumes)
        return False

    def _is_wanted(self) -> bool:
        return self._has_read or (self.assigned.needs_copy and not self._is_late)

    def _note_read(self) -> None:
        self._has_read = True
        self._volumes.changed.notify()

    async def wait_for_copy(self, seconds: float) -> None:
        """Precedes the installation of the standby's trees. A late copy continues if it has its outline."""
        changed = self._volumes.changed
        seconds = max(0.0, seconds - max(0.0, self._clock.monotonic() - self._copy_began_at))
        if not await changed.until(lambda: self._has_read or not self._is_wanted(), seconds):
            self._is_late, self._has_read = True, self._has_outline
            changed.notify()

    async def _copy(self) -> None:
        for _ in range(ROUNDS_MAX):
            async with (
                scratch_directory(self._store, self.assigned.id) as path,
                start_helper(PROGRAM, scratch=self._store.root) as helper,
            ):
                if await self._read(helper, draft := ArchiveDirectory(path)):
                    self._note_read()
                    await _run_step(helper, "commit")
                    await run_whole(on_disk(draft.commit, self._archive.path))
                    return
            if self._is_late:
                raise ConflictError("a large file was overwritten before its copy was complete")
        raise ConflictError("the standby has kept changing")

    async def _read(self, helper: Helper, draft: ArchiveDirectory) -> bool:
        """Returns whether the draft has exactly one generation."""
        from worker.volumes.clones.copier import headroom_bytes  # noqa: PLC0415 - rarely needed

        generation, standby = await self._settled(), self._standby
        for name in generation.trees:
            await on_disk(make_directory, draft.tree(name))
        await helper.send_line(
            targets={str(standby.tree(name)): str(draft.tree(name)) for name in generation.trees},
            headroom_bytes=await on_disk(headroom_bytes, self._store),
        )
        await _run_step(helper, "outline")
        await run_whole(on_disk(draft.link_points, standby, generation))
        try:
            self._has_outline = generation.trees == (await self._settled()).trees
            return self._has_outline and await _run_step(helper, "fill")
        finally:
            self._has_outline = False

    async def _settled(self) -> Generation:
        while generation := await on_disk(whole_generation, self._standby):
            if not await on_disk(self._standby.journal.exists):
                return generation
            await self._clock.sleep(REPLAY_SECONDS)
        raise ConflictError("the standby has no complete copy of the volumes")

    def permits(self, request: Request, node_id: str | None) -> bool:
        """Only the node of the successor may read it; None: the leader has verified that."""
        return bool(request.sync_id) and node_id in (None, self.assigned.target_id)

    async def serve(self, stream: ByteStream, request: Request) -> None:
        """Sends the archive for as long as the managers name this successor."""
        await run_while(
            self._send(stream), lambda: self.assigned.successor_id == request.sync_id, self._volumes
        )

    async def _send(self, stream: ByteStream) -> None:
        key = self.assigned.id
        async with self._store.lock(key), scratch_directory(self._store, key) as scratch:
            if not (entries := (await on_disk(PointStore(self._archive).load)).entries):
                await send(stream, SourceStatus(is_busy=True))
                return
            records = dict.fromkeys(entries[-1].digests, VolumeRecord(created_at=0.0))
            await send(stream, SourceStatus(records=records))
            await run_job("send", self._archive, stream, scratch=str(scratch), names=list(records))


async def _run_step(helper: Helper, step: str) -> bool:
    await helper.send_line(step=step)
    return bool((await helper.next_line())["result"])
