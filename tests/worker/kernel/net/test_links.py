import ipaddress
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.privileges import needs_root
from worker.kernel import namespaces
from worker.kernel.net import links, netlink, vxlan
from worker.kernel.net.netlink_socket import NetlinkSocket, attributes

pytestmark = needs_root
MAC = "02:42:0a:00:00:01"
IFLA_BR_MCAST_SNOOPING = 23


@pytest.fixture
def kernel(tmp_path: Path) -> Iterator[NetlinkSocket]:
    """The test runs in a network namespace of its own."""
    path = tmp_path / "net"
    namespaces.create_network_namespace(path)
    try:
        with namespaces.in_network_namespace_at(path), NetlinkSocket() as opened:
            yield opened
    finally:
        namespaces.remove_network_namespace(path)


@pytest.mark.parametrize("snooping", [True, False])
def test_a_bridge_has_its_settings(kernel: NetlinkSocket, *, snooping: bool) -> None:
    index = links.create_bridge(kernel, "br", mac=MAC, mtu=1400, alias="ours", snooping=snooping)
    assert netlink.interface("br") == netlink.Interface(
        index=index, name="br", kind="bridge", mtu=1400, alias="ours"
    )
    link = attributes(links.look(kernel, "br") or b"", links.IFINFO.size)
    data = attributes(attributes(link[links.IFLA_LINKINFO])[links.IFLA_INFO_DATA])
    assert link[links.IFLA_ADDRESS].hex(":") == MAC
    assert data[IFLA_BR_MCAST_SNOOPING] == bytes([snooping])


def test_a_link_that_has_the_name_already_is_not_marked(kernel: NetlinkSocket) -> None:
    with pytest.raises(FileExistsError):
        links.create_bridge(kernel, "lo", mac=MAC, mtu=1500, alias="ours")
    assert {link.alias for link in netlink.interfaces()} == {""}


@pytest.mark.parametrize(
    ("text", "peer"),
    [("10.0.0.1/24", "10.0.0.2"), ("10.0.0.0/31", "10.0.0.1"), ("10.0.0.1/32", "10.0.0.1")],
)
def test_an_address_is_added_once_and_no_host_becomes_a_broadcast(
    kernel: NetlinkSocket, text: str, peer: str
) -> None:
    address = ipaddress.IPv4Interface(text)
    index = links.create_bridge(kernel, "br", mac=MAC, mtu=1500)
    kernel.run([links.up("br"), *links.add_addresses(index, [address, address])])
    assert netlink.addresses() == [netlink.HostAddress(index, address)]
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
        assert udp.connect_ex((peer, 9)) == 0  # EACCES for a broadcast address


def test_a_link_is_deleted_by_name_or_index_and_may_be_gone(kernel: NetlinkSocket) -> None:
    links.create_bridge(kernel, "one", mac=MAC, mtu=1500)
    index = links.create_bridge(kernel, "two", mac=MAC, mtu=1500)
    for link in ("one", index, "one", index):
        links.delete(kernel, link)
    assert {"one", "two"}.isdisjoint(vxlan.links(kernel))
    with pytest.raises(OSError, match="Operation not supported"):
        links.delete(kernel, "lo")
