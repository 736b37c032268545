"""Every file and directory gets an fsync, and nothing outside the tree does."""

import errno
import os

import pytest

from worker.volumes.transfer import tree_sync


def test_all_batches_are_synced_and_no_link_is_followed(tmp_path, monkeypatch):
    (deep := tmp_path / "tree/a/b").mkdir(parents=True)
    paths = [deep, deep.parent, deep.parent.parent, *(deep / name for name in "12345")]
    for path in paths:
        path.touch()
    (deep / "link").symlink_to(tmp_path)
    os.mkfifo(deep / "fifo")
    synced = []
    monkeypatch.setattr(tree_sync, "BATCH_FILES", 3)
    monkeypatch.setattr(os, "fsync", lambda file: synced.append(os.fstat(file).st_ino))
    tree_sync.sync_tree(tmp_path / "tree")
    assert sorted(synced) == sorted(path.stat().st_ino for path in paths)


def test_a_write_error_is_raised(tmp_path, monkeypatch):
    def fail(_file):
        raise OSError(errno.EIO, "failed")

    monkeypatch.setattr(os, "fsync", fail)
    with pytest.raises(OSError, match="failed"):
        tree_sync.sync_tree(tmp_path)
