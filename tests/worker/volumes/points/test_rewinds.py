"""Restore points and rewinds between nodes with real volumes and helpers; the test plays the leader."""

import asyncio
from contextlib import asynccontextmanager, closing
from dataclasses import replace
from pathlib import Path

import pytest

from common.errors import UnavailableError
from common.model.pair import PairTerms, SwarmMoment
from common.model.rewind import PointTerms, RewindOrder
from tests.support import clone_copies
from tests.support.volume_nodes import eventually, volume_nodes
from tests.worker.volumes import test_clones
from tests.worker.volumes.standbys.test_pairs import Tasks
from tests.worker.volumes.standbys.test_standbys import NAMES, swarm
from worker.volumes import local
from worker.volumes.peers.messages import Request, SourceStatus, receive, send
from worker.volumes.points import store
from worker.volumes.standby_directory import StandbyDirectory
from worker.volumes.standbys import restore_points, rewind_source
from worker.volumes.standbys.helper.trees import open_indexes

PAIR = PairTerms(id="p", interval_seconds=0)
TERMS = PointTerms(keep_seconds=3600, pinned=("p2", "p3"))
ORDER = RewindOrder(id="r", point_id="p1", present_id="p2")
COMMITTED = replace(ORDER, is_committed=True)


class Time(Tasks):
    at = 1000.0

    def swarm_moment(self):
        return SwarmMoment(at=self.at)


@pytest.fixture(autouse=True)
def _short_waits(monkeypatch):
    monkeypatch.setattr(restore_points, "CHECK_SECONDS", 0.05)
    monkeypatch.setattr(rewind_source, "IDLE_SECONDS_MAX", 0.2)


@asynccontextmanager
async def with_points(directory):
    """The point p1 has "one", and p2 has "two"."""
    async with swarm(directory, has_standby=False) as leader:
        leader.time = Time(leader.a, leader.b)
        await leader.run_sync(pair=PAIR, point_terms=TERMS)
        leader.write("two")
        await leader.run_sync()
        assert points(leader) == ["p1", "p2"]
        yield leader


def points(leader):
    return [point.id for point in leader.b.standby("s1").points]


def steps(leader):
    return sorted(path.parent.name for path in leader.directory.points.glob("steps/*/*"))


def data(leader):
    return {leader.a.read(name) for name in NAMES} | leader.copied()


async def errors(leader, order):
    leader.assign(sync_id="", rewind=order)
    return {(await leader.ended(order.step_id, node)).error for node in (leader.b, leader.a)} - {""}


async def test_a_rewind_locks_the_volumes_keeps_the_indexes_and_can_be_undone(tmp_path):
    async with with_points(tmp_path) as leader, asyncio.TaskGroup() as group:
        file = Path(leader.a.volumes.path("db"), "file")
        assert not await errors(leader, ORDER)
        changed_ns = file.stat().st_ctime_ns
        start = group.create_task(leader.a.run_container("c", "db", is_task=True))
        start.add_done_callback(lambda _: seen.append(file.read_text()))
        seen = [*data(leader)]
        assert not await errors(leader, COMMITTED)
        await start
        assert not leader.a.standby("s1").is_damaged
        assert (seen, data(leader)) == (["two", "one"], {"one"})
        assert file.stat().st_ctime_ns > changed_ns, "backups rely on it"
        with open_indexes(leader.a.volumes.standbys.indexes("s1", is_source=True), NAMES) as found:
            assert found["db"].digest == leader.directory.generation().digests["db"]
        await leader.a.volumes.end("c")
        assert not (await leader.run_sync(rewind=None)).error
        undo = RewindOrder(id="u", point_id="p2", present_id="p3")
        assert not await errors(leader, undo)
        assert not await errors(leader, replace(undo, is_committed=True))
        assert data(leader) == {"two"}


async def test_each_step_is_reported_again_after_restarts_and_applied_once(tmp_path, monkeypatch):
    monkeypatch.setattr(local, "REWIND_SECONDS_MAX", 0.01)
    async with with_points(tmp_path) as leader:
        for order in (ORDER, ORDER, COMMITTED):
            assert not await errors(leader, order)
            await leader.a.restart()
            await leader.b.restart()
            if not order.is_committed:
                with pytest.raises(UnavailableError, match="is being rewound"):
                    await leader.a.run_container("c", "db", is_task=False)
        await leader.a.run_container("c", "db", is_task=True)
        leader.write("later")
        assert not await errors(leader, COMMITTED)
        assert (data(leader), points(leader)) == ({"later", "one"}, ["p1", "p2"])


async def test_a_volume_that_differs_after_the_replay_is_reported(tmp_path):
    async with with_points(tmp_path) as leader:
        assert not await errors(leader, ORDER)
        Path(leader.a.volumes.path("db"), "from-the-host").touch()
        for _ in range(2):
            assert not await errors(leader, COMMITTED)
            assert leader.a.standby("s1").is_damaged
            await leader.a.restart()


async def test_a_withdrawn_order_changes_nothing(tmp_path):
    async with with_points(tmp_path) as leader:
        assert not await errors(leader, ORDER)
        assert not (await leader.run_sync(rewind=None)).error
        await leader.a.run_container("c", "db", is_task=True)
        assert (data(leader), steps(leader)) == ({"two"}, ["db", "wal"])
        assert not any((leader.a.volumes.root / ".rewinds").iterdir())


