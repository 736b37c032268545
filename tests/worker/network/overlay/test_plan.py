"""What the links of an overlay network are to be."""

import ipaddress
from dataclasses import replace
from itertools import pairwise

import pytest

from common.model.container_spec import Driver
from common.model.network import IpamConfig, Network, NetworkSpec
from common.model.traffic import TrafficStage
from common.protocol.network_records import NetworkRecord, NodeRecord
from worker.network.overlay.plan import Underlay, plan_of

OVER_IPV4 = Underlay(address=ipaddress.ip_address("192.0.2.1"), mtu=1500)
OVER_IPV6 = Underlay(address=ipaddress.ip_address("2001:db8::1"), mtu=1500)
OWN = NodeRecord(node_id="here", number=3, address="192.0.2.1")
OPTIONS = {"mtu": "com.docker.network.driver.mtu", "offload": "swarmd.checksum-offload"}
V4 = IpamConfig(subnet="10.0.1.0/24", gateway="10.0.1.1")
V6 = IpamConfig(subnet="fd00:1::/64", gateway="fd00:1::1")


def record(
    *subnets: IpamConfig, vni: int = 4097, ingress: bool = False, **options: str
) -> NetworkRecord:
    driver = Driver(
        name="overlay",
        options={OPTIONS.get(name, name): value for name, value in options.items()},
    )
    spec = NetworkSpec(name="net", ingress=ingress, driver=driver)
    return NetworkRecord(
        network=Network(id="net", spec=spec, subnets=subnets, vni=vni), data_path_port=7777
    )


MTUS = {
    "a packet less the headers of VXLAN": (record(V4), OVER_IPV4, 1450),
    "the outer header is longer over IPv6": (record(V4), OVER_IPV6, 1430),
    "encryption takes more": (record(V4, encrypted="true"), OVER_IPV4, 1370),
    "the option lowers it": (record(V4, mtu="1200"), OVER_IPV4, 1200),
    "the option cannot raise it": (record(V4, mtu="9000"), OVER_IPV4, 1450),
    "an option that is no number has no effect": (record(V4, mtu="many"), OVER_IPV4, 1450),
    "nor has an endless one": (record(V4, mtu="9" * 5000), OVER_IPV4, 1450),
    "IPv6 has at least its least": (record(V4, V6, mtu="1000"), OVER_IPV4, 1280),
}


@pytest.mark.parametrize(("network", "underlay", "expected"), MTUS.values(), ids=MTUS)
def test_mtu(network: NetworkRecord, underlay: Underlay, expected: int) -> None:
    plan = plan_of(network, OWN, underlay)
    assert plan is not None
    assert plan.mtu == expected


def test_the_gateway_of_ipv4_gives_the_link_address() -> None:
    plan = plan_of(record(V6, V4), OWN, OVER_IPV4)
    assert plan is not None
    assert [str(gateway) for gateway in plan.gateways] == ["10.0.1.1/24", "fd00:1::1/64"]
    assert plan.gateway_mac == bytes.fromhex("02420a000101")
    assert (plan.vxlan.vni, plan.vxlan.port, str(plan.vxlan.local)) == (4097, 7777, "192.0.2.1")


def test_an_encrypted_network_ends_at_the_nodes_mesh_address() -> None:
    plan = plan_of(record(V4, encrypted="true"), OWN, OVER_IPV4)
    assert plan is not None
    assert str(plan.vxlan.local) == "169.254.0.3"


def test_the_ingress_network_has_a_place_for_the_node() -> None:
    plan = plan_of(record(V4, ingress=True), OWN, OVER_IPV4)
    assert plan is not None
    assert str(plan.mesh) == "169.254.0.3"


def test_checksums_are_left_to_hardware_unless_an_option_says_otherwise() -> None:
    plain, careful = (
        plan_of(found, OWN, OVER_IPV4) for found in (record(V4), record(V4, offload="off"))
    )
    assert plain is not None
    assert careful is not None
    assert (plain.offloads_checksums, careful.offloads_checksums) == (True, False)


NOT_YET = {
    "no subnet": (record(), OWN),
    "no identifier": (record(V4, vni=0), OWN),
    "the node has no number": (
        record(V4),
        NodeRecord(node_id="here", number=0, address="192.0.2.1"),
    ),
}


@pytest.mark.parametrize(("network", "own"), NOT_YET.values(), ids=NOT_YET)
def test_without_what_the_managers_give_there_is_no_plan(
    network: NetworkRecord, own: NodeRecord
) -> None:
    assert plan_of(network, own, OVER_IPV4) is None


@pytest.mark.parametrize("ingress", [False, True])
def test_nodes_at_adjacent_stages_accept_what_the_other_sends(*, ingress: bool) -> None:
    network = record(V4, ingress=ingress)
    plans = [plan_of(network, replace(OWN, stage=stage), OVER_IPV4) for stage in TrafficStage]
    for sender, receiver in (*pairwise(plans), *pairwise(reversed(plans))):
        assert sender
        assert receiver
        assert sender.vxlan in (receiver.vxlan, receiver.receiver)
        assert (sender.route_mtu or sender.mtu) <= (1370 if sender.is_encrypted else receiver.mtu)


def test_no_stage_changes_an_encrypted_network() -> None:
    network = record(V4, encrypted="true")
    plans = {plan_of(network, replace(OWN, stage=stage), OVER_IPV4) for stage in TrafficStage}
    assert plans == {plan_of(network, OWN, OVER_IPV4)}
