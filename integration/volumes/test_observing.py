"""Standbys, moves and backups only observe: on real file systems, they hide no write error and miss no write."""

import ctypes
import errno
import mmap
import os
import shutil
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
from collections import deque
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

from cli.lab.programs import run
from common.errors import ConflictError
from common.system.descriptors import closing_fd
from integration.support import kinds_of_writes
from integration.support.host import wait_for
from integration.support.kinds_of_writes import SIZE
from integration.support.loop_disks import loop_disk
from integration.support.tracked_pair import TrackedPair
from worker.kernel.fs import extent_map, pending_writes
from worker.kernel.fs.file_ranges import punch_hole
from worker.kernel.fs.paths import sync_filesystem
from worker.volumes import change_times, linked_requests
from worker.volumes.transfer import main, messages, receiver, sender
from worker.volumes.transfer.index import Index
from worker.volumes.transfer.tree_sync import sync_tree

OLD, NEW = b"o" * SIZE, b"n" * SIZE
MEGABYTES = {"ext4": 48, "xfs": 300, "xfs-without-reflink": 300, "btrfs": 128}
BLOCKED_SECONDS = float(os.environ.get("BLOCKED_SECONDS", "0.25"))
"""A pass that takes longer is assumed to wait for the write. If it does not, the test only proves less."""
CLOCK_REALTIME_COARSE = 5
IN_CHANGES = 0x3CE
"""The inotify events for everything but reads."""


@pytest.fixture(
    scope="module",
    params=[
        "ext4",
        "xfs",
        pytest.param("xfs-without-reflink", marks=pytest.mark.exhaustive),
        pytest.param("btrfs", marks=pytest.mark.exhaustive),
    ],
)
def disk(request, tmp_path_factory):
    """A thinly provisioned disk: an image in a pool of its own."""
    megabytes = MEGABYTES[request.param]
    pool, path = tmp_path_factory.mktemp("pool"), tmp_path_factory.mktemp("disk")
    with ExitStack() as cleanup:
        run("mount", "-t", "tmpfs", "-o", f"size={megabytes + 1}m", "pool", pool)
        cleanup.callback(run, "umount", "-l", pool)
        cleanup.enter_context(
            loop_disk(request.param, megabytes, pool / "image", path, is_sparse=False)
        )
        yield SimpleNamespace(kind=request.param, path=path, pool=pool)


@pytest.fixture
def volume(disk):
    parent = Path(tempfile.mkdtemp(dir=disk.path))
    (parent / "_data").mkdir()
    store(parent / "_data/table", OLD)
    yield parent / "_data"
    shutil.rmtree(parent)


def store(path, data):
    """Leaves it on the disk, and not in the page cache."""
    with path.open("wb", buffering=0) as file:
        file.write(data)
        os.fsync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def await_tick():
    moment = time.time()
    wait_for("a clock tick", lambda: time.clock_gettime(CLOCK_REALTIME_COARSE) > moment)


class Transfer:
    """The sender of standbys and moves."""

    def __init__(self, volume, target, cleanup):
        self._target, self._queue, self.on_send = target, deque(), lambda _: None
        source, copy = (
            cleanup.enter_context(closing_fd(os.open(path, os.O_RDONLY)))
            for path in (volume, target)
        )
        output = SimpleNamespace(send=self._send, flush=lambda: None)
        self._new_sender = partial(
            sender.Sender, source, output, cleanup.enter_context(closing(Index()))
        )
        self.begin_next()
        self._receiver = receiver.Receiver(copy, iter(self._queue.popleft, None), lambda _: None)
        cleanup.callback(self._receiver._index.close)

    def begin_next(self):
        """The next sync has only the index."""
        self.sender = self._new_sender()

    def _send(self, operation, _payload_bytes=0):
        self._queue.append(operation)
        self.on_send(operation)

    def copy(self, *, is_final=False):
        await_tick()
        self.sender.run_pass(is_final=is_final)
        self._receiver.run_pass()
        return {path.name: path.read_bytes() for path in self._target.iterdir()}

    def would_read(self):
        return not self.sender.is_unchanged()


class Backup:
    """Like restic, it takes a file from the previous snapshot if its change time is the same."""

    def __init__(self, volume):
        self._volume, self._settled_ns, self._times, self._files = volume, 0, {}, {}
        self._provisional_ns = self._previous_ns = 0

    def begin_next(self):
        self._previous_ns, self._provisional_ns = self._provisional_ns, 0

    def copy(self):
        if self.would_read():
            self._times = {}
        self._settled_ns = change_times.settle(str(self._volume), self._settled_ns)
        if change_times.find_risks(str(self._volume)).has_slow_writes:
            self._provisional_ns = self._provisional_ns or self._settled_ns
        for path in self._volume.iterdir():
            if self._times.get(path) != (changed_ns := path.stat().st_ctime_ns):
                self._times[path], self._files[path.name] = changed_ns, path.read_bytes()
        return self._files

    def would_read(self):
        if self._times:
            previous_ns, self._previous_ns = self._previous_ns, 0
            assert change_times.touch_suspects(str(self._volume), self._settled_ns, previous_ns)
        return any(path.stat().st_ctime_ns != known for path, known in self._times.items())


