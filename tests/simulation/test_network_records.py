"""What nodes know of networks, in virtual time from a seed: services on networks change, connections break,
hosts hang, leaders change. Once all is quiet every node knows what the store says; and at no moment is a task told to
stop while a node that could be told sends new connections to it.

``SWARMD_RECORD_SEEDS=7:9`` repeats runs.
"""

import asyncio
import os
from dataclasses import replace

import pytest

from common.model.container_spec import ContainerSpec
from common.model.network import Network, NetworkSpec
from common.model.node import NodeState
from common.model.policies import UpdateConfig, UpdateOrder
from common.model.service import Replicated, Service
from common.model.task import NetworkAttachmentConfig, Task, TaskSpec, TaskState
from common.protocol.network_records import EndpointRecord
from integration.support.exhaustive import IS_EXHAUSTIVE
from manager.dispatcher.assignments.networks import ExpectedRecords
from manager.dispatcher.drain_rounds import DRAIN_SECONDS_MAX
from manager.orchestrator import transitions
from manager.store.changes import Create, Delete, Update
from tests.simulation.dispatch_fleet import AGAIN_SECONDS_MAX, STEP_SECONDS, Agent
from tests.simulation.test_dispatch import (
    DOWN_SECONDS_MAX,
    GRACE_SECONDS,
    SETTLE_SECONDS,
    Stage,
    stage,
)
from tests.support.builders import service

NODES = 12
NETWORKS = 4
OPERATIONS = 40
REPLICAS_MAX = 8
SEEDS = "0:3" if IS_EXHAUSTIVE else "0:1"


def seeds() -> range:
    first, _, end = os.environ.get("SWARMD_RECORD_SEEDS", SEEDS).partition(":")
    return range(int(first), int(end))


class Operations:
    """Random changes of what is wanted and of what works."""

    def __init__(self, cluster: Stage) -> None:
        self._cluster, self._rng = cluster, cluster.rng
        self._number = 0

    async def one(self) -> None:
        rng = self._rng
        kinds = [self._create, self._scale, self._scale, self._remove, self._cut, self._hang]
        await rng.choice([*kinds, self._update, self._cluster.lead])()

    async def _create(self) -> None:
        self._number += 1
        targets = self._rng.sample(range(NETWORKS), self._rng.randint(1, 2))
        networks = tuple(NetworkAttachmentConfig(target=f"net{number}") for number in targets)
        template = TaskSpec(container_spec=ContainerSpec(image="web:1"), networks=networks)
        made = service(self._replicas(), name=f"s{self._number}")
        spec = replace(made.spec, task_template=template)
        await self._cluster.store.propose([Create(object=replace(made, spec=spec))])

    async def _scale(self) -> None:
        one = self._any_service()
        if one is not None:
            spec = replace(one.spec, mode=Replicated(replicas=self._replicas()))
            await self._cluster.store.propose([Update(object=replace(one, spec=spec))])

    async def _update(self) -> None:
        one = self._any_service()
        if one is not None:
            self._number += 1
            template = replace(one.spec.task_template, force_update=self._number)
            order = self._rng.choice([UpdateOrder.START_FIRST, UpdateOrder.STOP_FIRST])
            config = UpdateConfig(parallelism=self._rng.randint(0, 4), order=order)
            spec = replace(one.spec, task_template=template, update_config=config)
            store, now = self._cluster.store, self._cluster.clock.now()
            updated = transitions.updated(one, spec, store.state.tasks_of_service(one.id), now)
            await store.propose([Update(object=updated)])

    async def _remove(self) -> None:
        one = self._any_service()
        if one is not None and len(self._cluster.store.state.services) > 1:
            await self._cluster.store.propose([Delete(table="service", id=one.id)])

    async def _cut(self) -> None:
        self._cluster.fleet.cut(self._any_agent())

    async def _hang(self) -> None:
        seconds = self._rng.choice([1.0, 2 * GRACE_SECONDS])
        self._cluster.fleet.silence(self._any_agent(), seconds)

    def _any_service(self) -> Service | None:
        services = sorted(self._cluster.store.state.services.values(), key=lambda one: one.id)
        return self._rng.choice(services) if services else None

    def _any_agent(self) -> Agent:
        return self._rng.choice(list(self._cluster.fleet.agents.values()))

    def _replicas(self) -> int:
        return self._rng.randint(1, REPLICAS_MAX)


