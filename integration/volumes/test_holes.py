"""No data of a sparse file is taken for a hole. ``./test.sh vm observing`` runs this on a kernel that does so."""

import os
from contextlib import ExitStack

import pytest

from common.system.descriptors import closing_fd
from integration.support.random_writes import fallocate
from integration.volumes.test_disk_trace import PAGE, mounted
from worker.kernel.fs.file_ranges import reflink
from worker.volumes.transfer import content

SIZE = 64 * PAGE
DATA = [(0, 2 * PAGE), (3 * PAGE, 48 * PAGE)]


@pytest.fixture(scope="module")
def cloned():
    """An uncached file on XFS that was written after a reflink. It has a hole, and ends with preallocated space."""
    with mounted("xfs") as path, ExitStack() as cleanup:
        file, clone = (
            cleanup.enter_context(closing_fd(os.open(path / name, os.O_RDWR | os.O_CREAT)))
            for name in ("file", "clone")
        )
        for start, end in reversed(DATA):
            os.pwrite(file, b"d" * (end - start), start)
        os.ftruncate(file, DATA[-1][1])
        fallocate(file, 0, DATA[-1][1], SIZE - DATA[-1][1])
        reflink(file, clone)
        os.pwrite(file, b"new", 0)
        os.fsync(file)
        os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)
        yield file


def test_a_copy_on_write_reservation_hides_no_data(cloned):
    assert [*content.data_extents(cloned, SIZE)] == DATA


@pytest.mark.parametrize("wrong", [32 * PAGE, None])
def test_the_extent_map_corrects_a_seek_that_skips_data(cloned, monkeypatch, wrong):
    def faulty(file, offset, whence):
        return wrong if (offset, whence) == (2 * PAGE, os.SEEK_DATA) else seek(file, offset, whence)

    seek = content._seek
    monkeypatch.setattr(content, "_seek", faulty)
    assert [*content.data_extents(cloned, SIZE)] == DATA
