"""Addresses and ports of the data path that are derived from other values instead of being distributed. Pure."""

import ipaddress
from enum import StrEnum
from typing import Final

NODE_NUMBER_MAX: Final = 32_766
_MESH: Final = ipaddress.IPv4Network("169.254.0.0/17")
"""The lower half of link-local (RFC 3927): used only on the ingress network and between peers of encrypted networks."""
_STAND_INS: Final = int(ipaddress.IPv4Address("240.0.0.0"))
"""Of 240.0.0.0/4, which is reserved (RFC 1112): no network that a host reaches has such addresses."""
VXLAN_OVERHEAD: Final = 50
"""Bytes that VXLAN over IPv4 adds to a packet (RFC 7348); 20 more over IPv6."""
WIREGUARD_OVERHEAD: Final = 80
"""Bytes that WireGuard adds, with an outer header of IPv6."""

WIREGUARD_PORTS: Final = (51_840, 51_841)
"""UDP ports of a node's two WireGuard devices."""


class Transport(StrEnum):
    """How overlay traffic travels between nodes."""

    VXLAN = "vxlan"
    WIREGUARD = "wireguard"


def mesh_address(node_number: int) -> ipaddress.IPv4Address:
    """A node's address on the ingress network and as a WireGuard peer.

    Raises:
        ValueError: the number is out of range.
    """
    if not 1 <= node_number <= NODE_NUMBER_MAX:
        raise ValueError(f"invalid node number {node_number}")
    return _MESH.network_address + node_number


def mesh_network() -> ipaddress.IPv4Network:
    """The subnet of all mesh addresses."""
    return _MESH


def stand_in(address: ipaddress.IPv4Address) -> ipaddress.IPv4Address:
    """The alias by which hosts address a task on the ingress network: 250.0.0.7 for 10.0.0.7.

    The task's own address may belong to another machine in the host's network. The lower 28 bits are the same.
    """
    return ipaddress.IPv4Address(int(address) | _STAND_INS)


def stand_in_text(address: str) -> str:
    """``stand_in`` for strings, ten times faster: a service may have thousands of tasks."""
    first, _, rest = address.partition(".")
    return f"{int(first) | _STAND_INS >> 24}.{rest}"


def stand_ins(subnet: ipaddress.IPv4Network) -> ipaddress.IPv4Network:
    """The aliases of all addresses of a subnet."""
    return ipaddress.IPv4Network((stand_in(subnet.network_address), subnet.prefixlen))


def mac_of(address: ipaddress.IPv4Address | ipaddress.IPv6Address) -> str:
    """The MAC address that belongs to an IP address, as Docker derives it.

    For IPv6 it uses the last four bytes; an endpoint with both uses its IPv4 address.
    """
    return "02:42:" + address.packed[-4:].hex(":")
