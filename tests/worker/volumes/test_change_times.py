"""Every file that changes after a pass has read it has a new change time before the next pass."""

import mmap
import os
import time
from pathlib import Path

import pytest

from common.errors import ConflictError
from worker.kernel.fs.filesystems import tracks_mapped_writes
from worker.volumes.change_times import MARGIN_NS, settle, touch_suspects
from worker.volumes.linked_requests import check_none_started


def is_tracked(directory: Path) -> bool:
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        return tracks_mapped_writes(descriptor)
    finally:
        os.close(descriptor)


def test_a_write_through_a_dirty_mapping_is_noticed(tmp_path: Path) -> None:
    (volume := tmp_path / "volume").mkdir()
    hot, cold, outside = volume / "hot", volume / "cold", tmp_path / "outside"
    for path in (hot, cold):
        path.write_bytes(bytes(4096))
        os.utime(path, (0, 0))
    hot.chmod(0o4755)
    with hot.open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapping:
        settled_ns = settle(str(volume))
        mapping[0] = 1
        outside.touch()
        (volume / "link").symlink_to(outside)
        read = {path: path.stat() for path in (hot, cold, outside)}
        mapping[0] = 2  # the page is dirty already, so the kernel does not see this
        is_incremental = touch_suspects(str(volume), settled_ns)
    assert is_incremental == is_tracked(volume)
    changed = [path for path in read if path.stat().st_ctime_ns != read[path].st_ctime_ns]
    assert changed == ([hot] if is_incremental else [])
    assert hot.stat().st_mode == read[hot].st_mode


def test_everything_is_read_after_the_clock_was_set_back(tmp_path: Path) -> None:
    assert not touch_suspects(str(tmp_path), time.time_ns() + 100 * MARGIN_NS)


def test_a_step_back_during_a_freeze_fails_it(tmp_path: Path) -> None:
    with pytest.raises(ConflictError, match="clock was set back"):
        check_none_started([str(tmp_path)], time.time_ns() + 600 * 10**9)
