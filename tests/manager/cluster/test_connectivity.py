"""Which nodes cannot serve a network, and what placement, load balancers and routers do about them."""

from dataclasses import replace

import pytest

from common.labels.table import PUBLIC_ADDRESS
from common.model.container_spec import ContainerSpec
from common.model.host import DataPathFault, HostReport
from common.model.node import Availability, NodeSpec, NodeState, OverlayReport
from common.model.task import NetworkAttachment, NetworkAttachmentConfig, keeps_running
from common.protocol.network_records import ROUTER_KEY, ROUTERS, EndpointRecord
from manager.cluster.connectivity import unable_nodes, why_cannot_serve
from manager.dispatcher.assignments.network_records import RecordTable
from manager.routes.dns.record_routers import routers_of
from manager.services.one_off.placement import node_with_volumes
from manager.services.rebalance.planner import plan
from manager.store.changes import Create, Update
from manager.store.watch import Changed
from tests.stories.volume_commands import mount_of
from tests.support.builders import ingress, network, service, task, template
from tests.support.connectivity import NO_MODULE, described, probing
from tests.support.routes import host, routed, swarm_of
from tests.support.standby_site import FAILOVER, site
from tests.support.world import world
from worker.balancer.unreachable_nodes import EffectiveRecords

ON_NET = (NetworkAttachmentConfig(target="net"),)
CUT_OFF = probing("mab", "bm ba")


def claiming(nodes, names, report):
    return [described(node, overlay=report) if node.id in names else node for node in nodes]


AVOIDED = {
    "healthy": (probing("mab"), ""),
    "cut off": (CUT_OFF, "b"),
    "a manager is cut off": (probing("mabc", "ma mb mc"), "m"),
    "cut off, and then a witness is lost": (probing("mab", "bm ba", down="a"), "b"),
    "down": (probing("mab", "bm ba", down="b"), ""),
    "two nodes": (probing("ma", "ma"), ""),
    "one path": (probing("mab", "ab"), ""),
    "one path, and the third node is lost": (probing("mab", "ma", down="b"), ""),
    "all probes fail": (probing("mab", "ma mb ab"), ""),
    "only WireGuard": (probing("mab", "bm ba", encrypted=True), ""),
    "an older release reports nothing": (claiming(CUT_OFF, "b", OverlayReport()), ""),
    "workers accuse": (claiming(probing("mabc"), "abc", OverlayReport(unreachable=("m",))), ""),
    "two workers drop a worker's probes": (probing("mabc", "ca cb"), ""),
    "two workers drop their manager's probes": (probing("mab", "ma mb"), ""),
    "its own fault": (probing("ma", faulty="a"), "a"),
}


@pytest.mark.parametrize(("nodes", "expected"), AVOIDED.values(), ids=AVOIDED)
def test_which_nodes_cannot_serve(nodes, expected):
    assert "".join(unable_nodes(swarm_of(network(), *nodes), ["net"])) == expected


def test_a_fault_concerns_only_its_network_and_its_node_cannot_write_to_terminals():
    fault = DataPathFault(cause="no bridge", network_id="net")
    node = described(probing("m")[0], host=HostReport(faults=(fault,)))
    node = replace(described(node, hostname="\x1b[2J" * 1000), spec=NodeSpec())
    state = swarm_of(network(), ingress(), node)
    assert not unable_nodes(state, ["ingress", "host"])
    text = unable_nodes(state, ["net"])["m"].text(None)
    assert text.isprintable()
    assert len(text) < 500


PLACED = {
    "avoided": (CUT_OFF, 4, {}, "aamm"),
    "without a network": (CUT_OFF, 3, {"networks": ()}, "abm"),
    "pinned": (CUT_OFF, 1, {"constraints": ["node.hostname==b"]}, "b"),
    "global": (CUT_OFF, None, {}, "abm"),
    "all nodes have a fault": (probing("mab", faulty="mab"), 3, {}, "abm"),
}


def places(state, name):
    return "".join(sorted(t.node_id for t in state.tasks_of_service(name) if keeps_running(t)))


@pytest.mark.parametrize(("nodes", "replicas", "fields", "expected"), PLACED.values(), ids=PLACED)
async def test_where_new_tasks_run(nodes, replicas, fields, expected):
    async with world() as made:
        await made.store.propose([Create(object=item) for item in (network(subnets=()), *nodes)])
        spec = template(**{"networks": ON_NET} | fields)
        await made.create("web", service(replicas, spec=spec).spec)
        await made.clock.advance(10)
        assert places(made.state, "web") == expected
        assert not plan(made.state, made.state.services["web"]).moves


async def test_the_scheduler_follows_the_report_of_a_peer():
    async with world() as made:
        await made.store.propose([Create(object=item) for item in (network(subnets=()), *CUT_OFF)])
        for name, expected in (("first", False), ("second", True)):
            await made.create(name, service(3, name=name, spec=template(networks=ON_NET)).spec)
            await made.clock.advance(2)
            assert ("b" in places(made.state, name)) == expected
            healed = described(made.state.nodes["m"], overlay=OverlayReport())
            await made.store.propose([Update(object=healed)])


