"""Ports of the routing mesh, kept up service by service."""

import asyncio
import gc
from collections.abc import Mapping, Sequence

from hypothesis import given, settings
from hypothesis import strategies as st

from common.model.endpoint import PortConfig
from common.model.network import Network, NetworkSpec
from common.protocol.network_records import (
    EndpointRecord,
    NetworkRecord,
    Record,
    ServiceRecord,
    record_key,
)
from tests.support.steps import steps
from worker.balancer.mesh_ports import MeshPorts, published
from worker.balancer.routing_mesh import RoutingMesh
from worker.balancer.table import PortFault, PublishedPort

NETWORKS = ("ing", "new", "other")


def network(name: str, *, ingress: bool) -> NetworkRecord:
    return NetworkRecord(network=Network(id=name, spec=NetworkSpec(name=name, ingress=ingress)))


def service(name: str, network_id: str, ports: tuple[PortConfig, ...]) -> ServiceRecord:
    return ServiceRecord(service_id=name, network_id=network_id, name=name, ports=ports)


def task(
    name: str, service_id: str, network_id: str, last: int, ports: tuple[PortConfig, ...]
) -> EndpointRecord:
    return EndpointRecord(
        task_id=name,
        network_id=network_id,
        node_id="n",
        service_id=service_id,
        addresses=(f"10.0.0.{last}/24",),
        is_serving=last % 3 > 0,
        is_lost=last % 3 == 0,
        ports=ports,
    )


names, places = st.sampled_from(["web", "api"]), st.sampled_from(NETWORKS)
ports = st.lists(
    st.sampled_from([PortConfig(target_port=80, published_port=port) for port in (8080, 8081)]),
    unique=True,
).map(tuple)
records = st.one_of(
    st.builds(network, places, ingress=st.booleans()),
    st.builds(service, names, places, ports),
    st.builds(task, st.sampled_from("abc"), names, places, st.integers(1, 9), ports),
)
moments = st.lists(records, max_size=12).map(
    lambda told: {record_key(record): record for record in told}
)


@settings(deadline=None)  # the machine may be busy
@given(st.lists(moments, max_size=4))
def test_going_by_changes_ends_where_starting_anew_ends(
    history: list[Mapping[str, Record]],
) -> None:
    kept, before = MeshPorts(), dict[str, Record]()
    for told in history:
        kept.update(told, {key for key in {*before, *told} if before.get(key) != told.get(key)})
        anew = MeshPorts()
        anew.update(told, told.keys())
        assert (kept.ingress_networks, kept.all()) == (anew.ingress_networks, anew.all())
        before = dict(told)


def test_former_ports_do_not_depend_on_the_order_of_the_records():
    old = [
        task(name, "web", "ing", 1, (PortConfig(target_port=target, published_port=port),))
        for name, target, port in (("a", 80, 8080), ("b", 81, 8080), ("c", 80, 8081))
    ]
    assert published(old) == published(old[::-1])


async def test_the_backends_of_many_ports_are_computed_outside_of_the_event_loop() -> None:
    ports = tuple(PortConfig(target_port=one, published_port=one) for one in range(1, 201))
    tasks = [task(f"t{last}", "web", "in", last, ports) for last in range(1, 31)]
    given = (network("in", ingress=True), service("web", "in", ports), *tasks)
    records = {record_key(record): record for record in given}
    assert steps(lambda: MeshPorts().update(records, records.keys())) < len(ports) * len(tasks)
    found: list[PublishedPort] = []

    async def publish(wanted: Sequence[PublishedPort]) -> Sequence[PortFault]:
        found.extend(wanted)
        return ()

    await RoutingMesh(publish, asyncio.Event().wait).sync(records, records.keys())
    assert [len(port.backends) for port in found] == [20] * len(ports)
    assert not any(gc.is_tracked(backend) for port in found for backend in port.backends)
