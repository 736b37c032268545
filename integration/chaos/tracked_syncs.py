"""Syncs with change tracking that race with random writes and faults. Each copy must equal its instant.

``python -m integration.chaos.tracked_syncs [--syncs N] [--seed S] [--directory PATH]``

The writer starts between the sender's system calls, where a race can do harm. The sender then waits for it, or not.
"""

import argparse
import errno
import fcntl
import os
import random
import tempfile
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest

from cli.lab.disk import _FS_IOC_SHUTDOWN, _NO_LOG_FLUSH
from cli.lab.programs import run
from common.errors import SystemFailureError
from common.system.descriptors import closing_fd
from integration.support.loop_disks import loop_disk
from integration.support.random_writes import PAGE, RandomWriter, fallocate
from integration.support.tracked_pair import TrackedPair, own_writers
from worker.kernel.fs import pending_writes
from worker.kernel.fs.paths import sync_filesystem
from worker.kernel.fs.private_mounts import in_private_mounts
from worker.volumes.standbys.helper import journal, tracked
from worker.volumes.tracking.comparison import SLICES, Slices
from worker.volumes.tracking.write_log import WriteLog
from worker.volumes.transfer import blocks, sender
from worker.volumes.transfer.index import Index
from worker.volumes.transfer.space import DiskFullError
from worker.volumes.transfer.writer import TreeWriter

SYNCS_PER_SEED = 250
MEGABYTES = {"ext4": 96, "xfs": 300}
MEMORY = "/dev/shm"
SETTLE_SECONDS = 0.05
SYNCS_PER_FAULT = 5
READ_SHARE_MAX = 0.6
"""Of what a sender without tracking reads. The files are small, so new files and faults account for most."""
FALLBACK_SHARE_MAX = 0.1


class AbortedError(Exception):
    """The source has ended in the middle of a sync."""


