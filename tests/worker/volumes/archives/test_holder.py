"""Archives between nodes with real volumes and helpers; the test plays the leader."""

import asyncio
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from common.model.volume import MovePhase, TransferStage
from common.protocol.volume_messages import AssignedArchive
from tests.support.volume_nodes import eventually
from tests.worker.volumes.points.test_rewinds import (
    COMMITTED,
    ORDER,
    PAIR,
    Time,
    errors,
    with_points,
)
from tests.worker.volumes.standbys.test_standbys import NAMES, move, reaches
from worker.volumes.archives import holder
from worker.volumes.peers.messages import Request, SourceStatus, receive, send
from worker.volumes.points.store import PointStore
from worker.volumes.standbys import target

ARCHIVE = AssignedArchive(standby_id="s1", source_id="b", source_address="b")
COPIED = replace(ARCHIVE, needs_copy=True)
ENDED = replace(ARCHIVE, ended_at=1001.0)
OFFERED = replace(ENDED, successor_id="s2", target_id="c")


@pytest.fixture(autouse=True)
def _short_waits(monkeypatch):
    monkeypatch.setattr(holder, "CHECK_SECONDS", 0.05)


def on_disk(leader):
    return leader.b.volumes.standbys.ids()


async def delete_standby(leader):
    leader.b.assign(replace(leader.standby, volumes={}, source_id=""), ENDED)
    await leader.ended("s1")


async def outcome(node):
    await eventually(lambda: node.standby(ARCHIVE.id))
    return node.standby(ARCHIVE.id).error


async def test_only_the_successor_gets_the_points_and_no_volume_is_left(tmp_path):
    async with with_points(tmp_path) as leader:
        a, b, c = leader.a, leader.b, leader.c
        await delete_standby(leader)
        await b.restart()
        leader.write("three")
        Time(c)
        second = replace(leader.standby, id="s2", target_id="c", sync_id="p3")
        for node in (a, c):
            node.assign(second)
        await eventually(lambda: c.standby("s2") and c.standby("s2").points)
        b.assign(OFFERED)
        with closing(await a.direct("b", "b")) as stream:
            await send(stream, Request(move_id=ARCHIVE.id, sync_id="s2"))
            assert (await receive(stream, SourceStatus)).error
        c.assign(second, OFFERED)
        assert await outcome(c) == ""
        assert [point.id for point in c.standby("s2").points] == ["p1", "p2", "p3"]
        b.assign()
        await eventually(lambda: not on_disk(leader))
        assert not b.volumes.all()


async def test_a_move_waits_for_the_copy_and_deletes_it_if_it_fails(tmp_path):
    async with with_points(tmp_path) as leader:
        leader.assign(move(MovePhase.COPYING), COPIED, sync_id="")
        await reaches(leader.b, TransferStage.COPIED)
        leader.write("final")
        leader.assign(move(MovePhase.SYNCING), COPIED)
        await reaches(leader.b, TransferStage.INSTALLED)
        await eventually(lambda: ARCHIVE.id in on_disk(leader))
        files = leader.directory.path.with_name(ARCHIVE.id).glob("base/*/_data/file")
        assert [file.read_text() for file in files] == ["two", "two"]
        leader.assign(move(MovePhase.FAILED), ARCHIVE)
        await eventually(lambda: on_disk(leader) == {"s1"})


async def test_a_slow_copy_does_not_delay_an_activation(tmp_path, monkeypatch):
    monkeypatch.setattr(holder, "_run_step", lambda *_, **__: asyncio.Event().wait())
    monkeypatch.setattr(target, "ARCHIVE_SECONDS_MAX", 0.1)
    async with with_points(tmp_path) as leader:
        leader.assign(COPIED, pair=None)
        assert not (await leader.activate(replace(ENDED, needs_copy=True))).error
        assert "before their copy was complete" in await outcome(leader.b)
        assert [leader.b.read(name) for name in NAMES] == ["two", "two"]
        assert not any(leader.b.volumes.root.glob(".draft-*"))


async def test_an_archive_gives_way_to_a_full_disk(tmp_path, monkeypatch):
    async with with_points(tmp_path) as leader:
        await delete_standby(leader)
        assert on_disk(leader) == {ARCHIVE.id}
        monkeypatch.setattr(holder, "lacking_bytes", lambda _: 1)
        assert (await outcome(leader.b), on_disk(leader)) == ("their disk space was needed", set())


async def test_an_activation_during_a_rewind_waits_to_keep_the_present(tmp_path, monkeypatch):
    monkeypatch.setattr(target, "ARCHIVE_SECONDS_MAX", 0.0)
    async with with_points(tmp_path) as leader:
        assert not await errors(leader, ORDER)
        leader.standby = replace(leader.standby, pair=None, rewind=COMMITTED)
        assert not (await leader.activate(replace(ENDED, needs_copy=True))).error
        await eventually(lambda: ARCHIVE.id in on_disk(leader))
        store = PointStore(leader.b.volumes.standbys.directory(ARCHIVE.id))
        kept = [point.id for point in store.restorable(store.load()).points(NAMES)]
        assert (kept, leader.b.read("db")) == (["p1", "p2"], "one")


@pytest.mark.parametrize("change", ["rename", "delete", "overwrite"])
async def test_large_files_are_copied_after_a_failover(tmp_path, monkeypatch, change):
    outlined, activated, run_step = asyncio.Event(), asyncio.Event(), holder._run_step

    async def slowly(helper, step):
        if step == "fill":
            outlined.set()
            await activated.wait()
        return await run_step(helper, step)

    monkeypatch.setattr(holder, "_run_step", slowly)
    monkeypatch.setattr(target, "ARCHIVE_SECONDS_MAX", 0.0)
    async with with_points(tmp_path) as leader:
        b, c = leader.b, leader.c
        with (video := Path(leader.a.volumes.path("db"), "video")).open("wb") as file:
            file.seek(3_000_000)
            file.write(b"frame" * 1_000_000)
        video.chmod(0o4751)
        video.with_name("link").hardlink_to(video)
        await leader.run_sync()
        leader.assign(COPIED, pair=None)
        await outlined.wait()
        assert not (await leader.activate(replace(ENDED, needs_copy=True))).error
        b.write("db", "after")
        video = Path(b.volumes.path("db"), "video")
        {
            "rename": lambda: video.rename(video.with_name("moved")),
            "delete": lambda: (video.unlink(), video.with_name("link").unlink()),
            "overwrite": lambda: video.write_bytes(bytes(8_000_000)),
        }[change]()
        activated.set()
        if change == "overwrite":
            assert "a large file was overwritten" in await outcome(b)
            return
        # The successor verifies the archive against the digest of its last point.
        leader.write("three")
        Time(c)
        second = replace(leader.standby, id="s2", target_id="c", sync_id="p4")
        second = replace(second, pair=PAIR, activation=None)
        for node in (leader.a, c):
            node.assign(second)
        await eventually(lambda: c.standby("s2") and c.standby("s2").points)
        b.assign(OFFERED)
        c.assign(second, OFFERED)
        assert await outcome(c) == ""
        assert [point.id for point in c.standby("s2").points] == ["p1", "p2", "p3", "p4"]