async def attach_and_break(swarm, name):
    await swarm.world.store.propose([Create(object=network(subnets=()))])
    spec = replace(swarm.state.services["db"].spec.task_template, networks=ON_NET)
    await swarm.world.change_spec("db", task_template=spec)
    await swarm.advance(20)
    broken = described(swarm.state.find_node(name), host=NO_MODULE)
    await swarm.world.store.propose([Update(object=broken)])


@pytest.mark.parametrize("others", [("w2",), ("w2", "w3")])
async def test_a_standby_leaves_only_for_a_complete_one_on_a_healthy_node(others):
    async with site(FAILOVER, others) as swarm:
        await attach_and_break(swarm, "w2")
        for _ in range(30):
            await swarm.advance(1)
            assert any(standby.is_complete for standby in swarm.state.standbys.values())
        assert list(swarm.standbys()) == [others[-1]]


@pytest.mark.parametrize("others", [("w2",), ("w2", "w3")])
@pytest.mark.parametrize(
    "change", [{"state": NodeState.DOWN}, {"availability": Availability.DRAIN}], ids=str
)
async def test_a_failover_and_a_drain_end_on_a_healthy_node_if_there_is_one(others, change):
    async with site(FAILOVER, others) as swarm:
        await attach_and_break(swarm, "w2")
        await swarm.world.change_node(swarm.state.find_node("w1").id, **change)
        await swarm.advance(120)
        assert places(swarm.state, "db") == swarm.state.find_node(others[-1]).id


def routed_swarm(nodes, hosts):
    web = routed("web", "shop.test:80")
    tasks = (
        task(
            slot,
            of=web,
            node_id=name,
            service_labels=web.spec.labels,
            networks=(NetworkAttachment(network_id="ingress", addresses=(f"10.0.0.{slot}/24",)),),
        )
        for slot, name in enumerate(hosts, 2)
    )
    return swarm_of(ingress(), host(), web, *nodes, *tasks)


BALANCED = {
    "cut off": (CUT_OFF, "mab", ["am", "am", "b"], ("b",)),
    "its only task": (CUT_OFF, "b", ["b", "b", "b"], ()),
    "one path": (probing("mab", "ab"), "ab", ["ab", "a", "b"], ()),
    "a fault": (probing("mab", faulty="a"), "ab", ["b", "a", "b"], ("a",)),
    "all probes fail": (probing("mab", "ma mb ab"), "ab", ["ab", "a", "b"], ()),
    "all have a fault": (probing("mab", faulty="mab"), "ab", ["ab", "a", "b"], ()),
    "only WireGuard": (probing("mab", "bm ba", encrypted=True), "ab", ["ab"] * 3, ()),
}


@pytest.mark.parametrize(("nodes", "hosts", "used", "withdrawn"), BALANCED.values(), ids=BALANCED)
def test_balancers_and_routers_follow_each_report(nodes, hosts, used, withdrawn):
    state = routed_swarm(probing("mab"), hosts)
    table, agents = RecordTable(state), [EffectiveRecords(name) for name in "mab"]

    def records(source):
        return {key: value for net in source.networks() for key, value in source.of(net).items()}

    def backends(agent):
        tasks = (item for item in agent.records.values() if isinstance(item, EndpointRecord))
        return "".join(sorted(item.node_id for item in tasks if item.is_serving))

    def report(reporting):
        for node in reversed(reporting):
            changes = [Changed(state.nodes[node.id], node)]
            state.put(state.index + 1, changes)
            keys = [key for before in table.see(changes).values() for key in before]
            assert records(table) == records(RecordTable(state))
            for agent in agents:
                agent.update(records(table), keys if agent.records else records(table))
        return list(map(backends, agents)), table.of(ROUTERS)[ROUTER_KEY].drained_nodes

    assert report(nodes) == (used, withdrawn)
    assert report(probing("mab")) == (["".join(sorted(hosts))] * 3, ())


@pytest.mark.parametrize(("public", "stays"), [("mab", False), ("b", True)])
def test_a_cut_off_router_leaves_dns_unless_it_has_the_only_public_address(public, stays):
    labels = {PUBLIC_ADDRESS.name: "203.0.113.1"}
    nodes = [
        replace(node, spec=replace(node.spec, labels=labels)) if node.id in public else node
        for node in CUT_OFF
    ]
    assert any(node.id == "b" for node in routers_of(routed_swarm(nodes, "a"))) == stays


@pytest.mark.parametrize(("faulty", "expected"), [("", "a"), ("a", "b"), ("mab", "a")])
async def test_a_command_creates_the_first_volume_on_a_healthy_node(faulty, expected):
    async with world() as made:
        nodes = probing("mab", faulty=faulty)
        await made.store.propose([Create(object=item) for item in (network(subnets=()), *nodes)])
        await made.upgrade()
        container = ContainerSpec(image="ok:1", mounts=(mount_of("data"),))
        db = service(0, spec=replace(template(networks=ON_NET), container_spec=container))
        assert node_with_volumes(made.state, db, task(of=db)) == expected


def test_no_port_is_advised_for_a_worker_behind_a_home_router():
    nodes = {node.id: replace(node, is_outgoing_only=node.id == "b") for node in CUT_OFF}
    assert "--encrypt-traffic" in why_cannot_serve(nodes, nodes["b"], network()).text(None)
