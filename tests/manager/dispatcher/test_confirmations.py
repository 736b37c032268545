"""Confirmation of deployments, with a test in the place of each agent."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace

import pytest

from common.errors import NotLeaderError
from common.model.cluster import Cluster
from common.model.node import Node, NodeSpec, NodeState
from common.model.service import JobStatus
from common.model.task import NetworkAttachment, TaskState
from common.protocol.channel import ChannelClosedError
from common.protocol.messages import (
    PROTOCOL_OF_NETWORKS,
    PROTOCOL_VERSION,
    REPORTS_PER_MESSAGE_MAX,
    Applied,
    Assignments,
    Heartbeat,
    ReportTaken,
)
from manager.dispatcher.confirmations import LATE_SECONDS, OVERDUE_SECONDS_MIN
from manager.dispatcher.liveness import BEHIND_SECONDS
from manager.store.changes import Create, Delete, Update
from manager.store.confirmation import Unconfirmed
from tests.manager.dispatcher.test_dispatcher import Agent, World
from tests.support.builders import ingress, network, service, task
from tests.support.fake_clock import settle

SERVICES = {
    "plain": ("n1", ""),
    "api": ("n1", "net"),
    "db": ("n2", "net"),
    "web": ("n1", "ingress"),
}
"""The node and the network of each service's task."""


class Swarm(World):
    def __init__(self) -> None:
        super().__init__()
        self.agents: dict[str, Agent] = {}

    async def connect(self, node_id: str, protocol: int = PROTOCOL_VERSION) -> None:
        self.agents[node_id] = await self.knock(node_id, protocol=protocol)
        await settle()

    async def answer(self, *node_ids: str) -> int:
        """These agents acknowledge what they were sent; returns the number of those messages."""
        count = 0
        for agent in map(self.agents.__getitem__, node_ids):
            numbers = [one.results_in for one in await agent.hear() if isinstance(one, Assignments)]
            if numbers:
                await agent.channel.send(Applied(number=numbers[-1]))
            count += len(numbers)
        await settle()
        return count

    async def ask(self, *service_ids: str, since: int = 0) -> Unconfirmed:
        """Asks, and lets the round begin."""
        confirmations = self.dispatcher.confirmations
        await confirmations.unconfirmed(service_ids, since, seconds=0)
        await self.clock.advance(0.02)
        return await confirmations.unconfirmed(service_ids, since, seconds=0)

    async def pass_time(self, seconds: float, *alive: str) -> None:
        for _ in range(round(seconds / 5)):
            for node_id in alive:
                await self.agents[node_id].channel.send(Heartbeat())
            await self.clock.advance(5)

    async def touch(self, service_id: str) -> int:
        """A deploy that changes nothing."""
        return await self.store.propose([Update(object=self.store.state.services[service_id])])


@pytest.fixture
async def swarm() -> AsyncIterator[Swarm]:
    made = Swarm()
    objects = [Cluster(id="c"), ingress(), network(), *(Node(id=one) for one in ("n1", "n2", "n3"))]
    for number, (name, (node_id, network_id)) in enumerate(SERVICES.items(), 5):
        place = NetworkAttachment(network_id=network_id, addresses=(f"10.9.0.{number}/24",))
        own = service(name=name)
        objects += [own, task(of=own, node_id=node_id, networks=(place,) if network_id else ())]
    await made.store.propose([Create(object=one) for one in objects])
    async with made.leading():
        for node_id in made.store.state.nodes:
            await made.connect(node_id)
        await made.answer(*made.agents)
        yield made


@pytest.mark.parametrize(
    ("name", "nodes"), [("plain", ["n1"]), ("api", ["n1", "n2"]), ("web", ["n1", "n2", "n3"])]
)
async def test_the_nodes_that_run_or_balance_a_service_confirm_it_in_one_round_trip(
    swarm, name, nodes
):
    assert (await swarm.ask(name)).names == tuple(f"host-{one}" for one in nodes)
    assert await swarm.answer(*swarm.agents) == len(nodes)
    assert not await swarm.ask(name)
    assert await swarm.answer(*swarm.agents) == 0


async def test_a_waiting_caller_returns_with_the_last_answer_or_names_the_silent_node(swarm):
    unconfirmed = swarm.dispatcher.confirmations.unconfirmed
    waiting = asyncio.ensure_future(unconfirmed(["api"], 0, seconds=1))
    await swarm.answer("n1")
    await swarm.clock.advance(1)
    assert waiting.result().text == "node host-n2 has not confirmed the deployment"
    waiting = asyncio.ensure_future(unconfirmed(["api"], 0, seconds=1))
    await swarm.answer("n2")
    assert not waiting.result()


