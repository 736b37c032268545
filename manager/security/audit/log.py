"""The audit log of this node: queues records, and writes them in batches in a thread."""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Final

from common.system.clock import Clock
from manager.security.audit.partitions import Partitions, is_failure
from manager.security.audit.record import Client, Record, Result

BATCH_SECONDS: Final = 0.25
"""How long a record waits for others; also the pause before a failed write is retried."""
STALL_SECONDS: Final = 10.0
"""A write that takes longer counts as a failure."""
QUEUE_MAX: Final = 8192
"""Records in memory. Failures and refusals may take half of it."""
_STALLED: Final = "the disk does not respond"
_DAEMON: Final = Client("(swarmd)", "")

log = logging.getLogger("swarmd.audit")


class AuditLog:
    """Records are written while ``running`` is open. The directory is created with the first one."""

    def __init__(self, directory: Path, clock: Clock) -> None:
        self.directory: Final = directory
        self._clock, self._partitions = clock, Partitions(directory)
        self._queue: list[Record] = []
        self._unwritten = self._dropped = 0
        self._error = ""
        self._busy_since: float | None = None
        self._has_work, self._is_urgent = asyncio.Event(), asyncio.Event()
        self._next_write = asyncio.Event()
        """Set once the records that are in the queue now have been written, or that has failed."""
        self._is_stopping = False
        self.on_fault: Callable[[str], None] = lambda _fault: None
        """Called with ``fault`` after each write, and when a write stalls."""

    @property
    def fault(self) -> str:
        """Why the log cannot be written; "" if it can."""
        since = self._busy_since
        if since is not None and self._clock.monotonic() - since > STALL_SECONDS:
            return _STALLED
        return self._error

    def add(self, record: Record) -> None:
        """Queues a record. If the queue is full it is dropped, and a later record gives the count."""
        waiting = len(self._queue) + self._unwritten
        if waiting >= QUEUE_MAX // 2:
            if not self._error:
                self._is_urgent.set()
            if waiting >= QUEUE_MAX or is_failure(record):
                self._dropped += 1
                return
        self._queue.append(record)
        self._has_work.set()

    async def flush(self, seconds_max: float = STALL_SECONDS) -> bool:
        """Writes the queued records at once; returns whether they are in the files."""
        if self.fault:
            return False
        if not (self._queue or self._unwritten):
            return True
        written = self._next_write
        self._has_work.set()
        self._is_urgent.set()
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds_max):
                await written.wait()
        return written.is_set() and not self._error

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Runs the writer. On exit it writes what is queued."""
        # Not in a task group: it must outlast a cancellation, to record the requests that end with it.
        writer = asyncio.get_running_loop().create_task(self._run())
        try:
            yield
        finally:
            self._is_stopping = True
            self._has_work.set()
            self._is_urgent.set()
            await writer

    async def _run(self) -> None:
        is_last = False
        while not is_last:
            await self._has_work.wait()
            with suppress(TimeoutError):
                async with asyncio.timeout(BATCH_SECONDS):
                    await self._is_urgent.wait()
            self._has_work.clear()
            self._is_urgent.clear()
            is_last = self._is_stopping
            await self._write()
        if lost := self._unwritten + self._dropped:
            log.error("audit records were lost", extra={"count": lost})

    async def _write(self) -> None:
        if self._dropped and not self._error:
            detail = f"{self._dropped} records were dropped"
            gap = Record(self._clock.now(), _DAEMON, "audit gap", Result.UNKNOWN, detail=detail)
            self._queue.append(gap)
            self._dropped = 0
        batch, self._queue = self._queue, []
        written, self._next_write = self._next_write, asyncio.Event()
        self._unwritten += len(batch)
        stall = asyncio.get_running_loop().call_later(STALL_SECONDS, self.on_fault, _STALLED)
        try:
            if self._unwritten:
                self._busy_since = now = self._clock.monotonic()
                await asyncio.to_thread(self._partitions.write, batch, now)
                written.set()
                await asyncio.to_thread(self._partitions.sync)
                self._set_error("")
        except Exception as error:  # noqa: BLE001 - reported as the fault, and retried
            self._set_error(getattr(error, "strerror", None) or repr(error))
        self._unwritten, self._busy_since = self._partitions.unwritten, None
        stall.cancel()
        self.on_fault(self._error)
        written.set()
        if self._unwritten or (self._dropped and not self._error):
            self._has_work.set()

    def _set_error(self, error: str) -> None:
        if error and error != self._error:
            where = {"path": self.directory, "reason": error}
            log.error("cannot write the audit log: credentials cannot make changes", extra=where)
        elif self._error and not error:
            log.info("the audit log is writable again")
        self._error = error
