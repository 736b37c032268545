from dataclasses import replace

import pytest

from common.model.cluster import Cluster
from common.model.container_spec import Driver
from common.model.endpoint import Endpoint, VirtualIp
from common.model.network import IpamConfig, IpamOptions, Network, NetworkSpec
from common.model.node import Engine, Node, NodeSpec, NodeState, NodeStatus, Role
from common.model.task import NetworkAttachment, Task
from common.model.task import TaskState as S
from common.network.driver_options import VNI_OPTION
from manager.allocator.ingress import ingress_network
from manager.allocator.network_loop import FIRST_INGRESS, VNI_MIN, NetworkLoop, allocate_vni, vni_of
from manager.store.changes import Delete
from manager.store.state import State
from manager.store.watch import Changed
from tests.support.builders import (
    NOW,
    applied,
    ingress,
    network,
    node,
    numbered_ids,
    service,
    state_of,
    task,
)

CLUSTER = Cluster(id="c", version=1, has_had_ingress=True)


def waiting(name: str = "new", subnet: str = "") -> Network:
    configs = (IpamConfig(subnet=subnet),) if subnet else ()
    spec = NetworkSpec(name=name, ipam=IpamOptions(configs=configs))
    return Network(id=name, version=1, spec=spec)


def look(loop: NetworkLoop, state: State, key: str = "new") -> None:
    applied(state, loop.reconcile(state, key, NOW, numbered_ids()).changes)


def begun(state: State) -> NetworkLoop:
    loop = NetworkLoop()
    loop.keys(state)
    return loop


def subnet_of(state: State, name: str = "new") -> str:
    return next((config.subnet for config in state.networks[name].subnets), "")


def test_a_network_gets_a_subnet_its_gateway_and_an_identifier() -> None:
    state = state_of([CLUSTER, network(subnets=("10.0.0.0/24",)), waiting()])
    loop = NetworkLoop()
    assert list(loop.keys(state)) == [FIRST_INGRESS, "new"]
    look(loop, state)
    new = state.networks["new"]
    assert new.subnets == (IpamConfig(subnet="10.0.1.0/24", gateway="10.0.1.1"),)
    assert new.vni == vni_of("new") >= VNI_MIN
    assert loop.reconcile(state, "new", NOW, numbered_ids()).changes == ()


def test_subnets_of_the_pools_leave_the_nodes_own_addresses_alone() -> None:
    here = replace(node(), status=NodeStatus(addr="10.0.0.7"))
    state = state_of([CLUSTER, here, waiting()])
    look(begun(state), state)
    assert subnet_of(state) == "10.0.1.0/24"


def test_two_decided_before_either_is_stored_get_different_ones() -> None:
    state = state_of([CLUSTER, waiting("a"), waiting("b")])
    loop = begun(state)
    decisions = [loop.reconcile(state, key, NOW, numbered_ids()) for key in ("a", "b")]
    assert loop.reconcile(state, "a", NOW, numbered_ids()) == decisions[0]
    for decision in decisions:
        applied(state, decision.changes)
    assert [subnet_of(state, "a"), subnet_of(state, "b")] == ["10.0.0.0/24", "10.0.1.0/24"]


def test_nothing_is_kept_of_what_was_proposed_once_it_is_stored() -> None:
    state = state_of([CLUSTER, waiting()])
    loop, before = begun(state), state.networks["new"]
    look(loop, state)
    loop.touched(state, Changed(before, state.networks["new"]))
    assert loop._given == {}


def test_who_asks_for_a_subnet_that_is_taken_gets_it_once_it_is_free() -> None:
    state = state_of([CLUSTER, network(), waiting(subnet="10.9.0.0/16")])
    loop = begun(state)
    look(loop, state)
    assert subnet_of(state) == ""
    reason = "subnet 10.9.0.0/16 overlaps with 10.9.0.0/24 of network net"
    assert state.networks["new"].err == reason
    assert loop.reconcile(state, "new", NOW, numbered_ids()).changes == ()
    gone = state.networks["net"]
    applied(state, [Delete(table="network", id="net")])
    assert list(loop.touched(state, Changed(gone, None))) == ["new"]
    look(loop, state)
    assert subnet_of(state) == "10.9.0.0/16"
    assert state.networks["new"].err == ""


def test_the_subnet_of_a_network_that_is_gone_stays_taken_while_tasks_are_on_it() -> None:
    place = NetworkAttachment(network_id="net", addresses=("10.9.0.5/24",))
    stops = task(1, desired=S.REMOVE, networks=(place,))
    state = state_of([CLUSTER, stops, waiting(subnet="10.9.0.0/24")])
    loop = begun(state)  # a leader that never saw the network itself
    look(loop, state)
    assert subnet_of(state) == ""
    stopped = replace(stops, status=replace(stops.status, state=S.SHUTDOWN))
    state.put(state.index + 1, [Changed(stops, stopped)])
    assert list(loop.touched(state, Changed(stops, stopped))) == ["new"]
    look(loop, state)
    assert subnet_of(state) == "10.9.0.0/24"


def test_an_identifier_that_is_taken_goes_to_nobody_else() -> None:
    own = vni_of("net")
    assert allocate_vni("net", {own}) not in (own, 0)
    assert allocate_vni("net", ()) == own


def test_a_requested_vxlan_id_is_used_once() -> None:
    driver = Driver(name="overlay", options={VNI_OPTION: "42"})
    first, second = (
        Network(id=name, version=1, spec=NetworkSpec(name=name, driver=driver)) for name in "ab"
    )
    state = state_of([CLUSTER, first, second])
    loop = begun(state)
    look(loop, state, "a")
    look(loop, state, "b")
    assert (state.networks["a"].vni, state.networks["b"].vni) == (42, 0)
    assert state.networks["b"].err == "VXLAN id 42 is in use"