@pytest.fixture
def transfer(volume, tmp_path, monkeypatch):
    monkeypatch.setattr(receiver, "sync_filesystem", lambda _: None)
    monkeypatch.setattr(sender, "SETTLE_SECONDS", 0)
    with ExitStack() as cleanup:
        yield Transfer(volume, tmp_path, cleanup)


@pytest.fixture(params=["transfer", "backup"])
def observer(request, volume, transfer, monkeypatch):
    """With a short margin, so that a write counts as slow sooner."""
    monkeypatch.setattr(change_times, "MARGIN_NS", 10**8)
    return transfer if request.param == "transfer" else Backup(volume)


def await_margin():
    moment = time.time_ns()
    wait_for("the margin to pass", lambda: time.time_ns() > moment + change_times.MARGIN_NS)


class Application:
    """A process in a cgroup that holds back its I/O to the volume's disk."""

    def __init__(self, kind, volume, cleanup, *options):
        self._table = volume / "table"
        self._device = Path(run("findmnt", "-nvo", "SOURCE", "--target", volume).stdout.strip())
        top = Path("/sys/fs/cgroup/blkio")
        self._group = (top if top.exists() else top.parent) / f"swarmd-t{os.getpid()}-slow"
        self._group.mkdir()
        cleanup.callback(self._group.rmdir)
        if not top.exists() and not (self._group / "io.max").exists():
            pytest.skip("the cgroup controller io is not enabled")
        command = [sys.executable, "-IS", kinds_of_writes.__file__, kind, volume, *options]
        self._process = cleanup.enter_context(
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        )
        assert self._process.stdout.readline() == b"ready\n"
        (self._group / "cgroup.procs").write_text(str(self._process.pid))
        cleanup.callback(self.release)

    def _limit(self, rate):
        number = self._device.stat().st_rdev
        device = f"{os.major(number)}:{os.minor(number)}"
        if (self._group / "io.max").exists():
            (self._group / "io.max").write_text(f"{device} rbps={rate} wbps={rate}")
            return
        for direction in ("read", "write"):
            (self._group / f"blkio.throttle.{direction}_bps_device").write_text(f"{device} {rate}")

    def start_write(self):
        self._limit(128)
        before = self._table.stat().st_ctime_ns
        await_tick()
        self._process.stdin.write(b"\n")
        wait_for("the write to start", lambda: self._table.stat().st_ctime_ns != before)

    def release(self):
        self._limit(2**40)

    def complete_write(self):
        self.release()
        assert self._process.stdout.readline() == b"%d\n" % SIZE


@contextmanager
def application(kind, volume, *options):
    with ExitStack() as cleanup:
        yield Application(kind, volume, cleanup, *options)


def overlap(app, work):
    """Runs ``work`` while the write is in flight, for as long as it does not wait for it."""
    timer = threading.Timer(BLOCKED_SECONDS, app.release)
    timer.start()
    try:
        return work()
    finally:
        timer.cancel()
        timer.join()


@pytest.mark.parametrize("kind", ["buffered", "direct", "aio", "io_uring", "io_uring-registered"])
def test_a_write_that_was_in_flight_during_a_pass_is_in_the_next(volume, observer, kind):
    if kind == "buffered":  # into preallocated space, which a pass skips without reading
        store(volume.parent / "source", NEW)
        with (volume / "table").open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, SIZE)
    with application(kind, volume) as app:
        app.start_write()
        await_margin()
        overlap(app, observer.copy)
        app.complete_write()
        assert observer.copy() == {"table": NEW}


WITHOUT_BARRIER = pytest.mark.parametrize("kind", ["aio-closed", "read-into-mapping"])


def outlast_a_pass(kind, volume, observer):
    """The container has stopped afterwards."""
    store(volume.parent / "source", NEW)
    with application(kind, volume, "contained") as app:
        app.start_write()
        await_margin()
        overlap(app, observer.copy)
        app.complete_write()


@WITHOUT_BARRIER
def test_a_write_that_no_barrier_waits_for_is_in_the_next_sync(disk, volume, observer, kind):
    if (disk.kind, kind) == ("btrfs", "read-into-mapping"):
        pytest.skip("Btrfs holds up such a read before it sets the change time")
    outlast_a_pass(kind, volume, observer)
    observer.begin_next()
    assert observer.copy() == {"table": NEW}


