"""Pairs with all control loops: what an idle one writes, and outages of both of its nodes."""

import pytest

from common.model.node import NodeState
from common.model.swarm_time import UNRECORDED_SECONDS_MAX
from tests.simulation.test_clocks import own_clocks
from tests.support.protected import SHOP, protect
from tests.support.standby_site import site


async def test_only_an_overdue_pair_makes_the_leader_store_the_time():
    async with site(SHOP) as swarm:
        await own_clocks(swarm.world)
        await protect(swarm.world)
        await swarm.advance(30)
        index, now = swarm.state.index, swarm.made.clock.now
        await swarm.advance(120)
        [standby] = swarm.state.standbys.values()
        assert now() - standby.data_at < 15
        assert swarm.state.index == index

        await swarm.lose("w2")
        await swarm.advance(45)
        for _ in range(16):
            await swarm.advance(5)
            assert now() - swarm.state.last_written_at() < UNRECORDED_SECONDS_MAX


@pytest.mark.parametrize("has_rebooted", [False, True])
async def test_a_standby_that_returns_alone_after_more_than_the_accepted_loss_takes_over(
    has_rebooted,
):
    async with site(SHOP) as swarm:
        await protect(swarm.world)
        await swarm.advance(30)
        await swarm.lose("w1")
        await swarm.lose("w2")
        await swarm.advance(400)
        assert swarm.rows() == {}

        swarm.agents.restart(swarm.ids["w2"], has_rebooted=has_rebooted)
        await swarm.change_node("w2", state=NodeState.READY)
        await swarm.advance(45)
        assert swarm.rows() == {"1@w2": ["a data 1", "a wal 1"]}, swarm.reasons()