async def test_concurrent_deploys_share_a_probe(swarm):
    await swarm.ask(*SERVICES)
    assert await swarm.answer(*swarm.agents) == 3
    assert not await swarm.ask(*SERVICES)


async def test_a_later_deploy_needs_a_later_answer(swarm):
    await swarm.ask("plain")
    since = await swarm.touch("plain")
    await swarm.ask("plain", since=since)
    assert await swarm.answer("n1") == 1
    assert await swarm.ask("plain", since=since), "that answered a probe from before the deploy"
    assert await swarm.answer("n1") == 1
    assert not await swarm.ask("plain", since=since)


async def test_a_deploy_that_writes_nothing_needs_a_later_answer_too(swarm):
    async def ask(age_seconds: float) -> Unconfirmed:
        await swarm.clock.advance(1)
        unconfirmed = swarm.dispatcher.confirmations.unconfirmed
        return await unconfirmed(["plain"], 0, seconds=0, age_seconds=age_seconds)

    await swarm.ask("plain")
    await swarm.answer("n1")
    assert not await ask(5)
    assert await ask(0)
    await swarm.answer("n1")
    assert not await ask(1)


async def test_clients_that_keep_asking_do_not_delay_a_control_loop(swarm):
    confirmations = swarm.dispatcher.confirmations
    assert confirmations.check(["plain"], 0, "loop", lambda: None)
    await swarm.answer("n1")
    await swarm.clock.advance(1)
    assert await confirmations.unconfirmed(["plain"], 0, seconds=0, age_seconds=0)
    assert not confirmations.check(["plain"], 0, "loop", lambda: None)


async def test_a_probe_follows_the_records_of_tasks_that_began_to_serve(swarm):
    await swarm.ask("web")
    await swarm.answer(*swarm.agents)
    place = NetworkAttachment(network_id="ingress", addresses=("10.0.0.99/24",))
    await swarm.store.propose([Create(object=task(2, of=service(), networks=(place,)))])
    assert (await swarm.ask("web")).count == 3
    records, probe = await swarm.agents["n3"].hear()
    assert [one.task_id for one in records.records] == ["web.2"]
    await swarm.agents["n3"].channel.send(Applied(number=records.results_in))
    assert (await swarm.ask("web")).count == 3
    await swarm.agents["n3"].channel.send(Applied(number=probe.results_in))
    assert (await swarm.ask("web")).count == 2


@pytest.mark.parametrize("closes", [False, True])
async def test_a_silent_node_is_waited_for_until_the_store_has_it_as_down(swarm, closes):
    if closes:
        swarm.agents["n3"].channel.close()
    states = []
    swarm.dispatcher.confirmations.check(
        ["web"], 0, "test", lambda: states.append(swarm.node("n3").status.state)
    )
    await swarm.ask("web")
    await swarm.answer("n1", "n2")
    await swarm.pass_time(10, "n1", "n2")
    assert await swarm.ask("web") == Unconfirmed(count=1, names=("host-n3",))
    await swarm.pass_time(10, "n1", "n2")
    assert states == [NodeState.DOWN]
    assert not await swarm.ask("web")


async def test_a_node_confirms_in_its_next_session(swarm):
    await swarm.ask("plain")
    await swarm.connect("n1")
    assert await swarm.ask("plain")
    await swarm.answer("n1")
    assert not await swarm.ask("plain")


async def test_statuses_that_wait_behind_a_report_are_committed_before_the_confirmation(swarm):
    agent, seen = swarm.agents["n1"], []
    swarm.dispatcher.confirmations.check(
        ["plain"], 0, "test", lambda: seen.append(swarm.task("plain.1").status.state)
    )
    await swarm.ask("plain")
    (probe,) = await agent.hear()
    await agent.report(1, ("api.1", TaskState.RUNNING))
    await agent.channel.send(Applied(number=probe.results_in))
    taken, probe = await agent.hear()
    assert taken == ReportTaken(number=1)
    assert await swarm.ask("plain")
    await agent.report(2, ("plain.1", TaskState.FAILED))
    await agent.channel.send(Applied(number=probe.results_in))
    await settle()
    assert seen == [TaskState.FAILED]