@WITHOUT_BARRIER
@pytest.mark.parametrize("disk", ["ext4"], indirect=True)
@pytest.mark.parametrize("observer", ["transfer"], indirect=True)
def test_a_write_that_no_barrier_waits_for_is_in_the_final_pass_of_a_move(volume, observer, kind):
    outlast_a_pass(kind, volume, observer)
    assert observer.copy(is_final=True) == {"table": NEW}


@pytest.mark.parametrize("disk", ["ext4"], indirect=True)
def test_an_unchecked_kernel_is_not_trusted_to_wait(volume, observer, monkeypatch):
    monkeypatch.setattr(pending_writes, "EXT4_CHECKED_UNTIL", (0, 0))
    monkeypatch.setattr(pending_writes, "_move_no_extents", lambda *_: True)
    outlast_a_pass("aio", volume, observer)
    observer.begin_next()
    assert observer.copy() == {"table": NEW}


@pytest.mark.parametrize("disk", ["ext4"], indirect=True)
def test_only_the_containers_of_a_volume_make_it_risky(volume):
    (other := volume.with_name("_data2")).mkdir()
    with application("io_uring", volume, "contained"):
        assert change_times.find_risks(str(volume)) == (True, True)
        assert not change_times.find_risks(str(other)).has_rings
    with application("io_uring", volume):
        assert not change_times.find_risks(str(volume)).has_rings


def test_a_write_to_a_dirty_page_of_a_mapping_is_in_the_next_pass(volume, observer):
    with (volume / "table").open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapping:
        mapping[:] = b"x" * SIZE
        await_margin()
        observer.copy()
        mapping[:] = NEW
        assert observer.copy() == {"table": NEW}


def test_io_uring_cannot_pin_a_mapping_to_write_to_it_unnoticed(volume):
    ring = kinds_of_writes.Ring()
    with (
        closing_fd(ring.descriptor),
        (volume / "table").open("r+b") as file,
        mmap.mmap(file.fileno(), 0) as mapping,
    ):
        buffer = struct.pack("PN", kinds_of_writes.address_of(mapping), 4096)
        with pytest.raises(OSError, match=r"Bad address|not supported"):
            ring.register(kinds_of_writes.REGISTER_BUFFERS, buffer)


def test_a_final_pass_has_no_linked_request_without_the_one_before(
    disk, volume, transfer, monkeypatch
):
    """A freeze does not stop such a chain, so an application that only waits stands for a frozen one."""
    monkeypatch.setattr(sender, "SETTLE_SECONDS", 3600)
    store(volume / "wal", OLD)
    with application("io_uring-linked", volume) as app:
        transfer.copy()
        app.start_write()
        (volume / "u").touch()  # between the two files

        def complete_chain(operation):
            if isinstance(operation, messages.SmallFile):
                app.complete_write()

        transfer.on_send = complete_chain
        drained_ns = overlap(app, lambda: linked_requests.drain([str(volume)]))
        copy = transfer.copy(is_final=True)
    if disk.kind == "xfs-without-reflink" and copy["table"] != NEW:  # it has no barrier
        with pytest.raises(ConflictError, match="'wal' changed during the freeze"):
            linked_requests.check_none_started([str(volume)], drained_ns)
    else:
        assert copy == {"table": NEW, "u": b"", "wal": NEW}


@pytest.mark.parametrize("size", [100, SIZE])
def test_an_idle_direct_file_is_left_unchanged_and_read_once(disk, volume, observer, size):
    os.truncate(table := volume / "table", size)
    with application("direct", volume):
        before = table.stat()
        await_margin()
        assert observer.copy() == {"table": OLD[:size]}
        assert table.stat().st_mtime_ns == before.st_mtime_ns
        if disk.kind == "xfs-without-reflink":
            assert observer.would_read()
        else:
            assert not observer.would_read()
            assert table.stat().st_ctime_ns == before.st_ctime_ns
    assert list(volume.parent.iterdir()) == [volume]


def test_a_watcher_of_buffered_files_sees_only_reads(volume, observer):
    libc = ctypes.CDLL(None)
    with (volume / "table").open("ab"), closing_fd(libc.inotify_init1(os.O_NONBLOCK)) as events:
        assert libc.inotify_add_watch(events, bytes(volume), IN_CHANGES) > 0
        await_margin()
        observer.copy()
        with pytest.raises(BlockingIOError):
            os.read(events, 4096)