def test_a_cluster_without_one_gets_its_ingress_network_once() -> None:
    state = state_of([replace(CLUSTER, has_had_ingress=False)])
    loop = begun(state)
    look(loop, state, FIRST_INGRESS)
    [made] = state.networks.values()
    assert (made.spec.name, made.spec.ingress, made.spec.attachable) == ("ingress", True, False)
    look(loop, state, made.id)
    assert subnet_of(state, made.id) == "10.0.0.0/24"
    applied(state, [Delete(table="network", id=made.id)])
    look(loop, state, FIRST_INGRESS)
    assert state.networks == {}


def older(name: str, state: NodeState = NodeState.READY, role: Role = Role.WORKER) -> Node:
    """Of a release that knows no networks."""
    return replace(node(name, state=state, engine=Engine()), spec=NodeSpec(role=role))


OLDER_CLUSTERS: dict[str, tuple[Node, bool]] = {
    "upgraded": (node("w1"), True),
    "a worker that is older": (older("w1"), False),
    "a worker that is older, and down": (older("w1", NodeState.DOWN), True),
    "a manager that is older, and down": (older("m2", NodeState.DOWN, Role.MANAGER), False),
}


@pytest.mark.parametrize("case", OLDER_CLUSTERS)
def test_the_first_ingress_network_waits_for_nodes_that_know_none(case: str) -> None:
    other, has_one = OLDER_CLUSTERS[case]
    state = state_of([replace(CLUSTER, has_had_ingress=False), node("m1"), other])
    look(begun(state), state, FIRST_INGRESS)
    assert bool(state.networks) == has_one == state.clusters["c"].has_had_ingress


def test_it_is_looked_at_again_when_a_node_changes() -> None:
    old, new = node("w1", engine=Engine()), node("w1")
    state = state_of([replace(CLUSTER, has_had_ingress=False), new])
    loop = begun(state)
    assert list(loop.touched(state, Changed(old, new))) == [FIRST_INGRESS]
    look(loop, state, FIRST_INGRESS)
    assert list(loop.touched(state, Changed(old, new))) == []


def test_one_that_is_there_already_is_the_clusters() -> None:
    state = state_of([replace(CLUSTER, has_had_ingress=False), ingress_network("i")])
    look(begun(state), state, FIRST_INGRESS)
    assert list(state.networks) == ["i"]
    assert state.clusters["c"].has_had_ingress


def on_ingress(count: int, network_id: str = "ingress") -> list[Task]:
    places = (NetworkAttachment(network_id=network_id, addresses=("10.0.0.9/24",)),)
    return [task(slot, networks=places) for slot in range(count)]


def test_the_ingress_network_gets_a_larger_subnet_before_its_addresses_run_out() -> None:
    state = state_of([CLUSTER, ingress(), network(subnets=("10.0.1.0/24",)), *on_ingress(189)])
    loop = begun(state)
    look(loop, state, "ingress")
    assert [one.subnet for one in state.networks["ingress"].subnets] == ["10.0.0.0/24"]

    [more] = [one for one in on_ingress(190) if one.id not in state.tasks]
    state.put(state.index + 1, [Changed(None, more)])
    assert list(loop.touched(state, Changed(None, more))) == ["ingress"]
    look(loop, state, "ingress")
    further = IpamConfig(subnet="10.0.2.0/23", gateway="10.0.2.1")
    assert state.networks["ingress"].subnets == (*ingress().subnets, further)
    assert loop.reconcile(state, "ingress", NOW, numbered_ids()).changes == ()


def test_virtual_addresses_count_too() -> None:
    state = state_of([CLUSTER, ingress("10.0.0.0/29")])
    loop = begun(state)
    addresses = tuple(VirtualIp(network_id="ingress", addr=f"10.0.0.{n}/29") for n in range(4))
    web = service(endpoint=Endpoint(virtual_ips=addresses))
    state.put(state.index + 1, [Changed(None, web)])
    assert list(loop.touched(state, Changed(None, web))) == ["ingress"]


KEPT: dict[str, Network] = {
    "another network": network("ingress", subnets=("10.0.0.0/29",)),
    "a subnet that the user chose": network(
        "ingress",
        subnets=("10.0.0.0/29",),
        ingress=True,
        ipam=IpamOptions(configs=(IpamConfig(subnet="10.0.0.0/29"),)),
    ),
}


@pytest.mark.parametrize("case", KEPT)
def test_no_other_network_gets_one(case: str) -> None:
    state = state_of([CLUSTER, KEPT[case], *on_ingress(5)])
    loop = begun(state)
    assert list(loop.keys(state)) == [FIRST_INGRESS]
    assert loop.reconcile(state, "ingress", NOW, numbered_ids()).changes == ()


def test_it_takes_what_the_pools_have_and_waits_for_more() -> None:
    cluster = replace(CLUSTER, default_addr_pool=("10.0.0.0/27",), subnet_size=29)
    other = network(subnets=("10.0.0.16/28",))
    state = state_of([cluster, ingress("10.0.0.0/29"), other, *on_ingress(20)])
    loop = begun(state)
    for _ in range(2):
        look(loop, state, "ingress")
        subnets = [one.subnet for one in state.networks["ingress"].subnets]
        assert subnets == ["10.0.0.0/29", "10.0.0.8/29"]
    applied(state, [Delete(table="network", id="net")])
    assert list(loop.touched(state, Changed(other, None))) == ["ingress"]
    look(loop, state, "ingress")
    assert [one.subnet for one in state.networks["ingress"].subnets][2:] == ["10.0.0.16/28"]
