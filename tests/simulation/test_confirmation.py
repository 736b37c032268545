"""Rollouts and releases succeed only after the nodes have confirmed them: the real leader with light agents."""

from collections.abc import AsyncIterator
from dataclasses import replace
from types import SimpleNamespace

import pytest

from common.features import SUPPORTED
from common.model.endpoint import EndpointSpec, PortConfig
from common.model.host import DataPathFault, HostReport
from common.model.node import NodeState
from common.model.policies import UpdateConfig, UpdateOrder
from common.model.service import Outcome, ServiceSpec, UpdateState, UpdateStatus
from common.protocol.network_records import EndpointRecord
from manager.dispatcher.confirmations import OVERDUE_SECONDS_MIN
from manager.services.stacks.history import history_of
from manager.store.changes import Update
from tests.manager.services.stacks.test_releases import Shop, spec
from tests.simulation.dispatch_fleet import STEP_SECONDS, Agent
from tests.simulation.test_dispatch import DOWN_SECONDS_MAX, Stage, stage
from tests.support.connectivity import NO_MODULE, described

PUBLISHED = EndpointSpec(ports=(PortConfig(target_port=80, published_port=8080),))
QUICK = UpdateConfig(parallelism=0, monitor_seconds=0.5, order=UpdateOrder.START_FIRST)


def web(image: str) -> ServiceSpec:
    return replace(spec("web", image, 1), endpoint_spec=PUBLISHED, update_config=QUICK)


class Deployer(Shop):
    def __init__(self, cluster: Stage) -> None:
        store = cluster.store
        super().__init__(
            SimpleNamespace(store=store, state=store.state, clock=cluster.clock, rng=cluster.rng)
        )
        self.cluster, self.state = cluster, store.state

    async def set_up(self) -> None:
        await self.advance(2)
        enabled = replace(self.state.cluster(), features=SUPPORTED)
        await self.cluster.store.propose([Update(object=enabled)])

    def outcome(self) -> Outcome:
        return history_of(self.state, "shop")[-1].outcome

    def update(self) -> UpdateStatus:
        return self.state.service_named("web").update_status

    def agent(self, *, has_tasks: bool) -> Agent:
        """For an agent without tasks, the last one: the scheduler prefers the first."""
        agents = reversed(self.cluster.fleet.agents.values())
        return next(one for one in agents if bool(one.statuses) == has_tasks)


@pytest.fixture
async def shop() -> AsyncIterator[Deployer]:
    async with stage(0, agents=5, address="192.0.2.1") as cluster:
        made = Deployer(cluster)
        await made.set_up()
        await made.deploy(web("web:1"), seconds=5)
        assert made.outcome() is Outcome.SUCCEEDED
        yield made


async def test_a_deploy_without_changes_takes_one_round_trip(shop):
    await shop.deploy(web("web:1"), seconds=0.1 + STEP_SECONDS)
    assert shop.outcome() is Outcome.SUCCEEDED


async def test_a_deploy_without_changes_waits_until_the_task_of_a_lost_node_is_replaced(shop):
    lost = shop.agent(has_tasks=True)
    shop.cluster.fleet.silence(lost, 1000)
    await shop.deploy(web("web:1"), seconds=0)
    for _ in range(200):
        await shop.advance(STEP_SECONDS)
        if shop.outcome() is not Outcome.PENDING:
            break
    assert shop.outcome() is Outcome.SUCCEEDED
    assert shop.state.nodes[lost.node_id].status.state is NodeState.DOWN
    assert any(one.statuses for one in shop.cluster.fleet.agents.values() if one is not lost)


@pytest.mark.parametrize("changes_leader", [False, True])
async def test_an_update_completes_when_a_paused_node_balances_to_the_new_task(
    shop, changes_leader
):
    paused = shop.agent(has_tasks=False)
    shop.cluster.fleet.silence(paused, 9)
    await shop.deploy(web("web:2"), seconds=4)
    if changes_leader:
        await shop.cluster.lead()
    await shop.advance(4.5)
    assert (shop.update().state, shop.outcome()) == (UpdateState.UPDATING, Outcome.PENDING)
    for _ in range(round(DOWN_SECONDS_MAX / STEP_SECONDS)):
        await shop.advance(STEP_SECONDS)
        if shop.update().state is UpdateState.COMPLETED:
            break
    for agent in shop.cluster.fleet.agents.values():
        endpoints = (one for one in agent.records.values() if isinstance(one, EndpointRecord))
        tasks = (shop.state.tasks[one.task_id] for one in endpoints if one.is_serving)
        assert [one.spec.container_spec.image for one in tasks] == ["web:2"]
    await shop.advance(1)
    assert (shop.update().message, shop.outcome()) == ("update completed", Outcome.SUCCEEDED)
    assert not shop.cluster.downs


async def test_a_node_that_never_confirms_fails_the_release_by_name(shop):
    stuck = shop.agent(has_tasks=False)
    stuck.applied = 10**9  # it keeps sending heartbeats
    await shop.deploy(web("web:2"), seconds=OVERDUE_SECONDS_MIN)
    assert shop.outcome() is Outcome.PENDING
    await shop.advance(15)
    named = f"node {stuck.node_id} has not confirmed the deployment"
    assert shop.update().message == f"update completed, but {named}"
    assert shop.outcome() is Outcome.FAILED
    assert history_of(shop.state, "shop")[-1].reason.startswith(named)


async def test_a_release_does_not_wait_for_a_node_that_reports_a_failed_data_path(shop):
    stuck = shop.agent(has_tasks=False)
    stuck.applied = 10**9
    await shop.deploy(web("web:2"), seconds=10)
    assert shop.outcome() is Outcome.PENDING
    failed = described(shop.state.nodes[stuck.node_id], host=NO_MODULE)
    await shop.cluster.store.propose([Update(object=failed)])
    await shop.advance(10)
    assert shop.outcome() is Outcome.SUCCEEDED


async def test_a_release_waits_for_a_node_with_a_fault_that_has_fallen_silent(shop):
    lost = shop.agent(has_tasks=True)
    elsewhere = HostReport(faults=(DataPathFault(cause="why", network_id="another"),))
    failed = described(shop.state.nodes[lost.node_id], host=elsewhere)
    await shop.cluster.store.propose([Update(object=failed)])
    shop.cluster.fleet.silence(lost, 1000)
    await shop.deploy(web("web:1"), seconds=5)
    assert shop.outcome() is Outcome.PENDING


async def test_the_services_of_a_release_cost_each_of_many_nodes_one_message():
    async with stage(0, agents=300, address="192.0.2.1") as cluster:
        shop = Deployer(cluster)
        ports = (replace(PUBLISHED.ports[0], published_port=8000 + n) for n in range(20))
        specs = [
            replace(
                web("web:1"),
                name=f"s{port.published_port}",
                endpoint_spec=EndpointSpec(ports=(port,)),
            )
            for port in ports
        ]
        await shop.set_up()
        await shop.deploy(*specs, seconds=5)
        agents = cluster.fleet.agents.values()
        before = [agent.inbox.number for agent in agents]
        await shop.deploy(*specs, seconds=1)
        assert shop.outcome() is Outcome.SUCCEEDED
        assert [agent.inbox.number - 1 for agent in agents] == before
