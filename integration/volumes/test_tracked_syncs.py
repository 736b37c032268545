"""Tracked syncs on real file systems: each race of tracking/README.md at its worst moment, and random ones."""

import os
import shutil
import tempfile
from contextlib import closing
from pathlib import Path

import pytest

from common.system.descriptors import closing_fd
from integration.chaos.tracked_syncs import MEGABYTES, race_in, race_on
from integration.support.loop_disks import loop_disk
from integration.support.random_writes import ALLOCATIONS, PAGE, fallocate
from integration.support.tracked_pair import TrackedPair, own_writers
from worker.kernel.fs import pending_writes
from worker.kernel.fs.file_ranges import punch_hole, reflink
from worker.volumes.change_times import next_tick
from worker.volumes.standbys.helper import tracked
from worker.volumes.tracking.comparison import SLICES, Slices
from worker.volumes.tracking.write_log import WriteLog
from worker.volumes.transfer import blocks, sender
from worker.volumes.transfer.content import BLOCK_BYTES

SIZE = 1024**2
EVERYTHING = Slices(0, SLICES)
WITH_REFLINKS = pytest.mark.parametrize("disk", ["xfs"], indirect=True)
ON_ONE_DISK = pytest.mark.parametrize("disk", ["ext4"], indirect=True)


@pytest.fixture(scope="module")
def disks(tmp_path_factory):
    path = tmp_path_factory.mktemp("disks")
    with (
        loop_disk("ext4", MEGABYTES["ext4"], path / "ext4.image", path / "ext4"),
        loop_disk("xfs", MEGABYTES["xfs"], path / "xfs.image", path / "xfs"),
    ):
        yield path


@pytest.fixture(params=MEGABYTES)
def disk(request, disks):
    directory = Path(tempfile.mkdtemp(dir=disks / request.param))
    yield directory
    shutil.rmtree(directory)


@pytest.fixture
def pair(disk, tmp_path, monkeypatch):
    monkeypatch.setattr(pending_writes, "find_writers", own_writers)
    monkeypatch.setattr(sender, "SETTLE_SECONDS", 3600)
    monkeypatch.setattr(tracked, "RECHECK_SECONDS", (0, 0, 0))
    with closing(TrackedPair([disk / "db"], tmp_path, tmp_path)) as pair:
        yield pair


@pytest.fixture
def table(disk, pair):
    """The descriptor of a file that the target has."""
    with closing_fd(os.open(disk / "db/table", os.O_RDWR | os.O_CREAT)) as file:
        os.write(file, os.urandom(SIZE))
        pair.sync()
        yield file


@pytest.fixture
def reads(table, monkeypatch):
    """The ranges of the table that the source reads. It calls ``before`` and ``after`` around each read."""

    class Reads(list):
        before = after = staticmethod(lambda: None)

        def stop_racing(self):
            vars(self).clear()

    def read_ranges(file, ranges, **options):
        if not os.path.sameopenfile(file, table):
            return original(file, ranges, **options)
        found.extend(ranges)
        found.before()
        pieces = original(file, ranges, **options)
        found.after()
        return pieces

    found, original = Reads(), blocks.read_ranges
    monkeypatch.setattr(blocks, "read_ranges", read_ranges)
    return found


def race(pair, reads, before, after, rounds=1):
    """A sync in which the reads before the freeze meet these changes."""
    reads.before, reads.after = before, after
    with pair.syncing() as source:
        for _ in range(rounds):
            source.copy()
        assert reads
        reads.stop_racing()
        source.spool()


def test_only_the_written_block_is_read(pair, table, reads):
    os.pwrite(table, b"new", 5 * BLOCK_BYTES)
    pair.sync()
    assert pair.copy() == pair.original()
    # The kernel writes a whole folio, which may be as large as the write that created it.
    os.posix_fadvise(table, 0, 0, os.POSIX_FADV_DONTNEED)
    reads.clear()
    os.pwrite(table, b"new", BLOCK_BYTES)
    pair.sync()
    assert reads == [(BLOCK_BYTES, 2 * BLOCK_BYTES)]
    assert pair.copy() == pair.original()


def test_data_that_never_got_a_place_is_removed_from_the_copy(pair, table, monkeypatch):
    def flush_and_write(file):
        flush(file)
        os.pwrite(table, b"new", SIZE)

    flush = tracked.flush
    os.ftruncate(table, 2 * SIZE)
    with pair.syncing() as source:
        with monkeypatch.context() as patch:
            patch.setattr(tracked, "flush", flush_and_write)
            # A direct read would write it back.
            patch.setattr(blocks, "read_ranges", read_from_cache)
            source.copy()
        os.ftruncate(table, SIZE)
        os.ftruncate(table, 2 * SIZE)
        source.spool()
    assert pair.copy() == pair.original()


def read_from_cache(file, ranges, **_options):
    return [os.pread(file, end - start, start) for start, end in ranges]


def shift(table, mode, offset=0):
    return lambda: fallocate(table, ALLOCATIONS[mode], offset, BLOCK_BYTES)


def test_a_range_that_moves_during_the_read_and_returns_later_is_read_again(pair, table, reads):
    os.pwrite(table, b"new", 0)
    reads.before = shift(table, "insert")
    with pair.syncing() as source:
        source.copy()
        reads.stop_racing()
        shift(table, "collapse")()
        source.spool()
    assert pair.copy() == pair.original()


