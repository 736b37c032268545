"""Standbys between nodes with real volumes and helpers; the test plays the leader."""

import os
import re
import shutil
from contextlib import asynccontextmanager, closing
from dataclasses import replace
from itertools import count
from pathlib import Path

import pytest

from common.errors import ConflictError, NotFoundError
from common.model.standby import StandbyProgress
from common.model.volume import SET_ASIDE_LABEL, MovePhase, TransferStage
from common.protocol.byte_stream import ByteStream
from common.protocol.volume_messages import (
    AssignedActivation,
    AssignedStandby,
    AssignedVolume,
    MoveImage,
)
from common.system.clock import SystemClock
from tests.support.volume_nodes import FakeFreezer, eventually, volume_nodes
from tests.worker.volumes.test_moves import MOVE, reaches
from worker.agent.standby_sync import sweep_standbys
from worker.volumes.peers.messages import Request, SourceStatus, receive, send
from worker.volumes.standbys import slots
from worker.volumes.standbys.session import SourceSession

NAMES = ("db", "wal")
LARGE_BYTES = 1_000_000
LABELS = {"com.docker.stack.namespace": "shop", "tier": "1"}


class Leader:
    """Of the standby s1 from a to b."""

    def __init__(self, a, b, c):
        self.a, self.b, self.c, self._numbers = a, b, c, count(1)
        volumes = {name: a.volumes.get(name).created_at for name in NAMES}
        self.standby = AssignedStandby(
            id="s1", volumes=volumes, source_id="a", target_id="b", source_address="a"
        )
        self.directory = b.volumes.standbys.directory("s1")

    def assign(self, *others, **fields):
        self.standby = replace(self.standby, **fields)
        for node in (self.b, self.a, self.c):
            node.assign(self.standby, *(() if node is self.c else others))

    def write(self, text):
        for name in NAMES:
            self.a.write(name, text)

    def copied(self):
        return {(self.directory.tree(name) / "file").read_text() for name in NAMES}

    async def ended(self, work_id, node=None):
        node = node or self.b
        await eventually(lambda: node.standby("s1") and node.standby("s1").ended_id == work_id)
        return node.standby("s1")

    async def run_sync(self, *others, **fields):
        self.assign(*others, sync_id=f"p{next(self._numbers)}", **fields)
        return await self.ended(self.standby.sync_id)

    async def activate(self, *others, **keeps_as):
        activation = AssignedActivation(
            id=f"r{next(self._numbers)}", keeps_as=dict.fromkeys(NAMES, "") | keeps_as
        )
        self.assign(*others, sync_id="", activation=activation)
        return await self.ended(activation.id)

    async def move_until_installed(self):
        self.assign(move(MovePhase.COPYING), sync_id="")
        await reaches(self.b, TransferStage.COPIED)
        self.write("final")
        self.assign(move(MovePhase.SYNCING))
        await reaches(self.b, TransferStage.INSTALLED)


def move(phase):
    return replace(MOVE, volumes=NAMES, standby_id="s1", phase=phase)


@asynccontextmanager
async def swarm(directory, *, has_standby=True, rate=1):
    async with volume_nodes(directory, rate) as (a, b, c):
        for name in NAMES:
            await a.volumes.create(name, labels=LABELS)
            a.write(name, "one")
        Path(a.volumes.path("db"), "large").write_bytes(os.urandom(LARGE_BYTES))
        leader = Leader(a, b, c)
        if has_standby:
            assert (await leader.run_sync()).error == ""
        yield leader


@pytest.fixture(autouse=True)
def _nothing_settles(monkeypatch):
    """On a slow machine the files would otherwise become old enough for a sync without a freeze."""
    run = SourceSession.run

    async def never_exact(session, step):
        result = await run(session, step)
        return False if step == "copy" else result

    monkeypatch.setattr(SourceSession, "run", never_exact)


