"""The file work of restore points, in one process: random trees, crashes, full disks and hostile input."""

import errno
import os
import random
import shutil
import subprocess
from contextlib import ExitStack, suppress
from functools import partial
from itertools import count
from pathlib import Path

import pytest

from common.errors import ConflictError, SwarmdError
from common.model.rewind import RestorePoint
from common.system.descriptors import closing_fd
from integration.support.exhaustive import IS_EXHAUSTIVE
from tests.support.crashes import CrashedError
from tests.support.file_trees import NAMES as FILE_NAMES
from tests.support.file_trees import describe, fill_with_every_kind, mutate
from tests.worker.volumes.standbys import test_helper
from tests.worker.volumes.standbys.test_helper import (
    NAMES,
    failing_from,
    overwrite,
    playing,
    scripted,
)
from worker.volumes.points import store
from worker.volumes.points.catalog import Catalog, Entry, without_inner
from worker.volumes.standby_directory import StandbyDirectory
from worker.volumes.standbys.helper import point_jobs
from worker.volumes.standbys.helper.messages import CommitRounds, CompressedWrite, Peer, Round
from worker.volumes.standbys.helper.steps import Node, check_step, write_step
from worker.volumes.transfer import messages as wire
from worker.volumes.transfer.space import DiskFullError, SpaceGuard

pair = test_helper.pair
MIB = 1024 * 1024


class History:
    """Plays the daemons: each generation becomes a point."""

    def __init__(self, pair):
        self.pair, self.store, self.states = pair, store.PointStore(pair.directory), {}
        self.source = StandbyDirectory(pair.path / "rewind")
        self.source.path.mkdir()

    def note(self):
        key, at = f"p{len(self.states)}", len(self.states)
        point = RestorePoint(id=key, began_at=at, read_at=at)
        entry = Entry(point=point, digests=self.pair.directory.generation().digests, is_listed=True)
        self.store.save(Catalog(entries=(*self.store.load().entries, entry)))
        self.states[key] = self.pair.copy()

    def sync(self, *before_freeze):
        self.pair.run_sync(*before_freeze)
        self.note()

    def ids(self):
        return [point.id for point in self.store.restorable(self.store.load()).points(NAMES)]

    def size(self):
        return sum(map(store.size_of, self.store.steps(self.store.load().entries)))

    def merge(self, start, end):
        run = self.store.load().entries[start:end]
        point_jobs.merge(self.pair.directory, self.store.merges(run))
        self.store.save(without_inner(run, self.store.load()))

    def stage(self, point_id):
        directory = self.pair.directory
        point_jobs.stage(directory, self.pair.target / "index", "order", point_id, self.ids()[-1])
        shutil.rmtree(self.source.path)
        shutil.copytree(directory.staged, self.source.journal)

    def apply(self):
        self.pair.directory.commit_staged()
        assert self.pair.recover() == "order"
        point_jobs.apply(self.source, self.pair.volumes)

    def rewind(self, point_id):
        self.stage(point_id)
        self.apply()
        assert self.pair.copy() == self.pair.original() == self.states[point_id]
        self.note()

    def clone(self, point_id):
        copy = self.pair.path / "copy"
        subprocess.run(["cp", "-a", self.pair.directory.tree("db"), copy], check=True)
        with ExitStack() as cleanup:
            cleanup.callback(shutil.rmtree, copy)
            entries, steps = self.store.open_steps(point_id, cleanup)
            digest = entries[0].digests["db"]
            point_jobs.restore_copy("db", copy, steps["db"], digest, self.pair.path / "scratch")
            return describe(copy)


@pytest.fixture
def history(pair, monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda _: None)
    return History(pair)


def change(pair, rng):
    for _ in range(rng.choice((0, 3, 10, 30))):
        mutate(pair.volumes[rng.choice(("db", *NAMES))], rng)
    for _ in range(rng.randrange(4)):
        with suppress(OSError):
            Path.rename(*(pair.db / os.fsdecode(rng.choice(FILE_NAMES)) for _ in range(2)))


