"""Probes a file system again and again: is it almost full, slow, or has it failed?"""

import asyncio
import errno
import logging
import os
import threading
from collections.abc import AsyncIterator, Callable
from concurrent.futures import Future
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final, Never, TypeVar

from common.aio.broadcast import Broadcast
from common.aio.doorbell import Doorbell
from common.aio.gather import run_alongside
from common.system.clock import Clock, until_tick
from common.system.descriptors import closing_fd
from common.system.files import sync_directory
from worker.kernel.fs.reserve import Reserve

T = TypeVar("T")
Progress = tuple[int, int]
"""A block device, and the reads and writes that it has completed."""

LOOK_SECONDS: Final = 20.0
CONFIRMATIONS: Final = 4
"""So many probes in a row, ``CONFIRM_SECONDS`` apart, begin or end a failure."""
CONFIRM_SECONDS: Final = 1.0
ANSWER_SECONDS_MAX: Final = 30.0
"""A disk that takes longer to write a block is reported. It has not failed yet."""
STALL_SECONDS_MAX: Final = 60.0
"""It has failed once its device completes none of its requests for this long; twice that for an unknown device."""
STALL_STEP_SECONDS: Final = 10.0
FREE_BYTES_MIN: Final = 1 << 30
FREE_SHARE_MIN: Final = 0.05
"""A disk is almost full when less than both is free; and no more when twice that is, so that it does not flicker."""
INODES_SHARE_MIN: Final = 0.01
ALMOST_FULL: Final = "almost full"
NO_ANSWER: Final = "the disk is not responding"
EMPTIED: Final = "the file system is not mounted, or has lost its content"
_FAILURES: Final = (errno.EIO, errno.EROFS, errno.EUCLEAN, errno.EBADMSG, errno.ENXIO, errno.ENODEV)
DISKSTATS: Final = Path("/proc/diskstats")
_PROBE: Final = "disk-probe"
_BLOCK: Final = bytes(4096)
_log = logging.getLogger(__name__)


class DiskError(Exception):
    """The file system has refused a new file, and not for lack of space."""


class Disk:
    """The file system of a directory."""

    def __init__(
        self,
        directory: Path,
        clock: Clock,
        changed: Callable[[], None],
        probe: "Callable[[Path, bool], str] | None" = None,
    ) -> None:
        self.directory, self._clock, self._changed = directory, clock, changed
        self._probe = probe or probe_disk
        self.fault = ""
        """What the last probe has found; "" if nothing."""
        self.failure = ""
        """Why its data counts as lost; "" if it does not."""
        self.interval_seconds = LOOK_SECONDS
        self.is_at_rest = False
        """Only every ``LOOK_SECONDS`` does a probe write. The others flush, which a failed file system refuses."""
        self.expected: tuple[Path, ...] = ()
        self.on_absent: Callable[[], None] = lambda: None
        """Called after a probe that has not found one of the ``expected`` directories."""
        self._write_at = 0.0
        self._due, self._probed = Doorbell(clock), Broadcast(clock)
        self._started = self._ended = self._streak = 0
        self._device: int | None = None
        self._is_suspect = self._is_absent = False

    @asynccontextmanager
    async def watched(self) -> AsyncIterator[None]:
        """Checks the disk while the context is open."""
        async with run_alongside(self.watch()):
            yield

    async def watch(self) -> Never:
        """Checks the disk until cancelled. A probe that hangs is waited for: there is never more than one."""
        while True:
            self._started += 1
            now = self._clock.monotonic()
            writes = (
                bool(self.fault or self.failure) or not self.is_at_rest or now >= self._write_at
            )
            self._write_at = now + LOOK_SECONDS - 1 if writes else self._write_at  # ticks jitter
            async with run_alongside(self._await_answer()):
                found, self._is_suspect = await in_own_thread(partial(self._look, writes=writes))
            if self._is_absent:
                self.on_absent()
            self._ended = self._started
            self._streak = self._streak + 1 if self._is_suspect != bool(self.failure) else 0
            self._note(found, flips=self._streak >= CONFIRMATIONS)
            if self._streak:
                await self._clock.sleep(CONFIRM_SECONDS)
            else:
                await self._due.wait(until_tick(self._clock, self.interval_seconds))

    async def check(self) -> str:
        """The error of a probe that begins after this call, even an unconfirmed one; "" if it has none."""
        wanted, self._write_at = self._started + 1, 0.0
        self._due.ring()
        await self._probed.until(lambda: self._ended >= wanted or bool(self.failure))
        return self.failure or (self.fault if self._is_suspect else "")

    def _look(self, *, writes: bool) -> tuple[str, bool]:
        """Blocks. An unmounted or replaced file system takes writes, so it must show some content too."""
        self._is_absent = not all(map(os.path.isdir, self.expected))
        with suppress(OSError):  # the probe meets the same error
            device = self.directory.stat().st_dev
            may_be_other = self.failure or self._device not in (None, device)
            if may_be_other and all(one.name == "lost+found" for one in self.directory.iterdir()):
                return EMPTIED, True
            self._device = device
            if not (writes or os.statvfs(self.directory).f_flag & os.ST_RDONLY):
                sync_directory(self.directory)
                return "", False
        try:
            return self._probe(self.directory, bool(self.fault)), False
        except DiskError as error:
            return str(error), True

    async def _await_answer(self) -> None:
        """Counts steps, so that a suspension of this process counts as one at most."""
        waited, stalled, stuck = 0.0, 0.0, set[Progress]()
        while not self.failure:
            await self._clock.sleep(STALL_STEP_SECONDS)
            busy, is_own = busy_devices(self._device)
            stalled = stalled if stuck & busy else 0.0
            stuck = stuck & busy or busy
            stalled += STALL_STEP_SECONDS if stuck else 0.0
            waited += STALL_STEP_SECONDS
            if waited >= ANSWER_SECONDS_MAX:
                self._note(NO_ANSWER, flips=stalled >= STALL_SECONDS_MAX * (1 if is_own else 2))

    def _note(self, found: str, *, flips: bool) -> None:
        fault = f"{self.directory}: {found}" if found else ""
        if flips:
            self.failure, self._streak = "" if self.failure else fault, 0
            _log.warning("disk failure: %s", self.failure or f"{self.directory} works again")
        if flips or fault != self.fault:
            self.fault = fault
            self._changed()
        self._probed.notify()