@pytest.fixture
def sent(monkeypatch):
    """The size of each write to a stream."""
    sizes, write = [], ByteStream.write
    monkeypatch.setattr(
        ByteStream, "write", lambda stream, data: sizes.append(len(data)) or write(stream, data)
    )
    return sizes


async def test_a_sync_copies_the_instant_of_the_freeze_and_an_activation_installs_it(tmp_path):
    async with swarm(tmp_path) as leader:
        a, b = leader.a, leader.b
        for name in NAMES:
            await b.volumes.create(name)
            b.write(name, "stale")
        a.freezer.before, a.freezer.after = (
            lambda: leader.write("two"),
            lambda: leader.write("late"),
        )

        copied = await leader.run_sync(source_address="")
        assert copied == StandbyProgress(ended_id="p2", has_data=True, size_bytes=LARGE_BYTES + 6)
        assert replace(await leader.ended("p2", a), tracking=None) == StandbyProgress(
            ended_id="p2", frozen_seconds=FakeFreezer.SECONDS
        )
        assert leader.directory.path.parent.stat().st_mode & 0o777 == 0o700

        assert await leader.activate(db="db-old") == replace(copied, ended_id="r3")
        assert [b.inventory()[name].restore_id for name in NAMES] == ["s1", "s1"]
        assert [b.read(name) for name in (*NAMES, "db-old")] == ["two", "two", "stale"]
        assert b.volumes.get("db").labels == LABELS

        b.write("wal", "in use")
        await b.restart()
        assert await leader.activate(db="db-old") == replace(copied, ended_id="r4")
        assert b.read("wal") == "in use"


async def test_neither_a_restart_nor_a_new_source_sends_everything_again(tmp_path, sent):
    async with swarm(tmp_path) as leader:
        sent.clear()
        await leader.a.restart()
        await leader.b.restart()
        assert leader.a.on_disk() == [*NAMES]
        leader.assign()
        assert (await leader.ended("p1")).has_data
        assert sent == []
        leader.write("two")
        assert (await leader.run_sync()).error == ""

        leader.write("three")
        for name in NAMES:
            shutil.copytree(tmp_path / "a/volumes" / name, tmp_path / "c/volumes" / name)
        assert (await leader.run_sync(source_id="c", source_address="c")).error == ""
        assert leader.copied() == {"three"}
        assert sum(sent) < LARGE_BYTES / 20


async def test_a_broken_freeze_commits_nothing_and_is_not_repeated(tmp_path):
    def interrupt():
        raise ConflictError("the freeze ended early")

    async with swarm(tmp_path) as leader:
        leader.write("two")
        leader.a.freezer.after = interrupt

        target, source = await leader.run_sync(), await leader.ended("p2", leader.a)

        assert (target.error, target.has_data) == (
            "on the source node: the freeze ended early",
            True,
        )
        assert (source.error, source.frozen_seconds) == (
            "the freeze ended early",
            FakeFreezer.SECONDS,
        )
        assert (leader.copied(), leader.a.freezer.count) == ({"one"}, 2)
        await eventually(lambda: not leader.directory.incoming.exists())


async def test_an_activation_cancels_the_sync_and_checks_all_volumes_first(tmp_path):
    async with swarm(tmp_path) as leader:
        a, b = leader.a, leader.b
        await b.run_container("standalone", "wal", is_task=False)
        leader.write("two")
        a.freezer.gate.clear()
        leader.assign(sync_id="slow")
        await eventually(lambda: a.freezer.count == 2)

        refused = await leader.activate()
        assert (refused.error, refused.has_data) == ("volume wal is in use - [standalone]", True)
        assert b.volumes.find("db") is None
        assert (await leader.ended("slow", a)).frozen_seconds == FakeFreezer.SECONDS

        await b.volumes.end("standalone")
        assert (await leader.activate()).error == ""
        assert list(map(b.read, NAMES)) == ["one", "one"]


