"""What a node publishes of the routing mesh, as the managers' records say."""

from collections.abc import Mapping, Sequence
from dataclasses import replace

import pytest

from common.aio.gather import run_alongside
from common.model.endpoint import ClientAddress, PortConfig, Protocol, PublishMode
from common.model.network import IpamConfig, Network, NetworkSpec
from common.protocol.network_records import (
    EndpointRecord,
    NetworkRecord,
    Record,
    ServiceRecord,
    record_key,
)
from tests.support.fake_clock import FakeClock
from worker.balancer import mesh_ports
from worker.balancer.routing_mesh import RoutingMesh
from worker.balancer.table import Backend, PortFault, PublishedPort

PORT = PortConfig(target_port=80, published_port=8080)
SUBNETS = (IpamConfig(subnet="10.0.0.0/24", gateway="10.0.0.1"),)
INGRESS = NetworkRecord(
    network=Network(id="ing", spec=NetworkSpec(name="ingress", ingress=True), subnets=SUBNETS)
)
TAKEN = PortFault(protocol=Protocol.TCP, port=8080, reason="port 8080/tcp is already in use")


def web(*ports: PortConfig) -> ServiceRecord:
    return ServiceRecord(service_id="web", network_id="ing", name="web", ports=ports)


def task(
    name: str,
    *addresses: str,
    is_serving: bool = True,
    ports: tuple[PortConfig, ...] | None = None,
) -> EndpointRecord:
    return EndpointRecord(
        task_id=name,
        network_id="ing",
        node_id="there",
        service_id="web",
        addresses=addresses,
        is_serving=is_serving,
        ports=ports,
    )


def keyed(*records: Record) -> Mapping[str, Record]:
    return {record_key(record): record for record in records}


class Ports:
    """Of the node: notes what it is asked for."""

    def __init__(self) -> None:
        self.asked: list[Sequence[PublishedPort]] = []
        self.faults: Sequence[PortFault] = ()

    async def publish(self, wanted: Sequence[PublishedPort]) -> Sequence[PortFault]:
        self.asked.append(tuple(wanted))
        return self.faults

    async def is_complete(self) -> bool:
        return True


async def published(*records: Record) -> Sequence[PublishedPort]:
    ports = Ports()
    told = keyed(*records)
    await RoutingMesh(ports.publish, ports.is_complete).sync(told, told.keys())
    return ports.asked[-1]


async def test_a_port_leads_to_serving_tasks_on_whichever_node() -> None:
    found = await published(
        INGRESS,
        web(PORT),
        task("a", "10.0.0.8/24", "fd00::8/64"),
        task("b", "10.0.0.7/24"),
        task("c", "10.0.0.9/24", is_serving=False),
    )
    backends = tuple(Backend(address=f"250.0.0.{last}", port=80) for last in (7, 8))
    assert found == (PublishedPort(protocol=Protocol.TCP, port=8080, backends=backends),)


async def test_a_task_is_asked_where_it_answers_while_an_update_leads_the_port_elsewhere() -> None:
    now = PortConfig(target_port=9090, published_port=8080)
    (found,) = await published(
        INGRESS,
        web(now),
        task("old", "10.0.0.7/24", ports=(PORT,)),
        task("new", "10.0.0.8/24", ports=(now,)),
        task("told-by-an-earlier-release", "10.0.0.9/24"),
    )
    assert [(one.address, one.port) for one in found.backends] == [
        ("250.0.0.7", 80),
        ("250.0.0.8", 9090),
        ("250.0.0.9", 9090),
    ]


def of(service_id: str, port: int) -> ServiceRecord:
    ports = (replace(PORT, published_port=port),)
    return ServiceRecord(service_id=service_id, network_id="ing", name=service_id, ports=ports)


OLD = task("old", "10.0.0.7/24", ports=(PORT,))
NEW = task("new", "10.0.0.8/24", ports=of("web", 8081).ports)
FORMER_PORTS: Mapping[str, tuple[tuple[Record, ...], Mapping[int, int]]] = {
    "it stays beside the new one, for all that answer there": (
        (of("web", 8081), OLD, NEW),
        {8081: 2, 8080: 2},
    ),
    "until the last old task is to stop": (
        (of("web", 8081), replace(OLD, is_serving=False), NEW),
        {8081: 1},
    ),
    "also when the service publishes nothing any more": (
        (OLD, replace(NEW, ports=())),
        {8080: 1},
    ),
    "unless another service has it": ((of("web", 8081), of("api", 8080), OLD), {8081: 1, 8080: 0}),
}


@pytest.mark.parametrize(("records", "expected"), FORMER_PORTS.values(), ids=FORMER_PORTS)
async def test_a_port_that_an_update_takes_away(
    records: tuple[Record, ...], expected: Mapping[int, int]
) -> None:
    found = await published(INGRESS, *records)
    assert expected == {port.port: len(port.backends) for port in found}
    assert len(found) == len(expected)


