"""The target verifies a sync by reading what it wrote, and the rest in slices."""

import os

import pytest

from common.errors import SystemFailureError
from tests.worker.volumes.standbys import test_helper
from worker.volumes.standbys.helper import read_back
from worker.volumes.standbys.helper.trees import Trees
from worker.volumes.tracking.comparison import FILE_BYTES_MAX, SLICES, Slices
from worker.volumes.transfer import blocks, inodes
from worker.volumes.transfer.content import BLOCK_BYTES, SEGMENT_BYTES
from worker.volumes.transfer.index import Index
from worker.volumes.transfer.writer import TreeWriter

SIZE = 4 * SEGMENT_BYTES


@pytest.fixture
def pair(tmp_path):
    pair = test_helper.Pair(tmp_path)
    (pair.db / "table").write_bytes(os.urandom(SIZE))
    pair.run_sync()
    return pair


@pytest.fixture
def reads(pair, monkeypatch):
    """The ranges that the target reads."""

    def read_ranges(file, ranges, **options):
        if os.path.realpath(f"/proc/self/fd/{file}").startswith(str(pair.target)):
            found.extend(ranges)
        return original(file, ranges, **options)

    found, original = [], blocks.read_ranges
    monkeypatch.setattr(blocks, "read_ranges", read_ranges)
    return found


def write(path, *offsets):
    with path.open("r+b") as file:
        for offset in offsets:
            os.pwrite(file.fileno(), b"changed", offset)


@pytest.mark.parametrize("name", ["table", "renamed"])
def test_the_target_reads_only_what_it_wrote(pair, reads, name):
    write((pair.db / "table").rename(pair.db / name), BLOCK_BYTES)
    pair.run_sync()
    assert reads == [(BLOCK_BYTES, 2 * BLOCK_BYTES)]
    assert pair.copy() == pair.original()


def test_after_more_writes_than_it_records_the_target_reads_the_file_once(pair, reads, monkeypatch):
    monkeypatch.setattr(read_back, "RANGES_MAX", 2)
    write(pair.db / "table", 0, SEGMENT_BYTES)
    pair.run_sync()
    assert sum(end - start for start, end in reads) == SIZE


def test_a_write_that_the_target_has_lost_fails_the_verification(pair, monkeypatch):
    monkeypatch.setattr(TreeWriter, "_write", lambda *_: None)
    write(pair.db / "table", 0)
    with pytest.raises(SystemFailureError, match="checksum mismatch"):
        pair.run_sync()


def test_silent_damage_is_found_in_its_slice_and_repaired(pair, monkeypatch):
    def with_slices(*arguments):
        trees = Trees(*arguments)
        trees.slices = Slices(0, SLICES)
        return trees

    copy, stamp_of = pair.directory.tree("db") / "table", inodes.stamp_of
    before = copy.stat()
    write(copy, SEGMENT_BYTES)
    os.utime(copy, ns=(before.st_atime_ns, before.st_mtime_ns))
    after = stamp_of(copy.stat())
    monkeypatch.setattr(
        inodes, "stamp_of", lambda status: stamp_of(before if stamp_of(status) == after else status)
    )
    pair.run_sync()
    assert pair.copy() != pair.original()
    monkeypatch.setattr(test_helper, "Trees", with_slices)
    with pytest.raises(SystemFailureError, match="the standby is damaged"):
        pair.run_sync()
    pair.run_sync()
    assert pair.copy() == pair.original()


@pytest.mark.parametrize("size", [FILE_BYTES_MAX, 8 * FILE_BYTES_MAX])
def test_a_huge_hole_from_the_source_takes_no_time(pair, size, monkeypatch):
    def segment(*arguments):
        assert next(allowed, None) is not None
        return original(*arguments)

    allowed, original = iter(range(20)), Index.segment
    monkeypatch.setattr(Index, "segment", segment)
    write(pair.db / "table", size // 2)
    for length in (size, SIZE):
        os.truncate(pair.db / "table", length)
        pair.run_sync()
    assert pair.copy() == pair.original()


def test_misaligned_segments_from_the_target_do_not_stall_the_source():
    index = Index()
    for offset in (1, SEGMENT_BYTES + 1, 9 * SEGMENT_BYTES - 1, 20 * SEGMENT_BYTES):
        index.put_segment(1, offset, b"layout", b"checksums")
    plans = blocks.plans(index, 1, SIZE, [], [(0, FILE_BYTES_MAX)])
    assert [plan.offset for plan in plans] == [20 * SEGMENT_BYTES]
    index.close()
