"""Before swarmd exits: the writers of a host that shuts down stop, and every wait for a sync is bounded."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest

from common.model.container_spec import Mount, MountType
from common.model.pair import PairTerms
from common.model.standby import LAST_SYNC_SECONDS_MAX
from common.model.task import TaskState
from common.protocol.volume_messages import AssignedStandby
from tests.support.agent_world import World
from tests.support.fake_clock import FakeClock
from worker.agent import last_sync
from worker.agent.task_machine import STOPPED_FOR_SHUTDOWN
from worker.containers.record import ContainerState
from worker.volumes.standbys.pair_source import PairSource

STANDBY = AssignedStandby(id="s", volumes={"data": 1.0}, source_id="a", target_id="b")
SYNCING, SYNCED = replace(STANDBY, sync_id="1"), replace(STANDBY, has_last_writes=True)
PAIRED = replace(STANDBY, pair=PairTerms(id="p", interval_seconds=10))


def mounts(name, **fields):
    return [Mount(type=MountType.VOLUME, source=name, target="/data", **fields)]


async def test_only_writers_stop_and_no_other_starts(tmp_path):
    world = World(tmp_path)
    async with world.running(), world.agent() as agent:
        await world.assign("writer", mounts=mounts("data"))
        await world.assign("other", mounts=mounts("cache"))
        agent.stop_writers({"data"})
        assert agent.is_shutting_tasks_down()
        await world.assign("late", mounts=mounts("data"))
        await world.assign("reader", mounts=mounts("data", read_only=True))
        assert world.state("late") is TaskState.ASSIGNED, "an older leader would replace it at once"
        await world.clock.advance(2)
        assert {name: world.state(name) for name in world.store.state.tasks} == {
            "writer": TaskState.SHUTDOWN,
            "late": TaskState.SHUTDOWN,
            "other": TaskState.RUNNING,
            "reader": TaskState.RUNNING,
        }
        assert (world.err("writer"), agent.is_shutting_tasks_down()) == (
            STOPPED_FOR_SHUTDOWN,
            False,
        )
        assert world.containers.of("writer").state is ContainerState.EXITED
        assert world.status("late").container_status is None


async def seconds_of(wait, timeline):
    """How long the wait takes; ``timeline`` has the assignments from each second on."""
    clock = FakeClock()
    began, pair = clock.monotonic(), PairSource("s", lambda: None, bool, clock)

    def standbys():
        if pair.wish and clock.monotonic() >= pair.wish + 2:
            pair.wish = 0.0
        found = timeline[max(at for at in timeline if at <= clock.monotonic() - began)]
        return [
            SimpleNamespace(assigned=item, is_syncing=item.sync_id.isdigit(), pair=pair)
            for item in found
        ]

    async with asyncio.TaskGroup() as group:
        task = group.create_task(wait(standbys, clock))
        while not task.done():
            await clock.advance(0.5)
    return pytest.approx(clock.monotonic() - began, abs=1)


SHUTDOWNS = {
    "until the last sync": ({0: [STANDBY], 6: [SYNCING], 25: [SYNCED]}, 25),
    "for the writers, whatever is assigned": ({0: [SYNCED]}, 5),
    "for one standby of a group": ({0: [SYNCED, replace(SYNCING, id="new")]}, 5),
    "for each group": ({0: [SYNCED, replace(SYNCING, id="t", volumes={"b": 1.0})], 9: []}, 9),
    "not for the routine syncs of another group": (
        {0: [STANDBY, replace(SYNCED, id="t", volumes={"b": 1.0}, sync_id="1")]},
        5 + last_sync.IDLE_SECONDS_MAX,
    ),
    "briefly without a request": ({0: [STANDBY]}, 5 + last_sync.IDLE_SECONDS_MAX),
    "briefly for a request that nobody serves": (
        {0: [replace(STANDBY, sync_id="stale")]},
        5 + last_sync.IDLE_SECONDS_MAX,
    ),
    "for the sync of a pair, and for the leader while it has one": ({0: [PAIRED]}, 12),
    "not for ever": ({0: [SYNCING]}, 5 + LAST_SYNC_SECONDS_MAX),
}
EXITS = {
    "for a sync that begins later": ({0: [SYNCING], 2: [replace(STANDBY, sync_id="2")], 6: [STANDBY]}, 6),
    "briefly without a request": ({0: [STANDBY]}, last_sync.EXIT_IDLE_SECONDS_MAX),
    "not for ever": ({0: [SYNCING]}, last_sync.EXIT_SECONDS_MAX),
}  # fmt: skip


@pytest.mark.parametrize(("timeline", "seconds"), SHUTDOWNS.values(), ids=SHUTDOWNS)
async def test_a_shutdown_waits(timeline, seconds):
    def wait(standbys, clock):
        stopped_at = clock.monotonic() + 5
        return last_sync.await_last_writes(
            standbys,
            lambda: clock.monotonic() < stopped_at,
            lambda: clock.monotonic() < stopped_at + 7,
            clock,
        )

    assert seconds == await seconds_of(wait, timeline)


@pytest.mark.parametrize(("timeline", "seconds"), EXITS.values(), ids=EXITS)
async def test_an_exit_for_an_unknown_reason_waits(timeline, seconds):
    assert seconds == await seconds_of(last_sync.await_next_sync, timeline)
