"""The transfer of an archive in one process: random trees, and invalid input from either node."""

import math
import os
import random
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace

import pytest

from common.encoding.codec import encode
from common.errors import InvalidInputError, SwarmdError
from common.model.rewind import RestorePoint
from integration.support.exhaustive import IS_EXHAUSTIVE
from tests.support.file_trees import NAMES as FILE_NAMES
from tests.worker.volumes.points import test_steps
from tests.worker.volumes.standbys.test_helper import NAMES
from worker.kernel.fs.directory_trees import remove_tree
from worker.volumes.archives.successor import attach
from worker.volumes.points.archive_directory import ArchiveDirectory
from worker.volumes.points.catalog import Catalog, Entry
from worker.volumes.standby_directory import StandbyDirectory
from worker.volumes.standbys.helper import archive_jobs as jobs
from worker.volumes.standbys.helper.index_diff import outline_changes
from worker.volumes.standbys.helper.messages import Peer
from worker.volumes.transfer import index

pair, history = test_steps.pair, test_steps.history


def archived(pair):
    """Replaces the standby with an empty one."""
    archive = ArchiveDirectory(pair.path / "archive")
    archive.link_points(pair.directory, pair.directory.generation())
    pair.directory.trees.rename(archive.trees)
    remove_tree(str(pair.target))
    pair.directory.path.mkdir(parents=True)
    return archive


def transfer(history, archive, meanwhile=lambda: None):
    pair = history.pair
    draft, scratch = StandbyDirectory(pair.path / "draft"), pair.path / "sending"
    for path in (draft.path, scratch):
        remove_tree(str(path))
        path.mkdir()
    jobs.prepare(pair.directory, pair.target / "index", draft.path, NAMES)
    meanwhile()

    def fetch(end):
        with end:
            jobs.fetch(draft, Peer(end, "source"), NAMES, 1000.0)

    ours, theirs = socket.socketpair()
    with ThreadPoolExecutor(1) as pool, ours:
        fetched = pool.submit(fetch, theirs)
        jobs.send(archive, Peer(ours, "target"), scratch, NAMES)
        fetched.result()
    history.store.save(attach(draft, pair.directory, history.store.load()))


@pytest.mark.parametrize("seed", range(200 if IS_EXHAUSTIVE else 4))
def test_every_point_restores_exactly_on_the_successor(history, pair, seed):
    rng = random.Random(seed)
    for name in FILE_NAMES[:4]:
        (pair.db / os.fsdecode(name)).write_bytes(rng.randbytes(300_000))

    def syncs():
        for _ in range(rng.randint(1, 3)):
            test_steps.change(pair, rng)
            history.sync()

    syncs()
    archive, count = archived(pair), len(history.states)
    syncs()
    transfer(history, archive, syncs)
    if seed % 2:
        history.merge(count - 1, count + 2)
    assert history.ids() == list(history.states)
    for key in history.ids()[: count + 1]:
        history.rewind(key)


def test_it_stores_only_changed_blocks_once_also_from_a_catalog_that_lags(history, pair):
    def write(offset):
        with (pair.db / "table").open("r+b") as file:
            os.pwrite(file.fileno(), b"row", offset)

    (pair.db / "table").write_bytes(os.urandom(4_000_000))
    history.sync()
    write(0)
    pair.run_sync()
    archive = archived(pair)
    write(2_000_000)
    history.sync()
    transfer(history, archive)
    transfer(history, archive)
    assert (history.ids(), history.size() < 100_000) == (["p0", "p1"], True)
    history.rewind("p0")


def test_a_damaged_archive_adds_no_point(history, pair):
    history.sync()
    archive = archived(pair)
    (archive.tree("db") / "stray").touch()
    (pair.db / "new").touch()
    history.sync()
    with pytest.raises(SwarmdError, match="checksum mismatch"):
        transfer(history, archive)
    assert history.ids() == ["p1"]


def entry(key, at=1.0, **digests):
    point = RestorePoint(id=key, began_at=at, read_at=at)
    return Entry(point=point, digests=digests or {"db": bytes(16)})


@pytest.mark.parametrize(
    "entries",
    [
        (),
        (entry("a"), entry("a")),
        (entry("a" * 200),),
        (entry("a", db=b"short"),),
        (replace(entry("a"), digests={"../db": bytes(16)}),),
    ],
)
def test_an_invalid_catalog_is_refused(entries):
    with pytest.raises(InvalidInputError, match="invalid catalog"):
        jobs.checked_entries(encode(Catalog(entries=entries)), entry("bridge"), 5.0)


@pytest.mark.parametrize("at", [9.0, math.inf, math.nan])
def test_no_received_point_is_dated_after_the_end_of_its_standby(at):
    found, _ = jobs.checked_entries(encode(Catalog(entries=(entry("a", at),))), entry("b"), 5.0)
    assert found.point == RestorePoint(id="a", began_at=5.0, read_at=5.0, unchanged_until=5.0)


def test_an_index_with_a_cycle_is_refused():
    with closing(index.Index()) as own, closing(index.Index()) as received:
        for parent, name in ((index.TOP, b"."), (1, b"again")):
            received.put(parent, index.Entry(name, 1, b"d", is_settled=False, summary=b""))
        with pytest.raises(InvalidInputError, match="not a tree"):
            list(outline_changes(own, received))