def test_what_a_short_read_has_left_out_is_read_again(pair, table, reads):
    punch_hole(table, 0, BLOCK_BYTES)
    pair.sync()
    os.posix_fadvise(table, 0, 0, os.POSIX_FADV_DONTNEED)
    os.pwrite(table, b"new", SIZE - PAGE)
    race(pair, reads, shift(table, "collapse"), shift(table, "insert"))
    assert pair.copy() == pair.original()


@pytest.fixture
def links(disk, pair, table):
    """Two functions that make the table's first block a reflink of different data. The target has the first."""
    with (disk / "first").open("w+b", 0) as first, (disk / "second").open("w+b", 0) as second:
        for file in (first, second):
            file.write(os.urandom(BLOCK_BYTES))
            os.fsync(file.fileno())
        reflink(first.fileno(), table)
        pair.sync()
        yield (lambda: reflink(first.fileno(), table)), (lambda: reflink(second.fileno(), table))


@WITH_REFLINKS
@pytest.mark.parametrize("rounds", [1, 3])
def test_a_reflink_that_is_undone_for_the_moment_of_each_read_is_sent(pair, links, reads, rounds):
    links[1]()
    race(pair, reads, *links, rounds)
    assert pair.copy() == pair.original()


@WITH_REFLINKS
def test_of_many_reflinks_those_that_were_sent_are_read_again(
    pair, table, links, reads, monkeypatch
):
    monkeypatch.setattr(tracked, "UNSURE_REFLINK_BYTES_MAX", 0)
    punch_hole(table, BLOCK_BYTES, PAGE)  # so that its segment is read
    race(pair, reads, *reversed(links))
    assert pair.copy() == pair.original()


@WITH_REFLINKS
def test_a_reflink_that_was_read_in_a_freeze_is_not_read_again(pair, links, reads):
    pair.sync()
    assert not reads


@WITH_REFLINKS
def test_a_reflink_that_differs_only_during_the_comparison_is_no_missed_write(pair, links, reads):
    pair.source_slices = EVERYTHING
    race(pair, reads, *reversed(links))
    assert pair.copy() == pair.original()


def test_a_write_during_the_comparison_is_no_missed_write(pair, table, reads):
    pair.source_slices = EVERYTHING
    race(pair, reads, lambda: os.pwrite(table, b"new", 0), lambda: None)
    assert pair.copy() == pair.original()


def hide_a_write(pair, table, _reads):
    os.pwrite(table, b"hidden", BLOCK_BYTES)
    os.fsync(table)
    pair.disk.trace.drain()


def move_away_and_back(pair, table, reads):
    os.pwrite(table, b"new", 0)
    race(pair, reads, shift(table, "insert"), shift(table, "collapse"))


@pytest.mark.parametrize("miss", [hide_a_write, move_away_and_back])
def test_the_comparison_finds_a_missed_change_and_an_untracked_sync_repairs_it(
    pair, table, reads, miss, monkeypatch
):
    miss(pair, table, reads)
    monkeypatch.setattr(sender, "SETTLE_SECONDS", 0)  # no stamp will show it
    next_tick()
    pair.sync()
    assert pair.copy() != pair.original()
    pair.source_slices = EVERYTHING
    with pytest.raises(tracked.MissedWriteError, match="has missed a write to 'table'"):
        pair.sync()
    pair.sync(is_tracked=False)
    assert pair.copy() == pair.original()


@ON_ONE_DISK
@pytest.mark.parametrize("size", [1, 17_000, 660_000, 786_432, 790_000])
def test_a_file_that_has_shrunk_is_no_missed_write(pair, table, size):
    os.ftruncate(table, 800_000)
    pair.sync()
    os.ftruncate(table, size)
    pair.source_slices = pair.target_slices = EVERYTHING
    pair.sync()
    assert pair.copy() == pair.original()


@ON_ONE_DISK
def test_a_long_comparison_sends_heartbeats(pair, table, reads, monkeypatch):
    """Otherwise the target would give up, and each later sync would have more to compare."""
    steps = []
    monkeypatch.setattr(blocks, "_BATCH_SEGMENTS", 1)
    monkeypatch.setattr(tracked.TrackedSender, "_step", lambda _: steps.append(len(reads)))
    pair.source_slices = EVERYTHING
    pair.sync()
    assert set(steps) == {0, 1, 2, 3, 4}


@ON_ONE_DISK
def test_a_huge_hole_in_the_index_of_the_target_takes_no_time(pair, table, monkeypatch):
    def segment(*arguments):
        assert next(allowed, None) is not None
        return original(*arguments)

    allowed, original = iter(range(100)), blocks.Index.segment
    monkeypatch.setattr(blocks.Index, "segment", segment)
    os.pwrite(table, b"far", tracked.FILE_BYTES_MAX - PAGE)
    pair.sync()
    os.ftruncate(table, SIZE)
    pair.delete_index("source")
    pair.sync()
    assert pair.copy() == pair.original()


@pytest.mark.parametrize("kind", MEGABYTES)
def test_each_copy_equals_its_instant_under_random_writes_and_each_fault(kind):
    counts = race_on(kind, seed=0, syncs=45)
    assert counts.keys() >= {"cut_source", "cut_target", "full_source", "direct", "io_uring"}


@ON_ONE_DISK
@pytest.mark.parametrize(
    "part", [(WriteLog, "written_after"), (tracked, "remapped")], ids=["events", "map"]
)
def test_the_random_writes_need_both_the_events_and_the_map(disk, part, monkeypatch):
    monkeypatch.setattr(*part, lambda *_: [])
    monkeypatch.setattr(tracked.TrackedSender, "_compare", lambda *_: None)
    with pytest.raises(AssertionError, match="differs from its instant"):
        race_in(disk, seed=0, syncs=500)
