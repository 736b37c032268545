"""What the source does about writes that no barrier or freeze stops."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from common.errors import ConflictError
from tests.worker.volumes.standbys.test_helper import overwrite, pair, settle
from worker.kernel.fs import pending_writes
from worker.kernel.fs.writers import Writers
from worker.volumes import linked_requests
from worker.volumes.transfer import sender

__all__ = ["pair", "settle"]


@pytest.fixture
def writers(monkeypatch):
    found = Writers()
    monkeypatch.setattr(pending_writes, "find_writers", lambda _: found)
    return found


@pytest.fixture
def reads(monkeypatch):
    counted, read = SimpleNamespace(count=0), sender.read_small

    def counting(file, size):
        counted.count += "target" not in Path(f"/proc/self/fd/{file}").readlink().parts
        return read(file, size)

    monkeypatch.setattr(sender, "read_small", counting)
    return counted


def test_a_mapped_file_is_read_once_in_each_sync_until_it_is_old(
    pair, settle, writers, reads, monkeypatch
):
    for name in ("mapped", "other"):
        (pair.db / name).write_text("data")
    writers.mapped.add((pair.db / "mapped").stat().st_ino)
    settle()

    def reads_of_a_sync():
        reads.count = 0
        with pair.connected() as source:
            assert source.copy(), "it needs no freeze"
            source.spool()
        return reads.count

    assert [reads_of_a_sync() for _ in range(3)] == [2, 1, 1]
    monkeypatch.setattr(sender, "SLOW_WRITE_NS", 0)
    assert [reads_of_a_sync() for _ in range(2)] == [1, 0]


@pytest.mark.parametrize("case", ["at rest", "mapped", "frozen"])
def test_only_a_sync_that_leaves_nothing_to_read_again_is_settled(pair, settle, writers, case):
    (pair.db / "file").write_text("data")
    if case == "mapped":
        writers.mapped.add((pair.db / "file").stat().st_ino)
    settle()
    with pair.connected() as source:
        assert source.copy()
        if case == "frozen":
            source.spool()
        committed, source.commit = source.commit(), lambda: None
    assert committed.is_settled == (case == "at rest")


def test_a_write_to_a_volume_that_was_already_read_fails_the_freeze(pair, writers, monkeypatch):
    (pair.db / "table").write_text("old")
    writers.has_rings = True
    pair.run_sync()
    check = linked_requests.check_none_started

    def after_a_write(*arguments):
        overwrite(pair.db / "table", b"new")
        check(*arguments)

    monkeypatch.setattr(linked_requests, "check_none_started", after_a_write)
    with pytest.raises(ConflictError, match="'table' changed during the freeze"):
        pair.run_sync()
