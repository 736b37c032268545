"""What the record of a node tells load balancers about its connectivity. Pure."""

from collections.abc import Iterator
from dataclasses import replace

from common.model.node import Node, is_down
from common.network.data_path import Transport
from common.protocol.network_records import NodeRecord
from manager.cluster.connectivity import Nodes, broken_paths, proven_isolation, unreachable
from manager.store.watch import Changed


def with_connectivity(record: NodeRecord, nodes: Nodes) -> NodeRecord:
    """Adds ``why_cannot_serve`` for all networks at once, and the broken paths."""
    node, paths = nodes[record.node_id], list[str]()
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


def affected_peers(changed: Changed) -> Iterator[str]:
    """The ids of the other nodes whose records this change may alter."""
    for node in (changed.old, changed.new):
        if isinstance(node, Node):
            yield from unreachable(node, encrypted=False)
            yield from unreachable(node, encrypted=True)