async def test_the_source_refuses_other_data(tmp_path):
    async with swarm(tmp_path, has_standby=False) as leader:
        stale = AssignedVolume(name="db", stale="it was moved")
        assert "is stale" in (await leader.run_sync(stale)).error
        await leader.a.volumes.remove("db")
        assert "does not exist" in (await leader.run_sync()).error
        await leader.a.volumes.create("db")
        assert "was replaced" in (await leader.run_sync()).error
        await leader.a.stop()
        assert "not reachable" in (await leader.run_sync()).error
        assert "no complete copy" in (await leader.activate()).error


async def test_only_the_target_gets_a_sync_and_only_the_requested_one(tmp_path):
    async def ask(node, **fields):
        with closing(await node.direct("a", "a")) as stream:
            await send(stream, Request(move_id="s1", **fields))
            return (await receive(stream, SourceStatus)).error

    async with swarm(tmp_path, rate=50) as leader:
        assert await ask(leader.b, sync_id="p1")
        leader.a.assign(replace(leader.standby, sync_id="p2"))
        assert "no active move" in await ask(leader.c, sync_id="p2")
        assert "no active move" in await ask(leader.b, volume="db")
        assert "not requested" in await ask(leader.b, sync_id="p3")
        assert leader.a.freezer.count == 1


async def test_a_target_waits_for_a_busy_source(tmp_path, monkeypatch):
    monkeypatch.setattr(slots, "FIRST_SYNCS_MAX", 1)
    async with swarm(tmp_path, has_standby=False, rate=20) as leader:
        sending = leader.a.sync.standbys._sending
        with sending.taken(is_first=True):
            assert sending.has_room(is_first=False)
            leader.assign(sync_id="p1")
            await eventually(lambda: len(leader.b.streams) > 2)
        assert (await leader.ended("p1")).has_data


async def test_a_damaged_standby_is_reported_and_repaired(tmp_path, sent):
    async with swarm(tmp_path) as leader:
        sent.clear()
        (leader.directory.tree("db") / "file").write_text("bad")
        damaged = await leader.run_sync()
        assert ("is damaged" in damaged.error, damaged.has_data) == (True, False)
        repaired = await leader.run_sync()
        assert (damaged.is_damaged, repaired.is_damaged, repaired.has_data) == (True, False, True)
        assert leader.copied() == {"one"}
        assert sum(sent) < LARGE_BYTES / 20


@pytest.mark.parametrize("outcome", [MovePhase.DONE, MovePhase.FAILED])
async def test_a_move_sends_the_difference_and_returns_the_standby_if_it_fails(
    tmp_path, sent, outcome
):
    async with swarm(tmp_path) as leader:
        b = leader.b
        sent.clear()
        await leader.move_until_installed()
        assert sum(sent) < LARGE_BYTES / 20
        await leader.a.stop()
        await b.restart()
        leader.assign(move(MovePhase.SYNCING))
        assert (await leader.ended("")).has_data

        if outcome is MovePhase.FAILED:
            assert (await leader.activate(move(outcome))).error == ""
            assert all(
                one.has_data
                for report in b.sent
                for one in getattr(report, "standbys", {}).values()
            )
        else:
            leader.assign(move(outcome))
            await eventually(lambda: not b.standby("s1").has_data)
        b.assign(move(outcome))
        await eventually(lambda: not leader.directory.path.exists())
        assert list(map(b.read, NAMES)) == ["final", "final"]


