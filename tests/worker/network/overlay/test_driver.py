"""With which addresses a container joins an overlay network."""

import ipaddress

import pytest

from common.errors import InvalidInputError
from worker.kernel.net.vxlan import Vxlan
from worker.network.attachment import Join
from worker.network.overlay.driver import addresses_of
from worker.network.overlay.plan import Plan

PLAN = Plan(
    vxlan=Vxlan(vni=4097, port=4789, local=ipaddress.ip_address("192.0.2.1")),
    mtu=1450,
    gateways=(ipaddress.ip_interface("10.0.1.1/24"), ipaddress.ip_interface("fd00:1::1/64")),
    gateway_mac=bytes.fromhex("02420a000101"),
)


def join(address: str = "", address6: str = "", mac: str = "") -> Join:
    return Join(
        network_id="n", network_name="app", address=address, address6=address6, mac_address=mac
    )


def test_addresses_get_the_prefix_length_of_their_subnet() -> None:
    found = addresses_of(join("10.0.1.5", "fd00:1::5"), PLAN)
    assert [str(address) for address in found] == ["10.0.1.5/24", "fd00:1::5/64"]


@pytest.mark.parametrize(
    "mac", ["02:42:0A:00:01:05", "02:42:0a:00:01:09"], ids=["its own", "another"]
)
def test_a_mac_address_that_follows_from_one_of_the_network_may_be_named(mac: str) -> None:
    assert addresses_of(join("10.0.1.5", mac=mac), PLAN)


REFUSED = {
    "none was given": (join(), "no address was assigned on network app"),
    "of another subnet": (join("10.9.9.9"), "10.9.9.9 is not in a subnet of network app"),
    "a MAC of another network": (
        join("10.0.1.5", mac="02:42:0a:00:02:05"),
        "custom MAC address is not supported",
    ),
    "a MAC of one's own": (
        join("10.0.1.5", mac="02:00:00:00:00:01"),
        "custom MAC address is not supported",
    ),
}


@pytest.mark.parametrize(("wish", "reason"), REFUSED.values(), ids=REFUSED)
def test_refused(wish: Join, reason: str) -> None:
    with pytest.raises(InvalidInputError, match=reason):
        addresses_of(wish, PLAN)