async def in_own_thread(work: Callable[[], T]) -> T:
    """Runs blocking work outside of the shared pool, whose threads may all be waiting for a disk that hangs."""
    future = Future[T]()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(work())
        except Exception as error:  # noqa: BLE001 - raised by the caller
            future.set_exception(error)

    try:
        threading.Thread(target=run, name="disk probe", daemon=True).start()
    except RuntimeError:  # the host has no process id or memory left for now
        return await asyncio.to_thread(work)
    return await asyncio.wrap_future(future)


def busy_devices(device: int | None) -> tuple[set[Progress], bool]:
    """The block devices with requests in flight, and whether only that of the file system was looked at.

    One that is frozen for a snapshot has none. Btrfs and ZFS do not tell their devices, so all count for them.
    """
    try:
        rows = [line.split() for line in DISKSTATS.read_bytes().splitlines()]
    except OSError:
        return set(), False
    found = {os.makedev(int(row[0]), int(row[1])): row for row in rows}
    own = {key: row for key, row in found.items() if key == device}
    busy = {(key, int(row[3]) + int(row[7])) for key, row in (own or found).items() if int(row[11])}
    return busy, bool(own)


def write_block(directory: Path) -> bool:
    """Syncs a block to a new file without a name; returns False if the file system has no such files.

    Raises:
        DiskError: the file system fails. No single damaged file can cause that.
        OSError: for any other reason, such as a full disk.
    """
    try:
        with closing_fd(os.open(directory, os.O_TMPFILE | os.O_WRONLY, 0o600)) as descriptor:
            os.write(descriptor, _BLOCK)
            os.fsync(descriptor)
    except OSError as error:
        if error.errno == errno.EOPNOTSUPP:
            return False
        raise_if_failure(error)
        raise
    return True


def raise_if_failure(error: OSError) -> None:
    """Raises ``DiskError`` for the errors of a broken file system."""
    if error.errno in _FAILURES:
        raise DiskError(error.strerror) from error


def probe_disk(directory: Path, had_fault: bool) -> str:  # noqa: FBT001 - a plain callable
    """Writes a block, refills the reserve and reads the free space; returns the problem, or "".

    Raises:
        DiskError: as ``write_block``.
    """
    try:
        if not write_block(directory):
            _write_named_block(directory / _PROBE)
        Reserve(directory).refill()
        space = os.statvfs(directory)
    except OSError as error:
        return error.strerror or str(error)
    return ALMOST_FULL if is_almost_full(space, had_fault=had_fault) else ""


def _write_named_block(path: Path) -> None:
    try:
        with path.open("wb") as file:
            file.write(_BLOCK)
            file.flush()
            os.fsync(file.fileno())
        path.unlink()
    except OSError as error:
        raise_if_failure(error)
        raise


def is_almost_full(space: os.statvfs_result, *, had_fault: bool) -> bool:
    """Whether so little is left that a container may not get what it needs."""
    factor = 2 if had_fault else 1
    least = min(FREE_BYTES_MIN, FREE_SHARE_MIN * space.f_blocks * space.f_frsize)
    inodes_least = INODES_SHARE_MIN * space.f_files  # 0 where a file system has no limit
    return (
        space.f_bavail * space.f_frsize < factor * least or space.f_favail < factor * inodes_least
    )