async def test_a_begun_replay_is_finished_without_its_standby(tmp_path):
    async with with_points(tmp_path) as leader:
        assert not await errors(leader, ORDER)
        StandbyDirectory(leader.a.volumes.standbys.rewind_path("s1.r")).commit_staged()
        await leader.a.restart()
        leader.a.assign()
        await leader.a.run_container("c", "db", is_task=True)
        assert leader.a.read("db") == "one"


@pytest.mark.parametrize(("order", "expected"), [(ORDER, "two"), (COMMITTED, "one")])
async def test_an_activation_applies_only_a_committed_rewind(tmp_path, order, expected):
    async with with_points(tmp_path) as leader:
        assert not await errors(leader, ORDER)
        await leader.a.stop()
        leader.standby = replace(leader.standby, rewind=order, pair=None)
        assert not (await leader.activate()).error
        assert leader.b.read("db") == expected


async def test_the_source_refuses_unless_it_is_ordered_idle_and_unchanged(tmp_path, monkeypatch):
    async with with_points(tmp_path) as leader:
        await leader.a.run_container("c", "db", is_task=False)
        assert "volume db is in use" in min(await errors(leader, ORDER))
        await leader.a.volumes.end("c")
        leader.a.write("wal", "new")
        assert "volume wal has changed" in min(await errors(leader, replace(ORDER, id="r2")))
        monkeypatch.setattr("worker.volumes.standbys.source.ASSIGNMENT_SECONDS_MAX", 0.01)
        for node, key, error in (
            (leader.b, "r3", "has not ordered"),
            (leader.b, "r2", "other volumes"),
            (leader.c, "r2", "no active move or standby"),
        ):
            with closing(await node.direct("a", "a")) as stream:
                await send(stream, Request(move_id="s1", sync_id=key, rewinds={"x": ("", "")}))
                assert error in (await receive(stream, SourceStatus)).error


async def test_a_joined_volume_stays_as_it_is_and_one_that_leaves_loses_its_steps(tmp_path):
    async with with_points(tmp_path) as leader:
        created = (await leader.a.volumes.create("new")).created_at
        leader.a.write("new", "kept")
        volumes = {"db": leader.standby.volumes["db"], "new": created}
        report = await leader.run_sync(volumes=volumes, joining=("new",))
        assert [point.lacks for point in report.points] == [("new",), ("new",), ()]
        assert steps(leader) == ["db"]
        for order in (ORDER, COMMITTED):
            assert not await errors(leader, replace(order, present_id="p3"))
        assert [*map(leader.a.read, ("db", "wal", "new"))] == ["one", "two", "kept"]


async def test_points_are_merged_and_expire_without_a_sync_and_go_with_their_terms(tmp_path):
    async with with_points(tmp_path) as leader:
        for text in ("three", "four", "five"):
            leader.write(text)
            await leader.run_sync()
        leader.time.at += 60
        await eventually(lambda: (points(leader)[2:], len(steps(leader))) == (["p3", "p5"], 6))
        leader.time.at += 3600
        await eventually(lambda: (points(leader), steps(leader)) == (["p5"], []))
        leader.assign(point_terms=None)
        await eventually(lambda: not points(leader) and not leader.directory.points.exists())


async def test_points_give_way_when_an_application_fills_the_disk(tmp_path, monkeypatch):
    async with with_points(tmp_path) as leader:
        monkeypatch.setattr(restore_points, "excess_bytes", lambda _: 1)
        await eventually(lambda: (points(leader), steps(leader)) == (["p2"], []))
        for text in ("three", "four", "five"):
            leader.write(text)
            await leader.run_sync()
            await eventually(lambda: not steps(leader))
        assert points(leader) == [], "a point that the next sync drops is not worth a report"
        leader.time.at += 60
        await eventually(lambda: points(leader) == ["p5"])


async def test_a_damaged_standby_has_no_points_and_its_repair_starts_a_new_chain(tmp_path):
    async with with_points(tmp_path) as leader:
        (leader.directory.tree("db") / "file").write_text("damaged")
        assert not (await leader.run_sync()).points
        leader.write("new")
        leader.time.at += 60
        await leader.run_sync()
        assert (points(leader), steps(leader)) == (["p4"], [])


async def test_a_missed_write_drops_the_points_before_its_repair(tmp_path):
    async with with_points(tmp_path) as leader:
        await leader.a.sync.standbys.tracker.turn_off("a write was missed")
        await leader.run_sync()
        assert (points(leader), steps(leader)) == (["p3"], [])


async def test_a_clone_gets_the_data_of_a_point(tmp_path):
    async with volume_nodes(tmp_path) as (a, b, _):
        standby, assigned = await test_clones.with_standby(a, b)
        expected = test_clones.trees(a, clone_copies.NAMES)
        a.write("shop_a", "second")
        standby = replace(standby, pair=PAIR, point_terms=TERMS)
        await test_clones.sync(a, b, standby, "p2")
        source = replace(assigned[0].source.local, point_id=b.standby("s").points[0].id)
        assigned = [replace(item, source=replace(item.source, local=source)) for item in assigned]
        assert await clone_copies.clone(b, assigned, replace(standby, sync_id="p2")) == set()
        assert test_clones.trees(b, test_clones.COPIES) == expected


async def test_points_that_free_next_to_nothing_stay_on_a_tight_disk(tmp_path, monkeypatch):
    async with with_points(tmp_path) as leader:
        monkeypatch.setattr(store, "lacking_bytes", lambda _: 1 << 30)
        leader.write("three")
        await leader.run_sync()
        assert points(leader)[:2] == ["p1", "p2"]
