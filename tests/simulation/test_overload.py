"""A leader and 20 agents in virtual time, when many go silent together or the managers lag."""

from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import pairwise

import pytest

from common.model.cluster import DEFAULT_HEARTBEAT_SECONDS as PERIOD
from common.model.node import NodeState
from manager.dispatcher.liveness import ALLOWANCES, MESSAGE_PACED
from manager.dispatcher.pacing import DELAY_PERIODS_MAX, STEP_PERIODS
from manager.status.problems.survey import Survey
from manager.store.changes import Create
from tests.simulation.dispatch_fleet import AGAIN_SECONDS_MAX, Agent
from tests.simulation.test_dispatch import (
    GRACE_SECONDS,
    Stage,
    _check_that_all_agree,
    stage,
)
from tests.support.builders import service

AGENTS, FOR_GOOD = 20, 10_000.0


@asynccontextmanager
async def running(seed: int = 0, agents: int = AGENTS) -> AsyncIterator[Stage]:
    async with stage(seed, agents) as cluster:
        await cluster.clock.advance(1.0)
        await cluster.store.propose([Create(object=service(agents, name="web"))])
        await cluster.clock.advance(10.0)
        yield cluster


def silence(cluster: Stage, count: int, seconds: float) -> list[Agent]:
    agents = cluster.rng.sample(list(cluster.fleet.agents.values()), count)
    for agent in agents:
        cluster.fleet.silence(agent, seconds)
    return agents


def states(cluster: Stage) -> Counter[NodeState]:
    return Counter(node.status.state for node in cluster.store.state.nodes.values())


def is_behind(cluster: Stage) -> bool:
    assert cluster.dispatcher is not None
    return cluster.dispatcher.seconds_since_behind() == 0.0


@pytest.mark.parametrize("agents", [2, 3, AGENTS])
async def test_one_lost_host_is_down_after_its_grace_period(agents: int) -> None:
    async with running(agents=agents) as cluster:
        (lost,) = silence(cluster, 1, FOR_GOOD)
        await cluster.clock.advance(GRACE_SECONDS + 1.0)
        ((at, node_id),) = cluster.downs
        assert node_id == lost.node_id
        assert at - lost.spoke_at < GRACE_SECONDS + 0.2
        assert not is_behind(cluster)


@pytest.mark.parametrize(("seed", "loses_connections"), [(0, False), (1, True)])
async def test_no_task_is_replaced_when_most_nodes_are_silent_for_a_while(
    seed: int, loses_connections: bool
) -> None:
    async with running(seed) as cluster:
        tasks = set(cluster.store.state.tasks)
        silent = silence(cluster, 16, 90.0)
        await cluster.clock.advance(30.0)
        for agent in silent if loses_connections else ():
            cluster.fleet.cut(agent)
        await cluster.clock.advance(1.0)
        assert states(cluster) == {NodeState.DISCONNECTED: 16, NodeState.READY: 4}
        survey = Survey(cluster.store.state, {}, cluster.clock.now(), has_quorum=True)
        list(survey.steps())
        assert sum(MESSAGE_PACED in one.reasons for one in survey.problems()) == 16
        assert is_behind(cluster)
        for number, agent in enumerate(silent):  # they return one after the other
            cluster.fleet.silence(agent, 50.0 + number)
        await cluster.clock.advance(70.0 + AGAIN_SECONDS_MAX)
        assert states(cluster) == {NodeState.READY: AGENTS}
        assert (cluster.downs, set(cluster.store.state.tasks)) == ([], tasks)
        assert not is_behind(cluster)
        _check_that_all_agree(cluster)


async def test_a_lost_zone_is_replaced_one_node_at_a_time() -> None:
    async with running() as cluster:
        lost = silence(cluster, 7, FOR_GOOD)
        await cluster.clock.advance(GRACE_SECONDS + 7 * STEP_PERIODS * PERIOD)
        assert {name for _, name in cluster.downs} == {agent.node_id for agent in lost}
        moments = [at for at, _ in cluster.downs[:5]]  # the last two are no longer many
        pauses = [later - at for at, later in pairwise(moments)]
        assert min(pauses) >= STEP_PERIODS * PERIOD


async def test_most_nodes_are_down_in_the_end_also_after_a_leader_change() -> None:
    async with running() as cluster:
        silence(cluster, 18, FOR_GOOD)
        await cluster.clock.advance(60.0)
        await cluster.lead()
        await cluster.clock.advance(GRACE_SECONDS + DELAY_PERIODS_MAX * PERIOD - 2.0)
        assert len(cluster.downs) == 2
        await cluster.clock.advance(4.0)
        assert states(cluster) == {NodeState.DOWN: 18, NodeState.READY: 2}


async def test_lagging_managers_wait_longer_for_a_node_but_not_for_ever() -> None:
    async with running() as cluster:
        cluster.allowance_seconds = 10.0
        silence(cluster, 1, FOR_GOOD)
        await cluster.clock.advance(GRACE_SECONDS + ALLOWANCES * 10.0 - 1.2 * PERIOD)
        assert states(cluster) == {NodeState.READY: AGENTS}
        assert is_behind(cluster)
        await cluster.clock.advance(1.2 * PERIOD + 1.5)
        assert len(cluster.downs) == 1
