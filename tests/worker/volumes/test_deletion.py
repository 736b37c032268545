"""What a node confirms, and what it keeps when nothing is confirmed."""

import errno
import os
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from common.encoding.codec import encode
from common.model.read_check import ReadResult
from common.model.stack import STACK_LABEL
from common.model.volume import SET_ASIDE_LABEL, MovePhase
from common.protocol.volume_messages import (
    AssignedReadCheck,
    AssignedStandby,
    Leftovers,
    MoveReports,
    VolumeAssignments,
)
from tests.support.volume_nodes import eventually, volume_nodes
from tests.worker.volumes.test_moves import MOVE
from worker.volumes import read_check
from worker.volumes.change_times import next_tick
from worker.volumes.disk import SyncedTree
from worker.volumes.standby_directory import Generation, TreeRecord
from worker.volumes.volume import Volume

LABELS = {STACK_LABEL: "shop"}


def reports(node):
    return next((one for one in node.sent[::-1] if isinstance(one, MoveReports)), MoveReports())


def contents(node):
    """By the name without its time."""
    return {one.name.rsplit("-", 2)[0]: node.read(one.name) for one in node.volumes.all()}


def fail(*_):
    raise OSError(errno.EIO, os.strerror(errno.EIO))


def empty(data):
    (data / "file").unlink()
    (data / "directory").mkdir()


def link_elsewhere(data):
    data.symlink_to(data.rename(data.with_name("elsewhere")))


FAULTS = {
    "none": (lambda data, _: os.mkfifo(data / "fifo"), ReadResult()),
    "a file fails": (
        lambda _, patch: patch.setattr(os, "pread", fail),
        ReadResult(error="volume db: Input/output error"),
    ),
    "only the page cache answers": (
        lambda _, patch: patch.setattr(os, "readv", fail),
        ReadResult(error="volume db: Input/output error"),
    ),
    "it is gone": (lambda data, _: shutil.rmtree(data), ReadResult(error="volume db is missing")),
    "another directory has its name": (
        lambda data, _: data.with_name("record").unlink(),
        ReadResult(error="volume db was replaced"),
    ),
    "it has become a link": (
        lambda data, _: link_elsewhere(data),
        ReadResult(error="volume db: Not a directory"),
    ),
    "it has lost its files": (lambda data, _: empty(data), ReadResult(empty=("db",))),
}


@pytest.mark.parametrize(("fault", "expected"), FAULTS.values(), ids=FAULTS)
async def test_a_read_check_reads_the_disk(tmp_path, monkeypatch, fault, expected):
    async with volume_nodes(tmp_path) as (a, *_):
        volume = await a.volumes.create("db")
        a.write("db", "rows")
        fault(Path(a.volumes.path("db")), monkeypatch)
        check = AssignedReadCheck(id="c", volumes={"db": volume.created_at})
        a.sync.handle(VolumeAssignments(read_checks=(check,)))
        await eventually(lambda: reports(a).read_checks)
        assert reports(a).read_checks == {"c": expected}
        a.assign()
        await eventually(lambda: not reports(a).read_checks)


CHANGES = {
    "none": lambda data: (data / "file").read_text(),
    "a write": lambda data: (data / "deep/log").write_text("more"),
    "an old date": lambda data: os.utime(data / "deep/log", (1, 1)),
    "a removal": lambda data: (data / "file").unlink(),
}


@pytest.mark.parametrize("change", CHANGES)
async def test_a_read_check_of_an_old_copy_finds_later_changes(tmp_path, change):
    async with volume_nodes(tmp_path) as (a, *_):
        volume = await a.volumes.create("db")
        a.write("db", "rows")
        data = Path(a.volumes.path("db"))
        (data / "deep").mkdir()
        (data / "deep/log").touch()
        since = next_tick() / 1e9
        next_tick()
        CHANGES[change](data)
        check = AssignedReadCheck(
            id="c", volumes={"db": volume.created_at}, unchanged_since={"db": since}
        )
        a.sync.handle(VolumeAssignments(read_checks=(check,)))
        await eventually(lambda: reports(a).read_checks)
        error = "" if change == "none" else "volume db: it has changed since its last sync"
        assert reports(a).read_checks == {"c": ReadResult(error=error)}


def test_a_read_check_is_bounded_and_follows_no_link(tmp_path, monkeypatch):
    reads = []
    monkeypatch.setattr(os, "pread", lambda _, size, offset: reads.append(size))
    (tmp_path / "host").write_text("secret")
    (data := tmp_path / "data").mkdir()
    (data / "link").symlink_to(tmp_path / "host")
    assert (read_check.has_files(data), reads) == (True, [])
    for number in range(2 * read_check.ENTRIES_MAX):
        (data / str(number)).touch()
    assert read_check.has_files(data)
    assert 0 < len(reads) <= read_check.ENTRIES_MAX


