"""The addresses that lead to this node or to its containers."""

from ipaddress import ip_network

from worker.images.registry.address_filter import Networks
from worker.kernel.net import netlink
from worker.network.bridge import is_ours


def read_node_networks() -> Networks:
    """The address of each interface, and the whole subnet of each of swarmd's bridges. It blocks."""
    bridges = {link.index for link in netlink.interfaces() if is_ours(link)}
    return [
        item.address.network if item.interface in bridges else ip_network(item.address.ip)
        for version in (4, 6)
        for item in netlink.addresses(version)
    ]