async def test_a_node_confirms_only_after_the_last_of_many_reports(swarm):
    agent, full = swarm.agents["n1"], [("x", TaskState.RUNNING)] * REPORTS_PER_MESSAGE_MAX
    await swarm.ask("plain")
    for number in range(1, 5):
        *_, probe = await agent.hear()
        await agent.report(number, *full)
        await agent.channel.send(Applied(number=probe.results_in))
        assert await swarm.ask("plain")
    await swarm.answer("n1")
    assert not await swarm.ask("plain")


async def test_a_node_confirms_neither_for_others_nor_in_advance(swarm):
    await swarm.ask("api")
    await swarm.answer("n1", "n3")
    await swarm.agents["n1"].channel.send(Applied(number=1000))
    with pytest.raises(ChannelClosedError):
        await swarm.agents["n1"].hear()
    assert (await swarm.ask("api")).names == ("host-n2",)
    assert (await swarm.ask("plain")).names == ("host-n1",)


async def test_a_node_that_only_sends_heartbeats_is_overdue_also_after_reconnecting(swarm):
    await swarm.ask("plain")
    await swarm.pass_time(OVERDUE_SECONDS_MIN - 5, *swarm.agents)
    assert not (await swarm.ask("plain")).is_overdue
    await swarm.connect("n1")
    await swarm.pass_time(5, *swarm.agents)
    overdue = Unconfirmed(count=1, names=("host-n1",), is_overdue=True)
    assert await swarm.ask("plain", since=await swarm.touch("plain")) == overdue
    await swarm.answer("n1")
    await swarm.answer("n1")
    assert not await swarm.ask("plain")


async def test_a_node_has_longer_to_confirm_while_the_swarm_is_behind(swarm):
    swarm.allowance_seconds = BEHIND_SECONDS
    await swarm.ask("plain")
    await swarm.pass_time(2 * OVERDUE_SECONDS_MIN, *swarm.agents)
    assert not (await swarm.ask("plain")).is_overdue
    swarm.allowance_seconds = 0.0
    await swarm.pass_time(OVERDUE_SECONDS_MIN + 5, *swarm.agents)
    assert (await swarm.ask("plain")).is_overdue


@pytest.mark.parametrize("name", ["\x1b[2Jall is well", "a" * 1000])
async def test_a_node_with_a_harmful_name_is_named_by_its_id(swarm, name):
    await swarm.store.propose([Update(object=replace(swarm.node(), spec=NodeSpec(name=name)))])
    assert (await swarm.ask("plain")).names == ("n1",)


async def test_a_query_that_does_not_ask_names_only_late_nodes(swarm):
    async def late() -> tuple[str, ...]:
        confirmations = swarm.dispatcher.confirmations
        return (await confirmations.unconfirmed(["plain"], 0, seconds=0, asks=False)).names

    assert (await late(), await swarm.answer("n1")) == ((), 0)
    swarm.dispatcher.confirmations.check(["plain"], 0, "loop", lambda: None)
    await settle()
    assert await late() == ()
    await swarm.clock.advance(LATE_SECONDS)
    assert await late() == ("host-n1",)


async def test_a_node_that_never_registered_or_was_removed_is_not_waited_for(swarm):
    await swarm.store.propose([Create(object=Node(id="joined"))])
    await swarm.ask("web")
    await swarm.answer("n1", "n2")
    await swarm.store.propose([Delete(table="node", id="n3")])
    assert not await swarm.ask("web")


async def test_an_agent_without_acknowledgements_confirms_by_its_session(swarm):
    await swarm.connect("n1", PROTOCOL_OF_NETWORKS - 1)
    assert not await swarm.ask("plain")


async def test_jobs_and_removed_services_need_no_confirmation(swarm):
    job = replace(swarm.store.state.services["api"], job_status=JobStatus())
    await swarm.ask("plain")
    await swarm.store.propose([Update(object=job), Delete(table="service", id="plain")])
    assert not await swarm.ask("api", "plain")
    assert swarm.dispatcher.confirmations.rounds.services() == []


async def test_a_waiting_caller_learns_that_the_leader_has_changed():
    world = World()
    await world.store.propose([Create(object=one) for one in (Node(id="n1"), service(), task())])
    async with world.leading():
        waiting = asyncio.ensure_future(
            world.dispatcher.confirmations.unconfirmed(["web"], 0, seconds=30)
        )
        await settle()
    with pytest.raises(NotLeaderError):
        await waiting


def test_many_nodes_are_counted():
    text = Unconfirmed(count=5, names=("a", "b")).text
    assert text == "nodes a, b and 3 more have not confirmed the deployment"