class Watching:
    """Notes since when tasks are to stop, and looks whether one is told too early."""

    def __init__(self, cluster: Stage) -> None:
        self._cluster = cluster
        self._since: dict[str, float] = {}
        self._sent: set[str] = set()
        self.held = 0
        """Tasks that were told to stop as soon as nodes had said that they know."""

    async def run(self) -> None:
        """Looks at all times at which something happens."""
        async with self._cluster.store.watch() as watch:
            async for committed in watch:
                for item in committed.changed:
                    if isinstance(item.new, Task) and item.new.desired_state > TaskState.RUNNING:
                        self._since.setdefault(item.new.id, self._cluster.clock.monotonic())

    def look(self) -> None:
        """Every task that its agent stops now: nobody who can be told uses it any more."""
        for agent in self._cluster.fleet.agents.values():
            for task in agent.inbox.tasks.values():
                if task.desired_state > TaskState.RUNNING and task.id not in self._sent:
                    self._sent.add(task.id)
                    self._check(task)

    def _check(self, task: Task) -> None:
        now = self._cluster.clock.monotonic()
        if now - self._since.get(task.id, now) >= DRAIN_SECONDS_MAX:
            return
        for agent in self._cluster.fleet.agents.values():
            if (agent.channel is None or not agent.applied) and self._is_given_up(agent):
                continue
            for place in task.networks:
                record = agent.records.get(f"endpoint/{place.network_id}/{task.id}")
                is_used = isinstance(record, EndpointRecord) and record.is_serving
                assert not is_used, f"{agent.node_id} still uses {task.id}"
                self.held += record is not None

    def _is_given_up(self, agent: Agent) -> bool:
        """Whether this leader has lost it: one that had its last word under another leader is waited for."""
        lost = [at for at, node_id in self._cluster.downs if node_id == agent.node_id]
        return agent.known_at > self._cluster.led_at or max(lost, default=-1.0) >= agent.known_at


@pytest.mark.parametrize("seed", seeds())
async def test_every_node_knows_what_the_store_says_and_no_task_is_stopped_while_it_is_used(
    seed: int,
) -> None:
    async with stage(seed, NODES, "192.0.2.1") as cluster:
        watching = Watching(cluster)
        following = cluster.group.create_task(watching.run())
        for number in range(NETWORKS):
            spec = NetworkSpec(name=f"net{number}")
            await cluster.store.propose([Create(object=Network(id=f"net{number}", spec=spec))])
        await _pass(cluster, watching, SETTLE_SECONDS)
        operations = Operations(cluster)
        for _ in range(OPERATIONS):
            await operations.one()
            await _pass(cluster, watching, cluster.rng.choice([0.0, STEP_SECONDS, 2.0, 6.0]))
        await cluster.clock.advance(DOWN_SECONDS_MAX + AGAIN_SECONDS_MAX + SETTLE_SECONDS)
        _check_that_all_know(cluster)
        await cluster.scale(0)
        await _pass(cluster, watching, SETTLE_SECONDS)
        assert watching.held > 0
        following.cancel()


async def _pass(cluster: Stage, watching: Watching, seconds: float) -> None:
    await asyncio.sleep(0)
    while seconds > 0:
        step = min(seconds, STEP_SECONDS / 2)
        await cluster.clock.advance(step)
        watching.look()
        seconds -= step


def _check_that_all_know(cluster: Stage) -> None:
    state = cluster.store.state
    assert all(one.status.state is NodeState.READY for one in state.nodes.values())
    assert any(task.networks for task in state.tasks.values())
    expected = ExpectedRecords(state)
    for agent in cluster.fleet.agents.values():
        assert agent.records == expected.of(agent.node_id), agent.node_id


async def test_all_nodes_know_within_a_second_that_the_tasks_of_a_down_node_are_lost() -> None:
    async with stage(0, 3, "192.0.2.1") as cluster:
        await cluster.store.propose(
            [Create(object=Network(id="app", spec=NetworkSpec(name="app")))]
        )
        networks = (NetworkAttachmentConfig(target="app"),)
        template = TaskSpec(container_spec=ContainerSpec(image="web:1"), networks=networks)
        web = service(6, name="web")
        await cluster.store.propose(
            [Create(object=replace(web, spec=replace(web.spec, task_template=template)))]
        )
        await cluster.clock.advance(SETTLE_SECONDS)
        lost, *others = cluster.fleet.agents.values()
        keys = [f"endpoint/app/{task_id}" for task_id in lost.inbox.tasks]

        def known() -> set[tuple[bool, bool]]:
            records = [agent.records[key] for agent in others for key in keys]
            return {(one.is_serving, one.is_lost) for one in records}

        assert known() == {(True, False)}
        cluster.fleet.silence(lost, 2 * DOWN_SECONDS_MAX)
        for _ in range(int(DOWN_SECONDS_MAX / STEP_SECONDS)):
            await cluster.clock.advance(STEP_SECONDS)
            if cluster.downs:
                break
        [(down_at, _)] = cluster.downs
        await cluster.clock.advance(down_at + 1.0 - cluster.clock.monotonic())
        assert known() == {(False, True)}