async def test_volumes_join_and_leave_a_standby_without_another_copy(tmp_path, sent):
    async with swarm(tmp_path) as leader:
        a, b = leader.a, leader.b
        await a.volumes.create("cache")
        a.write("cache", "new")
        volumes = {name: a.volumes.get(name).created_at for name in ("cache", *NAMES)}
        sent.clear()
        a.freezer.before = lambda: shutil.rmtree(tmp_path / "none")
        failed = await leader.run_sync(volumes=volumes, joining=("cache",))
        assert (bool(failed.error), failed.has_data) == (True, True)

        a.freezer.before = lambda: None
        assert (await leader.run_sync()).error == ""
        del volumes["wal"]
        assert (await leader.run_sync(volumes=dict(volumes), joining=())).error == ""
        assert sum(sent) < LARGE_BYTES / 20
        [kept] = b.volumes.all()
        assert (kept.name.startswith("wal-standby-"), b.read(kept.name)) == (True, "one")

        activation = AssignedActivation(id="r", keeps_as=dict.fromkeys(volumes, ""))
        leader.assign(sync_id="", activation=activation)
        assert (await leader.ended("r")).error == ""
        assert (b.read("cache"), b.read("db")) == ("new", "one")


async def test_a_name_that_joins_again_before_the_next_sync_does_not_damage_the_standby(tmp_path):
    async with swarm(tmp_path) as leader:
        volumes = leader.standby.volumes
        leader.a.freezer.before = lambda: shutil.rmtree(tmp_path / "none")
        assert (await leader.run_sync(volumes={"db": volumes["db"]})).error
        failed = await leader.run_sync(volumes=volumes, joining=("wal",))
        assert (bool(failed.error), failed.has_data, failed.is_damaged) == (True, True, False)

        leader.a.freezer.before = lambda: leader.write("two")
        assert (await leader.run_sync()).error == ""
        [kept] = leader.b.volumes.all()
        assert (leader.copied(), leader.b.read(kept.name)) == ({"two"}, "one")


async def test_a_move_copies_in_full_if_the_standby_is_damaged(tmp_path):
    async with swarm(tmp_path) as leader:
        shutil.rmtree(leader.directory.tree("db"))
        await leader.move_until_installed()
        assert list(map(leader.b.read, NAMES)) == ["final", "final"]


async def test_only_a_manager_has_a_standby_deleted(tmp_path):
    async with swarm(tmp_path) as leader:
        a, b = leader.a, leader.b
        await b.restart()
        await b.volumes.prune(lambda _: True)
        assert leader.copied() == {"one"}
        a.assign()
        b.assign(replace(leader.standby, volumes={}, source_id=""))
        await leader.ended("s1")
        assert (b.volumes.standbys.ids(), b.volumes.all()) == (set(), [])
        await eventually(lambda: a.on_disk() == [*NAMES])


@pytest.mark.parametrize("leaves", [True, False], ids=["leave", "rollback"])
async def test_a_standby_that_no_manager_knows_is_kept_as_volumes(tmp_path, leaves):
    async with swarm(tmp_path) as leader:
        b = leader.b
        if leaves:
            await b.stop()
            await b.volumes.membership.leave(is_removed=True)
            assert await sweep_standbys(b.volumes, SystemClock())
        else:
            b.assign()
            await eventually(lambda: not b.volumes.standbys.ids())

        assert (await b.volumes.prune(lambda _: True)).names == ()
        for name, volume in zip(NAMES, b.volumes.all(), strict=True):
            assert re.fullmatch(rf"{name}-standby-\d{{8}}-\d{{6}}", volume.name)
            assert (b.read(volume.name), volume.labels) == (
                "one",
                LABELS | {SET_ASIDE_LABEL: "true"},
            )
            assert volume.restore_id == "s1"
        assert b.volumes.standbys.ids() == set()


async def test_the_target_retries_and_keeps_the_images(tmp_path):
    async with swarm(tmp_path, has_standby=False, rate=200) as leader:
        b = leader.b
        b.pull_errors["t1"] = NotFoundError("no such image")
        leader.assign(images=(MoveImage(task_id="t1", image="postgres"),))
        await eventually(lambda: b.standby("s1") == StandbyProgress(image_error="no such image"))
        b.pull_errors.clear()
        await eventually(lambda: b.standby("s1") == StandbyProgress())
        assert (b.pulled, b.sync.standbys.images()) == (["postgres"], {"postgres"})
        assert leader.a.sync.standbys.images() == set()
