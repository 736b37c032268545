"""What the record of a node tells other nodes about its connectivity. Pure."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from common.model.node import Node, Role, is_down
from common.network.data_path import Transport
from common.protocol.network_records import NodeRecord
from manager.cluster.connectivity import Nodes, broken_paths, proven_isolation, unreachable
from manager.cluster.traffic.nat import is_remote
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
    """The data path address, the observed one, then those of its interfaces."""
    found: list[str] = []
    for text in filter(is_remote, dict.fromkeys((data_path_address, *source_addresses(node)))):
        if sum((":" in other) == (":" in text) for other in found) < ENDPOINTS_PER_VERSION_MAX:
            found.append(text)
    return tuple(found)


def affected_peers(changed: Changed) -> Iterator[str]:
    """The ids of the other nodes whose records this change may alter."""
    for node in (changed.old, changed.new):
        if isinstance(node, Node):
            yield from unreachable(node, encrypted=False)
            yield from unreachable(node, encrypted=True)
