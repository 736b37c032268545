from collections.abc import Sequence

import pytest

from common.model.endpoint import (
    Endpoint,
    EndpointMode,
    EndpointSpec,
    PortConfig,
    PublishMode,
    VirtualIp,
)
from common.model.network import Network
from common.model.service import Service, ServiceSpec
from common.model.task import NetworkAttachmentConfig, TaskSpec
from manager.allocator.service_networks import (
    NetworkMissingError,
    lacks_virtual_ips,
    networks_of_spec,
)
from tests.support.builders import ingress, network

PUBLISHED = PortConfig(target_port=80)
ON_HOST = PortConfig(target_port=80, publish_mode=PublishMode.HOST)
KNOWN = {"net": network(), "new": network("new", subnets=()), "ingress": ingress()}


def spec(
    *names: str, ports: Sequence[PortConfig] = (), mode: EndpointMode = EndpointMode.VIP
) -> ServiceSpec:
    networks = tuple(NetworkAttachmentConfig(target=name) for name in names)
    endpoint = EndpointSpec(mode=mode, ports=tuple(ports))
    return ServiceSpec(task_template=TaskSpec(networks=networks), endpoint_spec=endpoint)


JOINED: dict[str, tuple[ServiceSpec, list[str]]] = {
    "none": (spec(), []),
    "its own": (spec("net"), ["net"]),
    "twice the same": (spec("net", "net"), ["net"]),
    "one of the node": (spec("bridge"), []),
    "with ports on every node": (spec("net", ports=[PUBLISHED]), ["ingress", "net"]),
    "with ports on its nodes": (spec("net", ports=[ON_HOST]), ["net"]),
    "with the node's own network": (spec("host", ports=[PUBLISHED]), []),
    "as older clients say it": (
        ServiceSpec(networks=(NetworkAttachmentConfig(target="net"),)),
        ["net"],
    ),
}


@pytest.mark.parametrize("case", JOINED)
def test_joins(case: str) -> None:
    requested, expected = JOINED[case]
    assert [
        one.network.id for one in networks_of_spec(requested, KNOWN, KNOWN["ingress"])
    ] == expected


def test_what_is_not_there_yet() -> None:
    with pytest.raises(NetworkMissingError, match=r"^network new has no subnet yet$") as caught:
        networks_of_spec(spec("net", "new"), KNOWN, None)
    assert caught.value.network_id == "new"
    with pytest.raises(NetworkMissingError, match=r"^no ingress network exists"):
        networks_of_spec(spec(ports=[PUBLISHED]), {"net": network()}, None)


def test_until_a_cluster_has_its_first_ingress_network_ports_are_published_without() -> None:
    published = spec("bridge", ports=[PUBLISHED])
    assert networks_of_spec(published, KNOWN, None, awaits_ingress=True) == ()
    with pytest.raises(NetworkMissingError, match=r"^no ingress network exists"):
        networks_of_spec(spec("net", ports=[PUBLISHED]), KNOWN, None, awaits_ingress=True)


LACKS: dict[str, tuple[ServiceSpec, list[str], bool]] = {
    "no network": (spec(), [], False),
    "one to come": (spec("net"), [], True),
    "all there": (spec("net"), ["net"], False),
    "one of two": (spec("net", ports=[PUBLISHED]), ["net"], True),
    "none by its mode": (spec("net", mode=EndpointMode.DNSRR), [], False),
    "a network that is not ready": (spec("new"), [], False),
}


@pytest.mark.parametrize("case", LACKS)
def test_lacks_virtual_ips(case: str) -> None:
    requested, has, expected = LACKS[case]
    addresses = tuple(VirtualIp(network_id=one, addr="10.9.0.2/24") for one in has)
    of = Service(id="web", spec=requested, endpoint=Endpoint(virtual_ips=addresses))
    known: dict[str, Network] = KNOWN
    assert lacks_virtual_ips(of, known, known["ingress"]) is expected
