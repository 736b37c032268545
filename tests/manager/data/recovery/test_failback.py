"""A source that returns before anything has written on the target gets its volumes back."""

from contextlib import asynccontextmanager

import pytest

from common.model.node import Availability, NodeState
from manager.api.events import _events_of_recovery
from manager.api.overview.node_events import node_events
from manager.data.moves.requests import use
from manager.data.recovery.failback import RETRY_SECONDS, SEAL_SECONDS_MAX
from manager.data.recovery.plan import recovery_of
from manager.volumes.migrations import is_undone
from tests.manager.data.recovery.test_node_recovery import NEW, OLD
from tests.support.protected import SHOP, protect
from tests.support.standby_site import site


async def until(swarm, condition, step=0.25):
    for _ in range(int(90 / step)):
        if condition():
            return
        await swarm.advance(step)
    raise AssertionError(swarm.reasons())


def recovery(swarm):
    return recovery_of(swarm.state, swarm.ids["w1"])


@asynccontextmanager
async def lost_source(*, migrates=False):
    """w1 is down with the row "b", which the standby on w2 lacks."""
    async with site(SHOP, others=("w2", "w3")) as swarm:
        await protect(swarm.world)
        await swarm.advance(15)
        swarm.agents.unreachable.add(swarm.ids["w1"])
        await swarm.made.write("b")
        if migrates:
            await swarm.migrate()
        await swarm.lose()
        swarm.agents.unreachable.clear()
        yield swarm


@asynccontextmanager
async def stalled_failover(**options):
    """The volumes are switched to w2, where no task gets ready."""
    async with lost_source(**options) as swarm:
        swarm.stalled.add(swarm.ids["w2"])
        await swarm.advance(60)
        assert recovery(swarm).groups[0].switched_at
        yield swarm


async def bring_back(swarm, seconds=30):
    await swarm.set_state("w1", NodeState.READY)
    await swarm.advance(seconds)


def assert_is_undone(swarm):
    assert swarm.rows() == {"1@w1": NEW}
    assert list(swarm.standbys().values()) == [NEW]
    assert swarm.reasons() == {}
    assert {copy.name for copy in swarm.state.copies.values()} == {"data", "wal"}
    assert (recovery(swarm).is_active, recovery(swarm).error) == (False, "")


async def test_before_the_activation_the_standby_stays():
    async with lost_source() as swarm:
        standbys = set(swarm.state.standbys)
        await until(swarm, lambda: recovery(swarm), step=0.02)
        await bring_back(swarm)
        assert_is_undone(swarm)
        assert set(swarm.state.standbys) == standbys


async def test_during_the_activation_nothing_is_switched():
    async with lost_source() as swarm:
        await until(swarm, lambda: swarm.on_disk("w2"))
        await bring_back(swarm)
        assert_is_undone(swarm)
        assert not recovery(swarm).returned[0].switched_at


async def test_after_the_switch_the_writes_and_the_migration_are_back():
    async with stalled_failover(migrates=True) as swarm:
        before = recovery(swarm)
        assert is_undone(swarm.state.services["migrate"])
        await bring_back(swarm)
        assert_is_undone(swarm)
        assert not is_undone(swarm.state.services["migrate"])
        assert len(swarm.runs()) == 1
        events = _events_of_recovery(swarm.state, before, recovery(swarm))
        assert [event[1:3] for event in events] == [("failback", "data"), ("failback", "wal")]
        assert "cancelled, losing no writes" in node_events(swarm.state)[0]["Detail"]

        swarm.stalled.clear()
        await swarm.lose()
        await swarm.advance(45)
        assert list(swarm.rows().values()) == [NEW]


async def test_the_sealed_copy_can_be_recovered_if_the_source_is_lost_before_its_next_sync():
    async with stalled_failover() as swarm:
        swarm.agents.unreachable.add(swarm.ids["w1"])
        await bring_back(swarm, 2)
        swarm.stalled.clear()
        await swarm.lose()
        assert await swarm.recover() == ""
        assert swarm.rows() == {"1@w2": OLD}
        assert not swarm.world.disks.assigned[swarm.ids["w2"]].unwritten


async def unreported_writer(swarm):
    swarm.world.disks.assigned[swarm.ids["w2"]].note_writer("wal")


async def unreadable_source(swarm):
    swarm.world.disks.of(swarm.ids["w1"])["wal"].is_unreadable = True


async def silent_source(swarm):
    swarm.kill("w1")


async def drained_source(swarm):
    await swarm.change_node("w1", availability=Availability.DRAIN)


async def chosen_target(swarm):
    node, now = swarm.state.find_node("w2"), swarm.made.clock.now()
    await swarm.world.store.propose(use(swarm.state, "data", node, now, may_be_empty=False)[0])


@pytest.mark.parametrize(
    "obstacle", [unreported_writer, unreadable_source, silent_source, drained_source, chosen_target]
)
async def test_otherwise_the_failover_stands_and_no_seal_is_left(obstacle):
    async with stalled_failover() as swarm:
        await obstacle(swarm)
        await bring_back(swarm, SEAL_SECONDS_MAX + 1)
        swarm.stalled.clear()
        await swarm.advance(15)
        assert swarm.rows() == {"1@w2": OLD}
        assert not swarm.world.disks.assigned[swarm.ids["w2"]].unwritten
        assert "volume-failover" in swarm.reasons()


async def test_a_target_that_does_not_confirm_is_asked_again():
    async with stalled_failover() as swarm:
        swarm.world.disks.silent.add(swarm.ids["w2"])
        await bring_back(swarm, SEAL_SECONDS_MAX + 1)
        assert swarm.rows() == {}
        swarm.world.disks.silent.clear()
        await swarm.advance(RETRY_SECONDS + 10)
        assert swarm.rows() == {"1@w1": NEW}
