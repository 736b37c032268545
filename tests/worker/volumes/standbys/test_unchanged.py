"""Syncs of a pair at rest."""

import os
import time
from dataclasses import replace

import pytest

from common.encoding.codec import encode
from common.model.pair import SwarmMoment
from tests.support.volume_nodes import eventually
from tests.worker.volumes.standbys.test_pairs import TERMS, Tasks, copied, report
from tests.worker.volumes.standbys.test_standbys import swarm
from worker.volumes.change_times import boot_time_ns, next_tick
from worker.volumes.standby_directory import Generation, StandbyDirectory
from worker.volumes.standbys import unchanged
from worker.volumes.standbys.unchanged import VALID_SECONDS, Baseline, Fingerprint, fingerprint
from worker.volumes.tracking.comparison import PAIR_SLICES_MAX, SLICE_SECONDS


@pytest.fixture
def file(tmp_path, monkeypatch):
    monkeypatch.setattr(unchanged, "MARGIN_NS", 0)
    (tmp_path / "below").mkdir()
    (tmp_path / "loop").symlink_to(tmp_path)
    (path := tmp_path / "below" / "file").write_text("one")
    os.utime(path, (1, 1))
    next_tick()
    return path


CHANGES = {
    "a write that restores the times": lambda file: (
        file.write_text("two"),
        os.utime(file, (1, 1)),
    ),
    "a rename": lambda file: file.rename(file.with_name("other")),
    "a rename in the root": lambda file: file.parent.rename(file.parent.with_name("other")),
    "a removal": lambda file: file.unlink(),
    "the mode of the root": lambda file: file.parents[1].chmod(0o711),
}


@pytest.mark.parametrize("change", CHANGES)
def test_a_change_alters_the_digest_and_a_read_does_not(tmp_path, file, change):
    accessed_ns, before = file.parent.stat().st_atime_ns, unchanged.digest_of([tmp_path])
    file.read_text()
    assert (unchanged.digest_of([tmp_path]), file.parent.stat().st_atime_ns) == (
        before,
        accessed_ns,
    )
    CHANGES[change](file)
    assert unchanged.digest_of([tmp_path]) not in (before, None)


@pytest.mark.parametrize(
    ("age", "is_proof"), [(3, True), (1, False), (-1500, False), (-9000, True)]
)
def test_a_change_time_that_can_recur_proves_nothing(tmp_path, monkeypatch, age, is_proof):
    monkeypatch.setattr(time, "time_ns", lambda: tmp_path.stat().st_ctime_ns + age * 10**9)
    assert bool(unchanged.digest_of([tmp_path])) == is_proof


@pytest.mark.parametrize("limit", ["WALK_NS_MAX", "PATHS_BYTES_MAX"])
async def test_a_tree_beyond_a_limit_has_no_fingerprint(tmp_path, file, monkeypatch, limit):
    monkeypatch.setattr(unchanged, limit, 0)
    assert await fingerprint([tmp_path], (), 0) is None


def test_what_ends_a_baseline():
    before = Fingerprint(b"a", (), 0, boot_time_ns())
    baseline = Baseline("s", before)
    assert baseline.matches("s", before._replace(taken_at=VALID_SECONDS - 1))
    assert not baseline.matches("other", before)
    assert not Baseline().matches("", None)
    for fields in {"digest": b"b"}, {"context": ("task",)}, {"taken_at": VALID_SECONDS}:
        assert not baseline.matches("s", before._replace(**fields))
    set_back = before._replace(booted_ns=before.booted_ns + 5 * 10**9)
    assert not Baseline("s", set_back).matches("s", before)
    assert VALID_SECONDS < PAIR_SLICES_MAX * SLICE_SECONDS


def test_a_note_counts_only_intact_and_for_its_generation(tmp_path):
    directory, moment = StandbyDirectory(tmp_path), SwarmMoment(at=7, last_gap_at=3)
    first = Generation(sync_id="a", started_at=1, trees={})
    directory.record.write_bytes(encode(first))
    directory.note_unchanged(first, 5, moment)
    assert directory.generation() == replace(first, started_at=5, unchanged_at=moment)
    directory.record.write_bytes(encode(second := replace(first, sync_id="b")))
    assert directory.generation() == second
    directory.note_unchanged(second, 5, moment)
    directory.unchanged.write_bytes(b"x" + directory.unchanged.read_bytes()[1:])
    assert directory.generation() == second


async def at_rest(leader):
    """Returns the id of the last full sync, once a later time is on the disk."""
    await eventually(lambda: leader.directory.generation().unchanged_at)
    return leader.directory.generation().sync_id


async def test_at_rest_the_time_advances_without_a_full_sync_and_outlasts_a_restart(tmp_path):
    async with swarm(tmp_path, rate=20) as leader:
        Tasks(leader.a, leader.b)
        leader.assign(sync_id="", pair=replace(TERMS, interval_seconds=20))
        last_id, source = await at_rest(leader), leader.a.sync.standbys.sources.by_id["s1"]
        noted = leader.directory.generation().unchanged_at.at
        await eventually(lambda: report(leader).sync.began.at > noted)
        assert leader.directory.generation().sync_id == last_id
        for disk in source.tracking.tracker._disks.values():
            cursor = disk.log.cursor
            await eventually(
                lambda disk=disk, cursor=cursor: disk.readers[source.tracking] > cursor
            )
        await leader.a.stop()
        await leader.b.restart()
        await eventually(lambda: report(leader).sync)
        assert report(leader).sync.began.at >= noted


@pytest.mark.parametrize("fault", ["close", "pause_reading"])
async def test_a_lost_idle_stream_fails_no_sync(tmp_path, monkeypatch, caplog, fault):
    monkeypatch.setattr("worker.volumes.standbys.target.REUSE_SECONDS_MAX", 0.2)
    async with swarm(tmp_path, rate=20) as leader:
        Tasks(leader.a, leader.b)
        leader.assign(sync_id="", pair=replace(TERMS, interval_seconds=20))
        source = leader.a.sync.standbys.sources.by_id["s1"]
        await eventually(lambda: source._idle)
        lost = source._idle
        getattr(lost._stream, fault)()
        await eventually(lambda: source._idle not in (None, lost) and lost._stream.has_ended)
        assert "standby s1 failed" not in caplog.text
        leader.a.assign()
        await eventually(lambda: source._idle._stream.has_ended)


async def test_a_wish_a_stop_a_write_and_damage_each_end_the_rest(tmp_path):
    async with swarm(tmp_path, rate=20) as leader:
        tasks = Tasks(leader.a, leader.b)
        leader.assign(sync_id="", pair=replace(TERMS, interval_seconds=20))
        last_id, source = await at_rest(leader), leader.a.sync.standbys.sources.by_id["s1"]
        source.pair.wish_for_sync()
        await eventually(lambda: not source.pair.wish)
        assert await at_rest(leader) != last_id
        tasks.has_stopped = True
        await eventually(lambda: report(leader).sync.ended_tasks)
        await at_rest(leader)
        leader.write("two")
        written_at = tasks.swarm_moment().at
        await eventually(lambda: report(leader).sync.began.at > written_at)
        assert await copied(leader) == {"two"}
        await at_rest(leader)
        (leader.directory.tree("db") / "file").write_text("bad")
        await eventually(lambda: leader.b.standby("s1").is_damaged)