@pytest.mark.parametrize("seed", range(200 if IS_EXHAUSTIVE else 4))
def test_every_point_restores_exactly_after_syncs_merges_and_rewinds(history, pair, seed):
    rng = random.Random(seed)
    for name in FILE_NAMES[:4]:
        (pair.db / os.fsdecode(name)).write_bytes(rng.randbytes(300_000))
    for _ in range(10):
        change(pair, rng)
        history.sync(partial(change, pair, rng))
        if rng.random() < 0.3:
            history.merge(start := rng.randrange(len(history.ids())), start + rng.randint(3, 5))
        if rng.random() < 0.2:
            history.rewind(rng.choice(history.ids()))
    ids = history.ids()
    assert ids[0] == "p0"
    for key in rng.sample(ids, len(ids)):
        history.rewind(key)


def test_every_kind_of_file_returns_after_its_deletion(history, pair):
    (pair.db / "all").mkdir()
    fill_with_every_kind(pair.db / "all")
    history.sync()
    shutil.rmtree(pair.db / "all")
    history.sync()
    assert history.size() < MIB
    assert history.clone("p0") == history.states["p0"][0]
    history.rewind("p0")
    history.rewind("p1")


def test_the_cost_follows_the_change_and_a_merge_keeps_a_hot_block_once(history, pair):
    (pair.db / "0").write_bytes(os.urandom(4 * MIB))
    history.sync()
    for number in range(5):
        overwrite((pair.db / str(number)).rename(pair.db / str(number + 1)), os.urandom(100))
        history.sync()
    assert 80_000 < history.size() < 90_000
    history.merge(0, 6)
    assert history.size() < 18_000
    history.stage("p0")
    assert (history.source.journal / "round-000001").stat().st_size < 18_000


def two_states(history, pair):
    (pair.db / "large").write_bytes(os.urandom(70_000))
    (pair.db / "kind").mkdir()
    (pair.db / "kind/small").write_text("old")
    history.sync()
    os.truncate((pair.db / "large").rename(pair.db / "renamed"), 40_000)
    shutil.rmtree(pair.db / "kind")
    (pair.db / "kind").symlink_to("renamed")


FAILURES = pytest.mark.parametrize(
    "error",
    [CrashedError(), pytest.param(OSError(errno.ENOSPC, "full"), marks=pytest.mark.exhaustive)],
    ids=["crash", "full"],
)


@FAILURES
def test_a_failure_at_any_step_of_a_sync_keeps_the_point(history, pair, error):
    two_states(history, pair)
    sent, is_done, steps = pair.record_sync(lambda: None), False, count()
    while not is_done:
        pair.rewind()
        with suppress(type(error), SwarmdError), failing_from(next(steps), error):
            pair.receive(playing(sent))
            is_done = True
        pair.recover()
        history.note()
        assert history.clone("p0") == history.states["p0"][0]


@FAILURES
def test_a_failure_at_any_step_of_a_rewind_loses_neither_past_nor_present(history, pair, error):
    two_states(history, pair)
    history.sync()
    catalog, is_done, steps = history.store.load(), False, count()
    while not is_done:
        is_committed = False
        with suppress(type(error), SwarmdError, OSError), failing_from(next(steps), error):
            history.stage("p0")
            is_committed = True
            history.apply()
            is_done = True
        if is_committed:
            history.apply()
            assert pair.copy() == pair.original() == history.states["p0"]
            history.note()
            history.rewind("p1")
        pair.directory.discard_staged(None)
        pair.recover()
        assert pair.copy() == pair.original() == history.states["p1"]
        history.source.path.mkdir(exist_ok=True)
        history.store.save(catalog)
        history.store.delete_others(history.store.steps(catalog.entries))


def test_a_sync_that_cannot_save_its_undo_data_succeeds_and_drops_the_points(history, pair):
    two_states(history, pair)
    (obstacle := pair.directory.points / "steps").touch()
    history.sync()
    obstacle.unlink()
    assert (pair.copy(), history.ids()) == (pair.original(), ["p1"])


@pytest.mark.parametrize(
    "damage",
    [lambda data: data[:-20], lambda data: data[:999] + bytes(8) + data[1007:]],
    ids=["truncated", "changed"],
)
@pytest.mark.parametrize("is_scrub", [False, True])
def test_a_damaged_step_drops_its_points_and_stages_nothing(history, pair, damage, is_scrub):
    two_states(history, pair)
    history.sync()
    (step,) = history.store.steps(history.store.load().entries)
    step.write_bytes(damage(step.read_bytes()))
    with pytest.raises(SwarmdError, match="is damaged"):
        point_jobs.scrub(pair.directory) if is_scrub else history.stage("p0")
    assert (history.ids(), pair.directory.staged.exists()) == (["p1"], False)