OWN_PORTS: Mapping[str, tuple[PortConfig, int | None]] = {
    "the same": (PORT, 80),
    "one that led elsewhere": (PortConfig(target_port=81, published_port=8080), 81),
    "another one to the same place": (PortConfig(target_port=80, published_port=9000), 80),
    "another one to another place": (PortConfig(target_port=81, published_port=9000), None),
    "one of another protocol": (replace(PORT, protocol=Protocol.UDP), None),
}


@pytest.mark.parametrize(("own", "target"), OWN_PORTS.values(), ids=OWN_PORTS.keys())
def test_where_a_task_answers_follows_from_what_was_published_when_it_was_made(
    own: PortConfig, target: int | None
) -> None:
    service = ServiceRecord(service_id="s", network_id="n", name="web", ports=(PORT,))
    task = EndpointRecord(
        task_id="t",
        network_id="n",
        node_id="x",
        addresses=("10.0.0.5/24",),
        is_serving=True,
        ports=(own,),
    )
    [port] = mesh_ports.published([service, task]).own
    assert [backend.port for backend in port.backends] == ([target] if target else [])


async def test_a_port_names_the_tasks_that_are_lost() -> None:
    (port,) = await published(
        INGRESS, web(PORT), replace(task("a", "10.0.0.8/24", is_serving=False), is_lost=True)
    )
    assert (port.backends, port.lost) == ((), (Backend(address="250.0.0.8", port=80),))


async def test_a_port_without_tasks_is_held() -> None:
    assert await published(INGRESS, web(PORT)) == (PublishedPort(protocol=Protocol.TCP, port=8080),)


async def test_ports_of_mode_host_are_not_the_meshs() -> None:
    mode_host = PortConfig(target_port=80, published_port=8080, publish_mode=PublishMode.HOST)
    assert await published(INGRESS, web(mode_host)) == ()


async def test_how_the_client_is_seen_is_the_ports() -> None:
    kept = PortConfig(target_port=80, published_port=8080, client_address=ClientAddress.PRESERVED)
    assert [port.client_address for port in await published(INGRESS, web(kept))] == [
        ClientAddress.PRESERVED
    ]


async def test_clients_stay_with_their_task_where_the_service_says_so() -> None:
    assert [port.is_sticky for port in await published(INGRESS, web(PORT))] == [False]
    sticky = replace(web(PORT), is_sticky=True)
    assert [port.is_sticky for port in await published(INGRESS, sticky)] == [True]


async def test_only_what_is_otherwise_is_published_again() -> None:
    ports = Ports()
    mesh = RoutingMesh(ports.publish, ports.is_complete)
    told = keyed(INGRESS, web(PORT), task("a", "10.0.0.7/24"))
    await mesh.sync(told, told.keys())
    await mesh.sync(told, {"endpoint/ing/a"})
    assert len(ports.asked) == 1
    await mesh.sync(keyed(INGRESS, web(PORT)), {"endpoint/ing/a"})
    assert [len(asked[0].backends) for asked in ports.asked] == [1, 0]


async def test_as_long_as_nothing_is_known_nothing_is_touched() -> None:
    ports = Ports()
    await RoutingMesh(ports.publish, ports.is_complete).sync({}, ())
    assert ports.asked == []


async def test_a_port_that_something_else_has_is_told_of_and_tried_again() -> None:
    ports = Ports()
    ports.faults = (TAKEN,)
    mesh = RoutingMesh(ports.publish, ports.is_complete)
    told = keyed(INGRESS, web(PORT))
    await mesh.sync(told, told.keys())
    assert await mesh.differences() == [("ing", TAKEN.reason)]
    ports.faults = ()
    await mesh.check()
    assert await mesh.differences() == []
    await mesh.check()
    assert len(ports.asked) == 2


async def test_outside_a_swarm_nothing_is_published() -> None:
    ports = Ports()
    mesh = RoutingMesh(ports.publish, ports.is_complete)
    told = keyed(INGRESS, web(PORT))
    await mesh.sync(told, told.keys())
    await mesh.clear()
    assert ports.asked[-1] == ()
    assert await mesh.differences() == []


async def test_a_released_port_is_taken_within_two_seconds_and_then_left_alone() -> None:
    ports, clock, records = Ports(), FakeClock(), keyed(INGRESS, web(PORT))
    mesh = RoutingMesh(ports.publish, ports.is_complete)
    ports.faults = [TAKEN]
    async with run_alongside(mesh.retry_ports(clock)):
        await mesh.sync(records, records.keys())
        await clock.advance(100)
        assert await mesh.differences()
        ports.faults = []
        await clock.advance(1.5)
        assert not await mesh.differences()
        ports.asked.clear()
        await clock.advance(100)
    assert not ports.asked
