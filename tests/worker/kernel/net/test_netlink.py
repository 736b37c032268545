import asyncio
import subprocess
import sys

import pytest

from tests.support.privileges import needs_root
from worker.kernel.net import netlink

BROKEN_BY_ANOTHER = """
import socket, sys
def windows_only(family, packed): raise OSError("not here")
socket.inet_ntop = windows_only
from worker.kernel.net import netlink
netlink.interfaces()
netlink.set_up(1, mtu=1400)
assert "pyroute2" not in sys.modules
assert netlink.interface("lo").mtu == 1400 and netlink.addresses()
netlink.remove_address(1, netlink.Address("127.0.0.1/8"))
assert not netlink.addresses()
"""
WITH_A_TEMPORARY_ADDRESS = """
ip link add v type veth peer name w && ip link set v up && ip link set w up
echo 2 >/proc/sys/net/ipv6/conf/v/use_tempaddr
ip address add fd00::1/64 dev v nodad mngtmpaddr && ip address add fe80::1/64 dev v nodad
ip address show temporary | grep -q fd00 && exec "$0" -c '
from worker.kernel.net import netlink
print(*(one.address for one in netlink.stable_ipv6_addresses()))'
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


@needs_root
def test_pyroute2_is_imported_late_and_whatever_another_library_does_to_the_socket_module() -> None:
    subprocess.run(["unshare", "--net", sys.executable, "-c", BROKEN_BY_ANOTHER], check=True)


@needs_root
def test_temporary_and_link_local_addresses_are_not_stable() -> None:
    command = ["unshare", "--net", "sh", "-c", WITH_A_TEMPORARY_ADDRESS, sys.executable]
    assert subprocess.check_output(command, text=True).split() == ["fd00::1/64"]