def forge(path, *records):
    with closing_fd(os.open(path.parent, os.O_RDONLY)) as disk:
        write_step(path, records, SpaceGuard(disk))


def test_a_step_that_leads_to_other_data_is_refused_before_the_commit(history, pair):
    two_states(history, pair)
    history.sync()
    forge(*history.store.steps(history.store.load().entries))
    for restore in (history.stage, history.clone):
        with pytest.raises(SwarmdError, match="checksum mismatch"):
            restore("p0")


@pytest.mark.parametrize(
    "record",
    [
        Node(b"./../a"),
        Node(b"./a", link=b"/a"),
        Node(b"./a", base=b"./.."),
        Node(b"./a", base_bytes=16384),
        CompressedWrite(0, b"", b""),
    ],
)
def test_a_step_with_an_invalid_path_or_range_is_refused(tmp_path, record):
    forge(tmp_path / "step", record)
    with pytest.raises(SwarmdError, match="is damaged"):
        check_step(tmp_path / "step")


def test_the_oldest_points_give_way_unless_that_would_not_help(history, pair, monkeypatch):
    for _ in range(4):
        (pair.db / "file").write_bytes(os.urandom(MIB))
        history.sync()

    def disk_of(_):
        return os.statvfs_result((1, 1, 100 * MIB, 0, 9 * MIB - history.size(), 0, 0, 0, 0, 0))

    monkeypatch.setattr(os, "fstatvfs", disk_of)
    guard = store.EvictingGuard(0, store.node_stores(pair.directory))
    for work in (partial(guard.require, 5 * MIB, 0), partial(history.stage, "p0")):
        with pytest.raises(DiskFullError):
            work()
    assert history.ids() == ["p0", "p1", "p2", "p3"]
    guard.require(MIB * 3 // 2, 0)
    assert history.ids() == ["p1", "p2", "p3"]


def test_a_rewind_fails_if_the_present_exceeds_the_budget(history, pair, monkeypatch):
    history.sync()
    (pair.db / "file").write_bytes(os.urandom(MIB))
    history.sync()
    monkeypatch.setattr(store, "BUDGET_SHARE", MIB / 2 / shutil.disk_usage(pair.path).total)
    with pytest.raises(ConflictError, match="disk budget"):
        history.stage("p0")


@pytest.mark.parametrize(
    "sent",
    [
        [Round("other")],
        [Round("db"), wire.Enter(b"."), wire.Remove(b"../wal")],
        [Round("db"), wire.Enter(b"."), wire.HardLink(b"a", b"./../wal/file")],
        [Round("db"), wire.Enter(b".")],
        [Round("db"), wire.Confirm(), Round("wal")],
    ],
)
def test_the_source_refuses_an_invalid_journal(history, sent):
    target = Peer(scripted(*sent, wire.Confirm(), CommitRounds()), "target")
    with pytest.raises(SwarmdError, match="invalid data"):
        point_jobs.receive(history.source, target, {"db": ("00", "01")})
    assert not history.source.staged.exists()


def test_the_replay_follows_no_symbolic_link_in_the_volume(history, pair):
    (victim := pair.volumes["wal"] / "file").write_text("kept")
    (pair.db / "link").symlink_to(victim.parent)
    leave = wire.Leave(wire.Metadata(0o40755, os.getuid(), os.getgid(), 0, 0, 0, {}))
    sent = [wire.Enter(b"."), wire.Enter(b"link"), wire.Remove(b"file"), leave, leave]
    target = Peer(scripted(Round("db"), *sent, wire.Confirm(), CommitRounds()), "target")
    point_jobs.receive(history.source, target, {"db": ("00", "01")})
    history.source.commit_staged()
    with pytest.raises(SwarmdError, match="the rewind has failed"):
        point_jobs.apply(history.source, pair.volumes)
    assert victim.read_text() == "kept"
