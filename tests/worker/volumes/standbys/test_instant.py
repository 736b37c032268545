"""A freeze visits only what has changed, and the standby is still the tree of that instant."""

import os
import random

import pytest

from common.errors import ConflictError
from integration.support.exhaustive import IS_EXHAUSTIVE
from tests.support.file_trees import mutate
from tests.worker.volumes.standbys.test_helper import NAMES, overwrite, pair, settle
from worker.kernel.fs import page_cache
from worker.kernel.fs.file_ranges import punch_hole
from worker.volumes.transfer import (
    blocks,
    content,
    freeze_sender,
    index,
    parallel,
    parallel_content,
    sender,
    stat_cache,
)

__all__ = ["pair", "settle"]
LIMITS = (
    (freeze_sender, "CACHES_BYTES_MAX", 500),
    (freeze_sender, "NAMES_IN_MEMORY_MAX", 2),
    (index, "NAMES_IN_MEMORY_MAX", 2),
    (stat_cache, "CHANGES_BYTES_MAX", 1000),
    (stat_cache, "PATH_BYTES_MAX", 4),
    (stat_cache, "BATCH_NAMES", 3),
)


def check_random_syncs(pair, settle, seed):
    """Writes before a sync, during its rounds, before its freeze and after the thaw."""
    rng, step = random.Random(seed), sender.Sender._step

    def change(*counts):
        for _ in range(rng.choice(counts)):
            mutate(pair.volumes[rng.choice(NAMES)], rng)

    def racing_step(self):
        if isinstance(self, freeze_sender.FreezeSender):
            change(*[0] * 20, 1)
        step(self)

    for _ in range(8):
        change(5, 60)
        with pytest.MonkeyPatch.context() as limits:
            if rng.random() < 0.4:
                limits.setattr(*rng.choice(LIMITS))
            with pair.connected() as source:
                with pytest.MonkeyPatch.context() as race:
                    race.setattr(sender.Sender, "_step", racing_step)
                    for _ in range(rng.randint(1, 2)):
                        settle()
                        source.copy()
                source.prepare()
                change(0, 1, 3, 30)
                frozen = pair.original()
                source.spool()
                change(30)
        assert pair.copy() == frozen


@pytest.mark.parametrize("seed", range(100 if IS_EXHAUSTIVE else 4))
def test_random_writes_yield_the_tree_of_the_freeze(pair, settle, seed):
    check_random_syncs(pair, settle, seed)


@pytest.fixture
def parallel_reads(monkeypatch):
    """Three processes share each file of a few segments."""
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: {0, 1, 2})
    monkeypatch.setattr(parallel, "ITEMS_PER_PROCESS_MIN", 1)
    monkeypatch.setattr(parallel_content, "ITEM_SEGMENTS", 2)
    monkeypatch.setattr(parallel_content, "ITEMS_MAX", 3)


@pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning")
@pytest.mark.usefixtures("parallel_reads")
@pytest.mark.parametrize("seed", range(50 if IS_EXHAUSTIVE else 2))
def test_parallel_reads_find_writes_zeros_holes_and_new_sizes(pair, seed):
    rng, path, unit = random.Random(seed), pair.db / "table", content.SEGMENT_BYTES
    path.write_bytes(rng.randbytes(14 * unit + 5))

    def change():
        with path.open("r+b") as file:
            for _ in range(3):
                at, length = rng.randrange(14 * unit), rng.choice((1, 8192, 2 * unit))
                match rng.randrange(4):
                    case 0:
                        os.pwrite(file.fileno(), rng.randbytes(length), at)
                    case 1:
                        os.pwrite(file.fileno(), bytes(length), at)
                    case 2:
                        punch_hole(file.fileno(), at, length)
                    case _:
                        file.truncate(rng.randrange(10 * unit, 16 * unit))

    for _ in range(5):
        pair.run_sync(change)
        assert pair.copy() == pair.original()


@pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning")
@pytest.mark.usefixtures("parallel_reads")
def test_the_sender_reads_only_the_changed_segments_during_a_freeze(pair, monkeypatch):
    path, offsets = pair.db / "table", []
    path.write_bytes(b"x" * 12 * content.SEGMENT_BYTES)

    def counted_ranges(file, ranges, **options):
        if os.path.samestat(os.fstat(file), path.stat()):  # the target reads back its copy
            offsets.extend(start for start, _ in ranges)
        return page_cache.read_ranges(file, ranges, **options)

    def counted(file, offset, *rest):
        offsets.append(offset)
        return content.read_segment(file, offset, *rest)

    with pair.connected() as source:
        source.copy()
        source.prepare()
        with path.open("r+b") as file:
            os.pwrite(file.fileno(), b"y", 7 * content.SEGMENT_BYTES + 1)
        monkeypatch.setattr(blocks, "read_ranges", counted_ranges)
        monkeypatch.setattr(sender, "read_segment", counted)
        source.spool()
    assert offsets == [7 * content.SEGMENT_BYTES]
    assert pair.copy() == pair.original()


@pytest.fixture
def tree(pair, settle):
    for directory in ("a/deep", "b/deep", "c"):
        (pair.db / directory).mkdir(parents=True)
        for name in ("one", "two"):
            (pair.db / directory / name).write_text(directory)
    settle()
    return pair.db


def swap(tree):
    for old, new in ("ax", "ba", "xb"):
        (tree / old).rename(tree / new)


def write_from_outside(tree):
    os.link(tree / "c/one", outside := tree.parent / "outside")
    overwrite(outside, b"x")
    outside.unlink()


CHANGES = {
    "directories are swapped": swap,
    "the first hard link leaves": lambda tree: (tree / "a").rename(tree.parent / "gone"),
    "another hard link becomes the first": lambda tree: (tree / "b").rename(tree / "0"),
    "a write through a link outside": write_from_outside,
    "an attribute of a directory": lambda tree: os.setxattr(tree / "c", "user.a", b"1"),
    "a new file": lambda tree: (tree / "c/new").touch(),
}


@pytest.mark.parametrize("case", CHANGES)
def test_a_change_just_before_the_freeze_is_found(pair, settle, tree, case):
    os.link(tree / "a/deep/one", tree / "b/deep/link")
    settle()
    pair.run_sync(lambda: CHANGES[case](tree))
    assert pair.copy() == pair.original()


def test_the_freeze_visits_only_the_changes_and_their_ancestors(pair, tree, monkeypatch):
    visited = []

    def visit(self, parent, name, old):
        visited.append(parent.path + name)
        sender.Sender._visit(self, parent, name, old)

    def change():
        overwrite(tree / "b/deep/two", b"x")
        (tree / "c/new").touch()
        monkeypatch.setattr(freeze_sender.FreezeSender, "_visit", visit)

    pair.run_sync(change)
    assert visited == [b".", b"./b", b"./b/deep", b"./b/deep/two", b"./c", b"./c/new", b"."]


def test_a_writer_that_is_not_frozen_fails_the_sync(pair, tree, monkeypatch):
    """Otherwise the standby would have its second write without its first."""
    changes = stat_cache.StatCache.changes

    def write_after_the_first_volume(self, root):
        monkeypatch.setattr(stat_cache.StatCache, "changes", changes)
        found = changes(self, root)
        overwrite(tree / "c/one", b"first")
        (pair.volumes["wal"] / "log").write_text("second")
        return found

    monkeypatch.setattr(stat_cache.StatCache, "changes", write_after_the_first_volume)
    with pytest.raises(ConflictError, match="changed during the final copy"):
        pair.run_sync()
