"""On real file systems, a sync reads large files from reflinks after its freeze, or else during it."""

import errno
import mmap
import os
import shutil
import tempfile
from pathlib import Path

import pytest

from integration.support.exhaustive import IS_EXHAUSTIVE
from integration.support.loop_disks import loop_disk
from integration.volumes.test_observing import NEW, OLD, application, overlap, store
from tests.worker.volumes.standbys.test_helper import Pair, overwrite, settle
from tests.worker.volumes.standbys.test_instant import check_random_syncs
from worker.kernel.fs.file_ranges import reflink
from worker.volumes.transfer import parallel, snapshots, stat_cache

__all__ = ["settle"]
pytestmark = pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning")
MIB = 1024**2


@pytest.fixture(scope="module", params=["xfs", pytest.param("btrfs", marks=pytest.mark.exhaustive)])
def disk(request, tmp_path_factory):
    top = tmp_path_factory.mktemp("disk")
    with loop_disk(request.param, 400, top / "image", top / "disk") as path:
        yield path


@pytest.fixture
def pair(disk):
    with tempfile.TemporaryDirectory(dir=disk) as path:
        yield Pair(Path(path))


@pytest.fixture
def taken(monkeypatch):
    """The sizes of the snapshots, which even small files get."""
    sizes = []

    def counting(file, snapshot):
        reflink(file, snapshot)
        sizes.append(os.fstat(snapshot).st_size)

    monkeypatch.setattr(snapshots, "reflink", counting)
    monkeypatch.setattr(snapshots, "ACTIVE_BYTES_MIN", 0)
    monkeypatch.setattr(snapshots, "FILE_BYTES_MIN", 0)
    monkeypatch.setattr(snapshots, "EXTENT_BYTES_MIN", 4096)
    monkeypatch.setattr(snapshots, "SHORT_FLUSH_SECONDS", 3600)
    return sizes


def test_random_writes_yield_the_tree_of_the_freeze(pair, settle, taken, monkeypatch):
    monkeypatch.setattr(parallel, "ITEMS_PER_PROCESS_MIN", 1)
    monkeypatch.setattr(stat_cache, "BATCH_NAMES", 10)
    for seed in range(12 if IS_EXHAUSTIVE else 3):
        check_random_syncs(pair, settle, seed)
    assert taken


def test_a_snapshot_has_the_dirty_pages_of_a_mapping_and_no_name(pair, taken):
    store(table := pair.db / "table", OLD)
    with table.open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapping:
        with pair.connected() as source:
            source.copy()
            source.prepare()
            mapping[:], names = NEW, set((pair.path / "index").iterdir())
            source.spool()
            assert set((pair.path / "index").iterdir()) == names
            mapping[:] = OLD
        assert ((pair.directory.tree("db") / "table").read_bytes(), taken) == (NEW, [len(NEW)])
        pair.run_sync()
        assert pair.copy() == pair.original()


@pytest.mark.parametrize("kind", ["aio", "io_uring"])
def test_a_snapshot_waits_for_a_direct_write_in_flight(pair, taken, kind):
    store(pair.db / "table", OLD)
    with application(kind, pair.db) as app, pair.connected() as source:
        source.copy()
        source.prepare()
        app.start_write()
        overlap(app, source.spool)
        app.complete_write()
    assert ((pair.directory.tree("db") / "table").read_bytes(), taken) == (NEW, [len(NEW)])


def fail(*_):
    raise OSError(errno.EIO, "Input/output error")


OBSTACLES = {
    "little data": ("ACTIVE_BYTES_MIN", 2 * MIB),
    "short extents": ("EXTENT_BYTES_MIN", 2 * MIB),
    "too many files": ("FILES_MAX", 0),
    "a failed writeback": ("flush", fail),
    "a failed reflink": ("reflink", fail),
}


@pytest.mark.parametrize("obstacle", OBSTACLES)
def test_a_file_without_a_snapshot_is_read_in_the_freeze(pair, taken, monkeypatch, obstacle):
    monkeypatch.setattr(snapshots, *OBSTACLES[obstacle])
    store(table := pair.db / "table", bytes(MIB))
    with pair.connected() as source:
        source.copy()
        source.prepare()
        overwrite(table, b"before")
        frozen = pair.original()
        source.spool()
        overwrite(table, b"after")
    assert (pair.copy(), taken) == (frozen, [])


@pytest.mark.parametrize("disk", ["xfs"], indirect=True)
def test_snapshots_leave_room_to_overwrite_their_files(pair, taken):
    for path in pair.volumes.values():
        store(path / "table", bytes(20 * MIB))
    pair.run_sync()
    with pair.connected() as source, tempfile.TemporaryFile(dir=pair.path) as filler:
        source.copy()
        source.prepare()
        for path in pair.volumes.values():
            overwrite(path / "table", b"new")
        total, _, free = shutil.disk_usage(pair.path)
        os.posix_fallocate(filler.fileno(), 0, free - total // 20 - 30 * MIB)
        source.spool()
    assert (pair.copy(), taken) == (pair.original(), [20 * MIB])
