"""What routers know, in virtual time from a seed: routes and routers come and go, connections break, leaders change.

Once all is quiet, exactly the routers have exactly the routes that are stored.
"""

from dataclasses import replace

import pytest

from common.features import SUPPORTED
from common.model.node import Availability
from common.model.routes import ROUTING_ID, Routing
from common.protocol.network_records import ROUTER_KEY, HostRecord
from manager.dispatcher.assignments.networks import ExpectedRecords
from manager.store.changes import Create, Delete, Update
from tests.simulation.dispatch_fleet import AGAIN_SECONDS_MAX, STEP_SECONDS
from tests.simulation.test_dispatch import SETTLE_SECONDS, Stage, stage
from tests.simulation.test_network_records import seeds
from tests.support.routes import routed

NODES, HOSTS, OPERATIONS, OPERATIONS_PER_CHECK = 5, 4, 40, 5


async def operate(cluster: Stage, number: int) -> None:
    rng, store = cluster.rng, cluster.store
    services, node = list(store.state.services.values()), rng.choice([*store.state.nodes.values()])
    made = routed(f"s{number}", f"h{rng.randrange(HOSTS)}.test:80", f"stack{number}")
    match rng.choice(("create", "create", "rename", "remove", "select", "drain", "cut", "lead")):
        case "rename" if services:
            one = rng.choice(services)
            labels = {**one.spec.labels, "swarmd.route": made.spec.labels["swarmd.route"]}
            await store.propose(
                [Update(object=replace(one, spec=replace(one.spec, labels=labels)))]
            )
        case "remove" if services:
            await store.propose([Delete(table="service", id=rng.choice(services).id)])
        case "select":
            constraints = rng.choice(((), (f"node.id=={node.id}",), (f"node.id!={node.id}",)))
            routing = replace(store.state.routings[ROUTING_ID], constraints=constraints)
            await store.propose([Update(object=routing)])
        case "drain":
            spec = replace(node.spec, availability=rng.choice(list(Availability)))
            await store.propose([Update(object=replace(node, spec=spec))])
        case "cut":
            cluster.fleet.cut(cluster.fleet.agents[node.id])
        case "lead":
            await cluster.lead()
        case _:
            await store.propose([Create(object=made)])


def check(cluster: Stage) -> None:
    state = cluster.store.state
    claims = {(one.spec.labels["swarmd.route"][:-3], one.id) for one in state.services.values()}
    constraints, expected = state.routings[ROUTING_ID].constraints, ExpectedRecords(state)
    for node_id, agent in cluster.fleet.agents.items():
        is_selected = all(("==" in one) == one.endswith(node_id) for one in constraints)
        hosts = [one for one in agent.records.values() if isinstance(one, HostRecord)]
        served = {(one.host, route.service_id) for one in hosts for route in one.routes}
        assert (ROUTER_KEY in agent.records) == (is_selected and bool(claims)), node_id
        assert sorted(host for host, _ in served) == sorted(
            {host for host, _ in claims if is_selected}
        )
        assert served <= claims
        assert agent.records == expected.of(node_id), node_id


@pytest.mark.parametrize("seed", seeds())
async def test_exactly_the_routers_have_the_stored_routes(seed: int) -> None:
    async with stage(seed, NODES, "192.0.2.1") as cluster:
        for agent in cluster.fleet.agents.values():
            agent.features = SUPPORTED
            cluster.fleet.cut(agent)
        enabled = replace(cluster.store.state.cluster(), features=SUPPORTED)
        await cluster.store.propose([Update(object=enabled)])
        await cluster.store.propose([Create(object=Routing(id=ROUTING_ID))])
        for number in range(1, OPERATIONS + 1):
            await operate(cluster, number)
            await cluster.clock.advance(cluster.rng.choice((0.0, STEP_SECONDS, 2.0)))
            if number % OPERATIONS_PER_CHECK == 0:
                await cluster.clock.advance(AGAIN_SECONDS_MAX + SETTLE_SECONDS)
                check(cluster)
        assert any(task.networks for task in cluster.store.state.tasks.values())
