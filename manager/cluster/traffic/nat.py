"""Tells from a node's addresses whether it is behind NAT. Pure."""

from common.model.node import Node
from common.network.addresses import ip_address


def valid_address(text: str) -> str:
    """An address from an agent; "" if it is none."""
    try:
        return str(ip_address(text))
    except ValueError:
        return ""


def is_behind_nat(node: Node) -> bool:
    """Whether it connects from an address that its host does not have. Old releases do not list theirs."""
    own, source = node.description.source_addresses, node.status.addr
    if not own or source in own or not valid_address(source):
        return False
    return not (ip_address(source).is_loopback or ip_address(source).is_link_local)


def may_be_outgoing_only(node: Node) -> bool:
    """A node that advertises its public address is taken at its word."""
    return node.status.addr != node.description.addresses.advertised and is_behind_nat(node)