class Race:
    """The syncs of one seed. Only if ``source`` and ``target`` are loop disks of its own does it fill or cut them."""

    def __init__(self, source, target, seed, cleanup, *, owns_disks):
        self._source, self._target, self._rng = source, target, random.Random(seed)
        volumes = [source / "db", source / "wal"] if seed % 5 == 4 else [source / "db"]
        scratch = _temporary(cleanup, MEMORY)
        self._pair = cleanup.enter_context(closing(TrackedPair(volumes, target, scratch)))
        self._writer = RandomWriter(volumes, source, random.Random(f"writer {seed}"))
        cleanup.callback(self._writer.close)
        sync_filesystem(str(source))
        self._application = cleanup.enter_context(ThreadPoolExecutor(1))
        self._neighbour = cleanup.enter_context(ThreadPoolExecutor(1))
        self._running, self._write_rate, self._inode = [], 0.0, None
        self._instants, self._countdowns = {}, {}
        self._faults = [self._abort, self._lost_events, self._untracked, self._abort]
        if owns_disks:
            self._faults += [
                self._full_source,
                self._cut_source,
                self._full_target,
                self._cut_target,
            ]
        self.counts = Counter()
        self._instrument(cleanup.enter_context(pytest.MonkeyPatch.context()))

    def run(self, syncs):
        """Returns what it has counted."""
        for number in range(1, syncs + 1):
            turn, rest = divmod(number, SYNCS_PER_FAULT)
            step = self._sync if rest else self._faults[turn % len(self._faults)]
            step()
            self.counts[step.__name__.lstrip("_")] += 1
            self._check_copy(self._pair.started if rest else self._pair.recover())
        counts = self.counts + self._writer.done
        assert 0 < counts["bytes read"] < READ_SHARE_MAX * counts["bytes visited"], counts
        assert counts["fallbacks"] < FALLBACK_SHARE_MAX * counts["files visited"], counts
        assert not counts["rescans"], "the target's read-back has missed a write"
        return counts

    def _check_copy(self, number):
        assert number >= self._pair.confirmed, "the target has lost a confirmed sync"
        copy, instant = self._pair.copy(), self._instants[number]
        assert copy == instant, f"sync {number} differs from its instant:\n{copy}\n{instant}"
        self._instants = {number: instant}

    # ------------------------------------------------------------------------------------ one sync

    def _sync(self, *, is_tracked=True):
        rng, pair = self._rng, self._pair
        pair.source_slices, pair.target_slices = (
            Slices(rng.randrange(SLICES), rng.choice((0, 0, 0, 300, SLICES))) for _ in range(2)
        )
        # Together they can move a range away and back during one read, which only the comparison finds.
        self._writer.excluded = rng.choice(("collapse", "insert"))
        self._write(rng.randrange(6))
        if rng.random() < 0.25:
            self._freeze()
            time.sleep(SETTLE_SECONDS)
        try:
            with pair.syncing(is_tracked=is_tracked) as source:
                self._capture(source, can_thaw=is_tracked)
                self._instants[pair.started] = pair.original()
                self._write(rng.randrange(3))
        finally:
            self._freeze()

    def _capture(self, source, *, can_thaw):
        while True:
            self._write_rate = self._rng.choice((0, 0.1, 0.4))
            if self._write_rate and self._rng.random() < 0.3:
                self._running.append(self._neighbour.submit(self._write_beside))
            if source.copy() and not self._running:
                self.counts["without a freeze"] += 1
                return
            self._write(self._rng.randrange(3))
            source.prepare()
            if not can_thaw or self._rng.random() < 0.8:
                self._freeze()
                source.spool()
                return
            source.try_spool()
            source.resume()
            self.counts["early thaws"] += 1
            can_thaw = False

    def _write(self, changes, inode=None):
        self._running += [
            self._application.submit(self._writer.change, inode) for _ in range(changes)
        ]

    def _freeze(self):
        self._write_rate = 0
        while self._running:
            self._running.pop().result()

    def _write_beside(self):
        """It takes sectors that the volumes have freed, and frees others."""
        if not self._writer.is_disk_full:
            with (self._source / "neighbour").open("wb") as file:
                for number in range(32):
                    os.pwrite(file.fileno(), b"n" * PAGE, 2 * number * PAGE)
                os.fsync(file.fileno())

    # -------------------------------------------------------------------------------------- faults

    def _sync_until(self, role, fault, errors):
        """The fault comes at a random step of that end, or else after the sync."""
        self._countdowns[role] = [fault, *[None] * self._rng.randrange(40)]
        try:
            self._sync()
            if self._countdowns[role]:
                self._countdowns[role].clear()
                fault()
        except errors as error:
            if self._countdowns[role] or isinstance(error, tracked.MissedWriteError):
                raise

    def _abort(self):
        def abort():
            raise AbortedError

        self._sync_until("source", abort, AbortedError)

    def _lost_events(self):
        """Unlike an overflow, it leaves no sign in the trace. The disk's counter must show it."""
        self._pair.disk.drain()
        self._write(5)
        self._freeze()
        sync_filesystem(str(self._source))
        self._pair.disk.trace._events()
        self._sync()

    def _untracked(self):
        self._sync(is_tracked=False)

    def _full_source(self):
        with _filled(self._source):
            self._writer.is_disk_full = True
            self._write(10)
            self._sync()
        self._writer.is_disk_full = False

    def _full_target(self):
        with _filled(self._target), pytest.raises((DiskFullError, OSError), match="space"):
            self._sync()

    def _cut_source(self):
        self._abort()
        _shut_down(self._source)
        self._writer.close()
        self._pair.close()
        _mount_again(self._source)
        self._pair.delete_index("source")
        self._pair.start_trace()

    def _cut_target(self):
        self._sync_until("target", lambda: _shut_down(self._target), (OSError, SystemFailureError))
        _mount_again(self._target)
        self._pair.delete_index("target")

    # --------------------------------------------------------------------------------------- hooks

    def _instrument(self, patch):
        def hook(owner, name, note=lambda *_: None):
            original = getattr(owner, name)

            def hooked(*arguments, **options):
                self._step()
                result = original(*arguments, **options)
                note(result, *arguments)
                self._step()
                return result

            patch.setattr(owner, name, hooked)

        def note_file(reader, _sender, _name, _file, status):
            self._inode = status.st_ino
            self.counts.update({"files visited": 1, "bytes visited": status.st_size})

        def note_read(pieces, *_):
            if _role() == "source":
                self.counts["bytes read"] += sum(map(len, pieces))

        def note_fallback(result, *_):
            self.counts["fallbacks"] += result is None

        patch.setattr(sender, "SETTLE_SECONDS", SETTLE_SECONDS)
        patch.setattr(pending_writes, "find_writers", own_writers)
        hook(tracked, "flush", lambda _, file: setattr(self, "_inode", os.fstat(file).st_ino))
        hook(tracked, "_map", note_fallback)
        hook(WriteLog, "written_after", note_fallback)
        hook(tracked.TrackedSender, "_reader", note_file)
        hook(blocks, "read_ranges", note_read)
        hook(Index, "clear", lambda *_: self.counts.update(rescans=int(_role() == "target")))
        hook(Index, "commit")
        hook(TreeWriter, "apply")
        hook(journal, "sync_directory")

    def _step(self):
        if (countdown := self._countdowns.get(_role())) and (fault := countdown.pop()):
            fault()
        if _role() == "source" and self._rng.random() < self._write_rate:
            self._write(1, self._inode)
            if self._rng.random() < 0.5:
                self._running[-1].result()


