import asyncio
import os
import subprocess
import sys

import pytest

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


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_pyroute2_is_imported_late_and_whatever_another_library_does_to_the_socket_module() -> None:
    subprocess.run(["unshare", "--net", sys.executable, "-c", BROKEN_BY_ANOTHER], check=True)
