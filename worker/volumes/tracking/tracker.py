"""Traces the disks that the sources of standbys use, for as long as they do."""

import asyncio
import itertools
import logging
import os
from collections.abc import Collection
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final, Never

from common.aio.isolated_task import run_whole
from common.errors import ConflictError, SwarmdError
from common.system.clock import Clock, until_tick
from common.system.descriptors import closing_fd
from common.system.files import replace_durably
from common.system.quarantine import Quarantine
from worker.kernel.fs.block_trace import BlockTrace, EventsLostError
from worker.volumes.tracking.setups import disk_of, self_test
from worker.volumes.tracking.write_log import Excerpt, WriteLog

DRAIN_SECONDS: Final = 2.0
"""Between syncs, so that the kernel's buffer does not overflow."""
RETRY_SECONDS: Final = 60.0
"""After a trace could not be started, as on a full disk."""
LOSES_EVENTS: Final = "the trace of the disk keeps losing events"
OFF_FILE: Final = "change-tracking-off"
"""In the data root, from a missed write until an operator deletes it. It contains the id of that write."""
_ID_BYTES: Final = 8
_cursors = itertools.count(1)
"""Of all logs, so that a cursor from an earlier trace counts as a loss. No index outlives this process."""
_log = logging.getLogger(__name__)


class TracedDisk:
    """A trace and its log."""

    def __init__(self, directory: Path) -> None:
        """Blocks, and raises as ``disk_of`` and ``self_test`` do."""
        with closing_fd(os.open(directory, os.O_DIRECTORY)) as opened, ExitStack() as cleanup:
            self.trace = BlockTrace(disk_of(opened))
            cleanup.callback(self.trace.close)
            self_test(self.trace, opened)
            cleanup.pop_all()
        self.log = WriteLog(next(_cursors))
        self.readers: dict[object, int] = {}
        """The earliest cursor that each needs."""
        self._is_losing = False

    def drain(self) -> None:
        """Blocks."""
        try:
            self.log.add(next(_cursors), self.trace.drain())
        except (EventsLostError, OSError) as error:
            self.log.forget(next(_cursors))
            if not self._is_losing:
                _log.warning("the next syncs read the changed files completely: %s", error)
            self._is_losing = True
        else:
            self._is_losing = False

    def excerpt(self, cursor: int) -> Excerpt:
        """The writes from then until now. Blocks."""
        self.drain()
        return self.log.excerpt(cursor)


class Tracker:
    """The change tracking of one node. A *reader* is the source of one standby."""

    def __init__(self, clock: Clock, data_root: Path, *, is_enabled: bool = True) -> None:
        self._clock, self._lock = clock, asyncio.Lock()
        self._disks: dict[int, TracedDisk] = {}
        self._refusals: dict[int, tuple[float, str]] = {}
        self._drained_at = clock.monotonic()
        self._off_file, self._is_enabled = data_root / OFF_FILE, is_enabled
        self.has_missed_write, self._is_stored = os.path.lexists(self._off_file), True
        self.missed_writes = 0  # since the start of this process
        self.missed_id = "unknown" if self.has_missed_write else ""
        with suppress(OSError):  # a lost id only causes another repair
            self.missed_id = self._off_file.read_bytes()[:_ID_BYTES].hex() or self.missed_id

    @property
    def why_off(self) -> str:
        """Why no disk of this node is traced."""
        if self.has_missed_write:
            return f"it has missed a write; delete {self._off_file} to turn it on"
        return "" if self._is_enabled else "swarmd runs with --change-tracking=false"

    async def turn_off(self, reason: str) -> None:
        """After a missed write. ``reason`` names a file, so it is not for the node's description."""
        _log.error("%s", reason)
        async with self._lock:
            self.missed_writes += 1
            self.missed_id = os.urandom(_ID_BYTES).hex()
            self.has_missed_write, self._is_stored = True, False
            await run_whole(asyncio.to_thread(self._store))

    def _store(self) -> None:
        """Each sync repeats it until the disk has room."""
        Quarantine(self._off_file.parent).add(
            "change tracking has missed a write, so a standby differed from its volume on this node (the log names "
            f"it); syncs repair the remaining standbys, and tracking stays off until you delete {self._off_file}"
        )
        try:
            replace_durably(self._off_file, bytes.fromhex(self.missed_id))
            self._is_stored = True
        except OSError as error:
            _log.warning("cannot create %s: %s", self._off_file, error.strerror)

    async def attach(self, reader: object, directories: Collection[str]) -> int:
        """Traces the disk of these volumes; returns the reader's cursor, which is 0 if it is new there.

        Raises:
            ConflictError: why their changes are not tracked.
        """
        try:
            async with self._lock:
                disk = await run_whole(asyncio.to_thread(self._disk, directories))
                for other in set(self._disks.values()) - {disk}:
                    other.readers.pop(reader, None)
                return disk.readers.setdefault(reader, 0)
        except ConflictError:
            await self.detach(reader)
            raise

    def _disk(self, directories: Collection[str]) -> TracedDisk:
        if not self._is_stored:
            self._store()
        self.has_missed_write = not self._is_stored or os.path.lexists(self._off_file)
        if self.why_off:
            raise ConflictError(self.why_off)
        parent = Path(min(directories)).parent
        device, now = parent.stat().st_dev, self._clock.monotonic()
        if any(Path(directory).stat().st_dev != device for directory in directories):
            raise ConflictError("the volumes are on several file systems")
        retry_at, reason = self._refusals.get(device, (now, ""))
        if device not in self._disks and now >= retry_at:
            try:
                self._disks[device] = TracedDisk(parent)
            except (SwarmdError, EventsLostError, OSError) as error:
                # A count in the text would cause a Raft entry for each attempt.
                reason = LOSES_EVENTS if isinstance(error, EventsLostError) else str(error)
                if isinstance(error, OSError):
                    reason = f"cannot trace the disk: {error.strerror}"
                self._refusals[device] = now + RETRY_SECONDS, reason
        if device not in self._disks:
            raise ConflictError(reason)
        return self._disks[device]

    def _disk_of(self, reader: object) -> TracedDisk:
        (disk,) = (disk for disk in self._disks.values() if reader in disk.readers)
        return disk

    async def excerpt(self, reader: object, cursor: int) -> Excerpt:
        """The writes of an attached reader's disk from that cursor until now."""
        async with self._lock:
            return await run_whole(asyncio.to_thread(self._disk_of(reader).excerpt, cursor))

    async def advance(self, reader: object, cursor: int) -> None:
        """The indexes of an attached reader have all writes up to this cursor."""
        async with self._lock:
            disk = self._disk_of(reader)
            disk.readers[reader] = cursor
            disk.log.forget(min(disk.readers.values()))

    async def detach(self, reader: object) -> None:
        """Ends the traces that no other reader needs."""
        async with self._lock:
            for device, disk in [*self._disks.items()]:
                disk.readers.pop(reader, None)
                if not disk.readers:
                    await run_whole(asyncio.to_thread(self._disks.pop(device).trace.close))

    async def keep_draining(self) -> Never:
        """Each reader runs it."""
        while True:
            await self._clock.sleep(until_tick(self._clock, DRAIN_SECONDS))
            if self._clock.monotonic() >= self._drained_at + DRAIN_SECONDS / 2:
                self._drained_at = self._clock.monotonic()
                async with self._lock:
                    for disk in filter(lambda disk: disk.trace.has_writes(), self._disks.values()):
                        await run_whole(asyncio.to_thread(disk.drain))