@contextmanager
def failing_writes(disk, data):
    """The blocks that have this data are not in the pool, and the pool is full."""
    with (disk.pool / "image").open("r+b") as image:
        with mmap.mmap(image.fileno(), 0) as content:
            start = content.find(data)
        assert start > 0
        punch_hole(image.fileno(), start, len(data))
        with (disk.pool / "filler").open("wb", buffering=0) as filler, suppress(OSError):
            while True:
                filler.write(bytes(SIZE))
        try:
            yield
        finally:
            (disk.pool / "filler").unlink()
            os.posix_fallocate(image.fileno(), start, len(data))


def test_a_write_error_reaches_an_application_that_opens_the_file_later(disk, volume, observer):
    """PostgreSQL's checkpointer does so. The copy has what the application reads, although the disk does not."""
    if disk.kind == "btrfs":
        pytest.skip("Btrfs does not overwrite blocks")
    store(table := volume / "table", old := os.urandom(65536))
    with failing_writes(disk, old):
        with table.open("r+b") as file:
            file.write(NEW[:65536])
        await_margin()
        assert observer.copy() == {"table": NEW[:65536]}
        assert observer.copy() == {"table": NEW[:65536]}
    (standby := volume.with_name("standby")).mkdir()
    (standby / "file").write_text("received")
    sync_tree(standby)
    with table.open("rb") as file, pytest.raises(OSError, match="Errno") as by_file:
        os.fsync(file.fileno())
    with pytest.raises(OSError, match="Errno") as by_file_system:
        sync_filesystem(str(volume))
    assert {by_file.value.errno, by_file_system.value.errno} <= {errno.EIO, errno.ENOSPC}


@pytest.fixture
def tracked(disk, volume, tmp_path):
    if disk.kind == "btrfs":
        pytest.skip("Btrfs has no change tracking")
    with closing(TrackedPair([volume], tmp_path, tmp_path)) as pair:
        yield pair


@pytest.mark.parametrize("is_preallocated", [False, True])
def test_a_tracked_sync_leaves_a_write_error_to_the_application(
    disk, volume, tracked, is_preallocated
):
    """The copy has what the application reads, also where the extent map still has no data."""
    table, marker = volume / "table", os.urandom(65536)
    with table.open("r+b") as file, (disk.pool / "image").open("r+b") as image:
        if is_preallocated:
            file.truncate(0)
            os.posix_fallocate(file.fileno(), 0, SIZE)
            os.fsync(file.fileno())
        _, place, *_ = next(extent_map._extents(file.fileno(), SIZE))
        os.pwrite(image.fileno(), marker, place)
    tracked.sync()
    with failing_writes(disk, marker):
        with table.open("r+b") as file:
            file.write(NEW[:65536])
        for _ in range(2):
            tracked.sync()
            assert tracked.copy() == tracked.original()
    with table.open("rb") as file, pytest.raises(OSError, match="Errno"):
        os.fsync(file.fileno())
    with pytest.raises(OSError, match="Errno"):
        sync_filesystem(str(volume))


@pytest.mark.parametrize("kind", ["aio-closed", "read-into-mapping"])
def test_a_write_that_was_in_flight_during_a_tracked_sync_is_in_the_next(
    volume, tracked, kind, monkeypatch
):
    monkeypatch.setattr(sender, "SETTLE_SECONDS", 0.05)
    store(volume.parent / "source", NEW)
    tracked.sync()
    with application(kind, volume, "contained") as app:
        app.start_write()
        moment = time.time()
        wait_for("the file to settle", lambda: time.time() > moment + sender.SETTLE_SECONDS)
        with tracked.syncing() as source:
            overlap(app, source.copy)
            overlap(app, source.spool)
        app.complete_write()
    tracked.sync()
    assert tracked.copy() == tracked.original()


@pytest.mark.parametrize("disk", ["ext4"], indirect=True)
def test_the_helper_process_may_see_the_direct_writes_of_others(volume, tmp_path, monkeypatch):
    """It has dropped most capabilities."""
    monkeypatch.setattr(receiver, "sync_filesystem", lambda _: None)
    ours, theirs = socket.socketpair()
    with (
        application("aio", volume) as app,
        closing_fd(os.open(tmp_path, os.O_RDONLY)) as target,
        subprocess.Popen([sys.executable, main.__file__, "send", volume], stdin=theirs),
        ours,
    ):
        theirs.close()
        receiving = receiver.Receiver(target, messages.operations(ours), lambda _: None)

        def copy():
            ours.sendall(messages.COPY)
            receiving.run_pass()

        copy()
        app.start_write()
        await_margin()
        overlap(app, copy)
        app.complete_write()
        copy()
    receiving._index.close()
    assert (tmp_path / "table").read_bytes() == NEW
