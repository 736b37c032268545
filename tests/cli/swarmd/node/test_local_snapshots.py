"""The schedule of local snapshots, their files, and their keys through changes of autolock."""

import asyncio
import random
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest

from cli.swarmd.node.snapshot_schedule import SnapshotSchedule, take_snapshot, take_snapshots
from cli.swarmd.node.state_directory import NodePaths
from cli.swarmd.options import Options
from common.errors import InvalidInputError, NotFoundError
from common.model.cluster import Cluster
from common.pki.lock import Lock
from common.text.numbers import seconds
from manager.store.changes import Create
from manager.store.replica import Replica
from manager.store.snapshot import unpack_snapshot
from manager.store.store import Store
from tests.support.builders import secret
from tests.support.crashes import CrashedError, crash_before
from tests.support.fake_clock import FakeClock
from tests.support.fake_swarm import FakeLog
from tests.support.local_node import until
from tests.support.pki import credentials, identity
from tests.support.stepped_clock import YEAR, SteppedClock

ONE, OTHER = Lock(b"1" * 32), Lock(b"2" * 32)
HOUR, DAY = 3600, 24 * 3600
DEFAULT = SnapshotSchedule(
    interval_seconds=seconds(Options().snapshot_interval), kept=Options().snapshot_retention
)


class Manager:
    def __init__(self, directory: Path) -> None:
        self.paths, self.clock = NodePaths(directory), SteppedClock(10 * DAY)
        self.keys, self.snapshots = self.paths.node_keys, self.paths.snapshots
        self.keys.log_key.load_or_create()
        self.paths.certificates.write(credentials(identity("node1")))
        replica = Replica()
        self.store = Store(replica, FakeLog(replica), FakeClock(), random.Random(1))
        self.faults: list[str] = []

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        async with asyncio.TaskGroup() as group:
            work = take_snapshots(self.store, self.keys, DEFAULT, self.faults.append, self.clock)
            task = group.create_task(work)
            await asyncio.sleep(0)
            yield
            task.cancel()

    async def wait(self, duration: float) -> None:
        self.clock.skip(duration)
        count = len(self.faults)
        await self.clock.advance(0)
        await until(lambda: len(self.faults) > count)

    async def take(self) -> str:
        await take_snapshot(self.store, self.keys, 5, self.clock.now())
        return self.snapshots.names()[-1]


@pytest.fixture
async def manager(tmp_path: Path) -> Manager:
    made = Manager(tmp_path / "swarm")
    await made.store.propose([Create(object=Cluster(id="c")), Create(object=secret())])
    return made


def secrets_in(paths: NodePaths, name: str, lock: Lock | None) -> list[bytes]:
    saved, _ = paths.snapshots.open(name, lock)
    return [one.spec.data for one in unpack_snapshot(saved.parts()).state.secrets.values()]


async def test_two_a_day_and_five_kept_however_often_it_restarts(manager: Manager) -> None:
    for _ in range(12):
        async with manager.running():
            await manager.wait(6 * HOUR)
    assert manager.snapshots.names() == [
        "19700111T180000Z", "19700112T060000Z", "19700112T180000Z", "19700113T060000Z", "19700113T180000Z",
    ]  # fmt: skip


async def test_a_failure_is_reported_and_retried_and_loses_no_snapshot(manager: Manager) -> None:
    first = await manager.take()
    stray_file = manager.snapshots.path / ".new"
    stray_file.touch()
    async with manager.running():
        await manager.wait(DAY)
        assert manager.faults == [f"cannot write to {manager.snapshots.path}: File exists"]
        assert manager.snapshots.names() == [first]
        stray_file.unlink()
        await manager.wait(60)
        assert (manager.faults[-1], len(manager.snapshots.names())) == ("", 2)


async def test_snapshots_from_the_future_do_not_stop_the_schedule(manager: Manager) -> None:
    for day in range(20, 25):
        await take_snapshot(manager.store, manager.keys, 5, day * DAY)
    async with manager.running():
        await manager.wait(HOUR)
    assert manager.snapshots.names()[0] == "19700111T010000Z"


async def test_old_snapshots_follow_the_unlock_key(manager: Manager) -> None:
    name = await manager.take()
    for lock, others in ((ONE, [None]), (OTHER, [None, ONE]), (None, [])):
        manager.keys.relock(lock)
        assert secrets_in(manager.paths, name, lock) == [b"s3cret"]
        for other in others:
            with pytest.raises(InvalidInputError, match="locked"):
                manager.snapshots.open(name, other)
    assert b"swarmd saved" not in (manager.snapshots.path / name / "state").read_bytes()


async def test_a_rotation_that_crashes_at_any_moment_is_completed(
    manager: Manager, tmp_path: Path
) -> None:
    manager.keys.relock(ONE)
    name = await manager.take()
    for moment in range(1, 100):
        paths = NodePaths(shutil.copytree(tmp_path / "swarm", tmp_path / str(moment)))
        paths.node_keys.unlock(ONE)
        is_complete = False
        with suppress(CrashedError), crash_before(moment):
            paths.node_keys.relock(OTHER)
            is_complete = True
        if paths.node_keys.lock != OTHER:  # then follow_autolock repeats it
            paths.node_keys.relock(OTHER)
        assert secrets_in(paths, name, OTHER) == [b"s3cret"]
        if is_complete:
            break
    assert 1 < moment < 99


@pytest.mark.parametrize("file", ["key", "state"])
async def test_damage_is_detected_and_does_not_block_autolock(manager: Manager, file: str) -> None:
    name = await manager.take()
    path = manager.snapshots.path / name / file
    whole = path.read_bytes()
    for damaged in (whole[:-1] + bytes([whole[-1] ^ 1]), b"", whole[:-1]):
        path.write_bytes(damaged)
        with pytest.raises(InvalidInputError):
            secrets_in(manager.paths, name, None)
    manager.keys.relock(ONE)
    assert manager.keys.is_locked_with(ONE)


async def test_a_name_is_not_a_path(manager: Manager) -> None:
    name = await manager.take()
    with pytest.raises(NotFoundError):
        manager.snapshots.open(f"../snapshots/{name}", None)


async def test_a_clock_that_was_a_year_ahead_keeps_the_same_snapshots(manager: Manager) -> None:
    taken: list[str] = []
    async with manager.running():
        for step in range(24):
            manager.clock.error = YEAR if 9 <= step < 13 else 0
            await manager.wait(6 * HOUR)
            taken += set(manager.snapshots.names()).difference(taken)
            assert len(taken) == step // 2 + 1
            assert manager.snapshots.names() == sorted(taken[-5:])


@pytest.mark.parametrize("forget", [NodePaths.forget, NodePaths.forget_log])
async def test_the_ages_go_with_the_snapshots(manager: Manager, tmp_path: Path, forget) -> None:
    for _ in range(2):
        manager.clock.skip(1)
        await manager.take()
    assert manager.snapshots.ages.path.exists()
    forget(manager.paths)
    assert not [*tmp_path.glob("swarm/snapshots*")]
