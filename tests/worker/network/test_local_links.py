"""What a new network of a node must not take from its host."""

import pytest

from common.errors import ForbiddenError
from common.model.container_spec import Driver
from common.model.network import IpamConfig, Network, NetworkSpec
from worker.kernel.net.netlink import Address, HostAddress, Interface
from worker.network.bridge import Host
from worker.network.local_links import check_addresses

HOST = Host(
    interfaces=[Interface(index=2, name="eth0")],
    routes=[],
    addresses=[HostAddress(interface=2, address=Address("10.0.0.5/8"))],
)


def network(subnet: str, driver: str = "bridge") -> Network:
    config = IpamConfig(subnet=subnet, gateway=subnet.replace("0/", "1/").partition("/")[0])
    return Network(
        id="n", spec=NetworkSpec(name="web", driver=Driver(name=driver)), subnets=(config,)
    )


@pytest.mark.parametrize("subnet", ["10.0.0.0/24", "10.0.0.0/16"])
def test_no_bridge_has_the_hosts_own_address_in_its_subnet(subnet: str) -> None:
    with pytest.raises(ForbiddenError, match=f"{subnet} contains this host's address 10.0.0.5"):
        check_addresses(network(subnet), HOST)


@pytest.mark.parametrize(
    "allowed",
    [network("10.5.0.0/24"), network("fd00::/64"), network("10.0.0.0/24", driver="macvlan")],
    ids=["a part that the host is not in", "the other family", "a network of the host's link"],
)
def test_the_rest_of_what_the_host_reaches_may_be_used(allowed: Network) -> None:
    check_addresses(allowed, HOST)
