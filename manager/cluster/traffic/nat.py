"""Tells from a node's addresses whether it is behind NAT. Pure."""

from collections.abc import Collection

from common.model.node import SOURCE_ADDRESSES_MAX, Node
from common.network.addresses import ip_address


def valid_address(text: str) -> str:
    """An address from an agent; "" if it is none."""
    try:
        return str(ip_address(text))
    except ValueError:
        return ""


def is_remote(text: str) -> bool:
    """Whether it can be the address of another host. An agent can claim any, such as that of a metadata service."""
    if not valid_address(text):
        return False
    address = ip_address(text)
    # A first byte of 0 covers the unspecified addresses, and IPv4 addresses mapped to IPv6.
    is_local = address.is_loopback or address.is_link_local or not address.packed[0]
    return not (is_local or address.is_multicast or address.is_reserved)


def is_translated(address: str, own: Collection[str]) -> bool:
    """Whether a host certainly lacks an address that it uses. Its list is bounded, and old releases send none."""
    is_cut = sum((":" in other) == (":" in address) for other in own) >= SOURCE_ADDRESSES_MAX // 2
    return bool(own) and not is_cut and address not in own and is_remote(address)


def is_behind_nat(node: Node) -> bool:
    """Whether it connects from an address that its host does not have."""
    return is_translated(node.status.addr, node.description.source_addresses)


def may_be_outgoing_only(node: Node) -> bool:
    """A node that advertises its public address is taken at its word."""
    return node.status.addr != node.description.addresses.advertised and is_behind_nat(node)