async def install(node, text, **fields):
    async with node.volumes.staging.directory("new") as staged:
        Path(staged, "file").write_text(text)
        volume = Volume(name="db", created_at=1.0, labels=LABELS, **fields)
        await node.volumes.staging.install(staged, volume)


@pytest.mark.parametrize("leftovers", [Leftovers.DELETE, Leftovers.KEEP])
async def test_the_leftovers_of_a_failed_move_wait_for_the_managers(tmp_path, leftovers):
    async with volume_nodes(tmp_path) as (_, b, _):
        await install(b, "all writes", move_id=MOVE.id)
        failed = replace(MOVE, phase=MovePhase.FAILED, leftovers=Leftovers.WAIT)
        b.assign(failed)
        await eventually(lambda: reports(b).leftovers == (MOVE.id,))
        b.assign(replace(failed, leftovers=leftovers))
        await eventually(lambda: not reports(b).leftovers)
        await b.volumes.membership.save()
        await b.restart()
        await b.volumes.prune(lambda _: True)
        assert contents(b) == ({"db-leftover": "all writes"} if leftovers is Leftovers.KEEP else {})
        assert all(one.labels[STACK_LABEL] == "shop" for one in b.volumes.all())


@pytest.mark.parametrize("fault", ["", "empty", "unreadable"])
async def test_an_activation_deletes_a_stale_copy_only_for_data_that_it_can_read(
    tmp_path, monkeypatch, fault
):
    async with volume_nodes(tmp_path) as (a, *_):
        await install(a, "old")
        (tree := tmp_path / "tree/_data").mkdir(parents=True)
        if fault != "empty":
            (tree / "file").write_text("new")
        if fault == "unreadable":
            monkeypatch.setattr(os, "pread", fail)
        staged = SyncedTree(path=tree, trash=tmp_path / "trash")
        await a.volumes.staging.install(staged, Volume(name="db", created_at=2.0), replaces=True)
        kept = [a.read(one.name) for one in a.volumes.all() if "-replaced-" in one.name]
        assert (a.volumes.get("db").created_at, kept) == (2.0, ["old"] if fault else [])


def write_standby(node):
    """Of the volumes "db" and "unused", which is empty."""
    directory = node.volumes.standbys.directory("s1")
    trees = dict.fromkeys(("db", "unused"), TreeRecord(labels=LABELS))
    for name in trees:
        directory.tree(name).mkdir(parents=True)
    (directory.tree("db") / "file").write_text("rows")
    generation = Generation(sync_id="p1", started_at=1.7e9, trees=trees)
    directory.remember(generation)
    directory.record.write_bytes(encode(generation))
    return directory


STANDBY = AssignedStandby(id="s1", volumes={"db": 1, "unused": 1}, source_id="a", target_id="b")
DAMAGE = {
    "a truncated record": (lambda one: one.record.write_bytes(b""), "shop"),
    "a checksum mismatch": (lambda one: one.invalidate(), "shop"),
    "no record at all": (
        lambda one: [each.write_bytes(b"") for each in (one.record, one.draft)],
        "",
    ),
}


@pytest.mark.parametrize(("damage", "stack"), DAMAGE.values(), ids=DAMAGE)
async def test_a_damaged_standby_is_reported_and_kept(tmp_path, caplog, damage, stack):
    async with volume_nodes(tmp_path) as (_, b, _):
        damage(write_standby(b))
        b.assign(STANDBY)
        await eventually(lambda: b.standby("s1"))
        assert (b.standby("s1").is_damaged, b.standby("s1").has_data) == (True, False)
        assert "the standby of db, unused is damaged" in caplog.text
        b.assign()
        await eventually(lambda: b.inventory() and not b.volumes.standbys.ids())
        assert contents(b) == {"db-damaged-standby": "rows"}
        (volume,) = b.volumes.all()
        assert volume.labels == {STACK_LABEL: stack, SET_ASIDE_LABEL: "true"}
        assert b.inventory()[volume.name].is_damaged


@pytest.mark.parametrize(("name", "kept"), [("unused", 0), ("db", 2)])
async def test_a_standby_is_kept_if_it_has_files_that_the_current_copy_lacks(tmp_path, name, kept):
    async with volume_nodes(tmp_path) as (_, b, _):
        write_standby(b)
        b.assign(replace(STANDBY, volumes={}, source_id="", empty_volumes=(name,)))
        await eventually(lambda: b.standby("s1"))
        assert (len(b.volumes.all()), b.volumes.standbys.ids()) == (kept, set())
