import asyncio
import os
import struct
import subprocess
import sys

import pytest
from pyroute2.netlink.rtnl.ifinfmsg import ifinfmsg

from worker.kernel.net import netlink

CHANGES = """
from worker.kernel.net import links, netlink
from worker.kernel.net.netlink_socket import NetlinkSocket
addresses = [netlink.Address("10.9.0.1/24"), netlink.Address("10.9.1.1/24")]
with NetlinkSocket() as kernel:
    index = links.create_bridge(kernel, "b0", mac="02:00:00:00:00:01", mtu=1500)
    kernel.run(links.add_addresses(index, addresses))
netlink.set_up(index, mtu=1400)
netlink.remove_address(index, addresses[0])
assert netlink.interface("b0").mtu == 1400
assert [one.address for one in netlink.addresses()] == addresses[1:]
assert [one.destination for one in netlink.routes()] == [addresses[1].network]
"""


def test_the_kernel_tells_of_links_addresses_and_routes() -> None:
    loopback = next(link for link in netlink.interfaces() if link.name == "lo")
    assert loopback == netlink.interface("lo") == netlink.interface(index=1)
    assert loopback.mtu > 0
    assert (
        netlink.HostAddress(interface=1, address=netlink.Address("127.0.0.1/8"))
        in netlink.addresses()
    )
    assert netlink.Network("127.0.0.0/8") in {route.destination for route in netlink.routes()}


def test_a_link_that_is_not_there_is_none() -> None:
    assert netlink.interface("nothing") is None
    assert netlink.interface(index=2**31 - 1) is None


def test_a_refusal_is_an_error_of_the_system() -> None:
    with pytest.raises(OSError, match=r"No such device|Operation not permitted"):
        netlink.set_up(2**31 - 1, mtu=1500)


async def test_a_thread_may_ask_while_a_loop_runs_elsewhere() -> None:
    assert await asyncio.to_thread(netlink.interfaces)


def test_a_vlan_is_requested_as_pyroute2_reads_it(monkeypatch: pytest.MonkeyPatch) -> None:
    """Not every kernel that runs the tests has VLANs."""
    sent = []
    monkeypatch.setattr(netlink.NetlinkSocket, "run", lambda _, requests: sent.extend(requests))
    netlink.create_vlan("eth0.300", alias="ours", parent=7, vlan=300)
    created, changed = (
        ifinfmsg(struct.pack("=IHHII", 16 + len(one.body), one.type, 0, 0, 0) + one.body)
        for one in sent
    )
    created.decode()
    changed.decode()
    assert (created.get_attr("IFLA_IFNAME"), created.get_attr("IFLA_LINK")) == ("eth0.300", 7)
    assert created.get_nested("IFLA_LINKINFO", "IFLA_INFO_KIND") == "vlan"
    assert created.get_nested("IFLA_LINKINFO", "IFLA_INFO_DATA", "IFLA_VLAN_ID") == 300
    assert (changed.get_attr("IFLA_IFALIAS"), changed["state"]) == ("ours", "up")


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_links_and_addresses_are_changed() -> None:
    subprocess.run(["unshare", "--net", sys.executable, "-c", CHANGES], check=True)