def _role():
    return "target" if threading.current_thread().name.startswith("target") else "source"


def _temporary(cleanup, parent=None):
    return Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="swarmd-", dir=parent)))


@contextmanager
def _filled(disk):
    with tempfile.TemporaryFile(dir=disk) as filler:
        size, length = 0, 64 * 1024**2
        while length >= PAGE:
            try:
                fallocate(filler.fileno(), 0, size, length)
                size += length
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
                length //= 4
        yield
        filler.truncate(0)  # XFS frees a deleted file only later
        os.fsync(filler.fileno())


def _shut_down(disk):
    assert disk.is_mount()
    with closing_fd(os.open(disk, os.O_RDONLY)) as directory:
        fcntl.ioctl(directory, _FS_IOC_SHUTDOWN, _NO_LOG_FLUSH)


def _mount_again(disk):
    run("umount", disk)
    run("mount", "-o", "loop", disk.with_suffix(".image"), disk)


def race_in(directory, seed, syncs):
    """On the file system of an existing directory, without full disks and power cuts."""
    with ExitStack() as cleanup:
        source, target = _temporary(cleanup, directory), _temporary(cleanup, MEMORY)
        return Race(source, target, seed, cleanup, owns_disks=False).run(syncs)


def race_on(kind, seed, syncs):
    """On two new file systems of this kind."""

    def race():
        with ExitStack() as cleanup:
            run("mount", "-t", "tmpfs", "pool", pool := _temporary(cleanup))
            cleanup.callback(run, "umount", "-l", pool)
            disks = pool / "source", pool / "target"
            for disk in disks:
                cleanup.enter_context(
                    loop_disk(kind, MEGABYTES[kind], disk.with_suffix(".image"), disk)
                )
            return Race(*disks, seed, cleanup, owns_disks=True).run(syncs)

    # A copy of a mount in another namespace would keep its file system shut down.
    return in_private_mounts(race)


def run_tracked_syncs(seed, rounds):
    """500 syncs a round, half of them on each file system."""
    _run(seed, rounds * len(MEGABYTES) * SYNCS_PER_SEED)


def _run(first_seed, syncs, directory=None):
    counts = Counter()
    for seed, done in enumerate(range(0, syncs, SYNCS_PER_SEED), first_seed):
        count, kind = min(SYNCS_PER_SEED, syncs - done), [*MEGABYTES][seed % len(MEGABYTES)]
        print(f"==> tracking: {count} syncs on {directory or kind}, seed {seed}", flush=True)
        counts += race_in(directory, seed, count) if directory else race_on(kind, seed, count)
    print(", ".join(f"{name}: {count}" for name, count in sorted(counts.items())))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--syncs", type=int, default=5000)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--directory", type=Path, help="use its file system instead of loop disks")
    given = parser.parse_args()
    _run(given.seed, given.syncs, given.directory)
