"""What the record of a node tells other nodes about its connectivity. Pure."""

from collections.abc import Iterator
from dataclasses import replace
from ipaddress import ip_address
from typing import Final

from common.model.node import Node, Role, is_down
from common.network.data_path import Transport
from common.protocol.network_records import NodeRecord
from manager.cluster.connectivity import Nodes, broken_paths, proven_isolation, unreachable
from manager.routes.proxies import source_addresses
from manager.store.watch import Changed

ENDPOINTS_PER_VERSION_MAX: Final = 3


def with_connectivity(record: NodeRecord, nodes: Nodes) -> NodeRecord:
    """Adds ``why_cannot_serve`` for all networks at once, the broken paths, and how WireGuard reaches the node."""
    node, paths = nodes[record.node_id], list[str]()
    if record.stage:
        record = replace(
            record,
            endpoints=_endpoints(node, record.address),
            is_relay=node.spec.role is Role.MANAGER,
            is_outgoing_only=node.is_outgoing_only,
        )
    unserved = {fault.network_id for fault in node.description.host.faults}
    for transport in Transport:
        encrypted = transport is Transport.WIREGUARD
        if "" in unserved or proven_isolation(nodes, node, encrypted=encrypted):
            unserved.add(transport.value)
        peers = broken_paths(nodes, node, encrypted=encrypted)
        paths += (f"{transport}/{peer.id}" for peer in peers if not is_down(peer))
    if not (unserved or paths):
        return record
    return replace(record, unserved=tuple(sorted(unserved - {""})), broken_paths=tuple(paths))


def _endpoints(node: Node, data_path_address: str) -> tuple[str, ...]:
    """The data path address, the observed one, then those of its interfaces. An agent can claim any address."""
    found: list[str] = []
    counts = {4: 0, 6: 0}
    for text in dict.fromkeys((data_path_address, *source_addresses(node))):
        address = ip_address(text)
        # A first byte of 0 covers the unspecified addresses, and IPv4 addresses mapped to IPv6.
        is_local = address.is_loopback or address.is_link_local or not address.packed[0]
        if not (is_local or address.is_multicast or address.is_reserved):
            counts[address.version] += 1
            if counts[address.version] <= ENDPOINTS_PER_VERSION_MAX:
                found.append(text)
    return tuple(found)


def affected_peers(changed: Changed) -> Iterator[str]:
    """The ids of the other nodes whose records this change may alter."""
    for node in (changed.old, changed.new):
        if isinstance(node, Node):
            yield from unreachable(node, encrypted=False)
            yield from unreachable(node, encrypted=True)
