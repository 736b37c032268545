"""What a node reports about change tracking, with real helpers."""

import errno
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from common.errors import ConflictError
from common.model.standby import ChangeTracking
from common.system.clock import SystemClock
from common.system.quarantine import Quarantine
from tests.support.volume_nodes import eventually
from tests.worker.volumes.standbys.test_standbys import swarm
from worker.kernel.fs.block_trace import BlockTrace, EventsLostError
from worker.volumes.standbys.session import SourceSession
from worker.volumes.tracking import comparison, tracker
from worker.volumes.tracking.comparison import Slices
from worker.volumes.tracking.reader import LOSSES_MIN, SYNCS_KEPT, TrackedSource
from worker.volumes.tracking.tracker import LOSES_EVENTS, OFF_FILE, TracedDisk, Tracker


@pytest.fixture(autouse=True)
def _empty_trace(tmp_path, monkeypatch):
    """The trace shows no write, and other writes to this disk cannot overflow it."""
    monkeypatch.setattr(tracker, "self_test", lambda *_: None)
    monkeypatch.setattr(BlockTrace, "drain", lambda _: [])
    try:
        TracedDisk(tmp_path).trace.close()
    except (ConflictError, OSError) as error:
        pytest.skip(f"no change tracking here: {error}")


@asynccontextmanager
async def reader(directory, **options):
    """Yields a source, and a function that plays one of its syncs up to the commit."""
    source = TrackedSource(Tracker(SystemClock(), directory, **options), 0.0)
    (directory / "db").mkdir(exist_ok=True)

    async def sync():
        if await source.begin([str(directory / "db")], Slices()):
            await source.commit((await source.excerpt(source.cursor)).cursor)
        return source.report().why_not

    try:
        yield source, sync
    finally:
        await source.tracker.detach(source)


def failing(error):
    def fail(*_):
        raise error

    return fail


async def test_a_missed_write_is_found_repaired_and_shown(tmp_path, monkeypatch, caplog):
    async with swarm(tmp_path) as leader:
        node, copy = leader.a, leader.directory.tree("db") / "large"
        large = Path(node.volumes.path("db"), "large")

        def shown():
            return node.sync.standbys.volume_status("db")["ChangeTracking"]

        assert shown() == "on"
        with large.open("r+b") as file:  # noqa: ASYNC230 - a few bytes
            file.write(b"hidden from the trace")
        assert (await leader.run_sync()).error == ""
        assert copy.read_bytes() != large.read_bytes()

        monkeypatch.setattr(comparison, "SLICE_SECONDS", 1e-6)
        assert (await leader.run_sync()).error
        await eventually(lambda: node.standby("s1").tracking.needs_repair)
        assert "missed a write to" in caplog.text
        assert shown().startswith("off: it has missed a write")
        problem = Quarantine(node.directory).summary()
        assert f"until you delete {node.directory / OFF_FILE}" in problem
        assert "large" not in problem + shown()

        assert (await leader.run_sync()).error == ""
        assert copy.read_bytes() == large.read_bytes()
        await eventually(lambda: node.standby("s1").tracking.needs_repair is False)

        await node.restart()
        leader.assign(sync_id="")
        await eventually(lambda: node.standby("s1"))
        assert node.standby("s1").tracking.has_missed_write
        assert shown().startswith("off: it has missed a write")
        (node.directory / OFF_FILE).unlink()
        await leader.run_sync()
        assert shown() == "on"


async def test_only_a_complete_sync_that_began_after_the_missed_write_repairs(tmp_path):
    async with reader(tmp_path) as (source, sync):
        await sync()
        await source.tracker.turn_off("a write to another volume")
        source.note_synced()
        assert source.needs_repair
        (tmp_path / OFF_FILE).unlink()
        assert (await sync(), source.cursor, source.needs_repair) == ("", 0, True)
        source.note_synced()
        assert source.report() == ChangeTracking(
            why_not="", needs_repair=False, missed_id=source.tracker.missed_id
        )


async def test_it_stays_off_on_a_full_disk_and_stores_that_later(tmp_path, monkeypatch):
    async with reader(tmp_path) as (source, sync):
        with monkeypatch.context() as full:
            full.setattr(tracker, "replace_durably", failing(OSError(errno.ENOSPC, "full")))
            await source.tracker.turn_off("a write")
            assert "missed a write" in await sync()
        await sync()
    async with reader(tmp_path) as (source, sync):
        assert "missed a write" in await sync()


async def test_lost_events_are_reported_only_while_they_recur(tmp_path, monkeypatch):
    async with reader(tmp_path) as (_, sync):
        await sync()
        with monkeypatch.context() as busy:
            busy.setattr(BlockTrace, "drain", failing(EventsLostError("overflow")))
            assert [await sync() for _ in range(LOSSES_MIN)] == [""] * LOSSES_MIN
        assert [await sync() for _ in range(SYNCS_KEPT + 1)] == [LOSES_EVENTS] * SYNCS_KEPT + [""]


async def test_the_option_prevents_the_trace(tmp_path, monkeypatch):
    monkeypatch.delattr(tracker, "BlockTrace")
    async with reader(tmp_path, is_enabled=False) as (_, sync):
        assert await sync() == "swarmd runs with --change-tracking=false"


async def test_turning_it_on_repairs_a_volume_that_is_too_large_without_it(tmp_path, monkeypatch):
    run = SourceSession.run

    async def large_and_busy(session, step):
        result = await run(session, step)
        return {"copy": False, "prepare": 0 if session._tracked else 60}.get(step, result)

    async with swarm(tmp_path) as leader:
        node, large = leader.a, Path(leader.a.volumes.path("db"), "large")
        with large.open("r+b") as file:  # noqa: ASYNC230 - a few bytes
            file.write(b"hidden from the trace")
        await leader.run_sync()
        await node.sync.standbys.tracker.turn_off("a write")
        monkeypatch.setattr(SourceSession, "run", large_and_busy)
        assert f"delete {node.directory / OFF_FILE}" in (await leader.run_sync()).error
        (node.directory / OFF_FILE).unlink()
        assert (await leader.run_sync()).error == ""
        assert (leader.directory.tree("db") / "large").read_bytes() == large.read_bytes()
        await eventually(lambda: node.standby("s1").tracking.needs_repair is False)
