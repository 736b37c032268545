"""Whether a node can serve an overlay network, by its self-test and the probes of its peers. Pure.

A node may report faults of its own, but cannot accuse another: a path is broken only if both ends report it. So an
older release, which neither sends nor answers probes, causes no false alarm.

``why_cannot_serve`` only ever ranks a node last. Callers that find no better one use it anyway.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from common.model.cluster import DEFAULT_DATA_PATH_PORT, Cluster
from common.model.network import Network
from common.model.node import OVERLAY_PEERS_MAX, Node, Role, is_down, node_name
from common.model.traffic import TrafficStage
from common.network.data_path import WIREGUARD_PORTS
from common.text.plain_text import one_line
from common.text.wording import and_more
from manager.store.indexes import SUSPECT
from manager.store.state import State

WITNESSES_MIN: Final = 2
"""Peers that must fail to reach a node before it counts as cut off. With one, either end may be at fault."""
WORKER_WITNESSES_MIN: Final = 3
"""The same before it is avoided, unless one is a manager: workers could drop its probes to attract its tasks."""
NAME_CHARACTERS_MAX: Final = 64
NAT_REMEDY: Final = "a node behind NAT needs `swarmctl swarm update --encrypt-traffic`"
Nodes = Mapping[str, Node]


class Kind(IntEnum):
    """Of an impairment, the mildest first."""

    BROKEN_PATH = 1
    CUT_OFF = 2
    FAULT = 3
    """Not even the node's own tasks reach each other."""


@dataclass(frozen=True, slots=True)
class Impairment:
    """Why traffic does not reach a node."""

    kind: Kind
    node: Node
    peers: tuple[Node, ...] = ()
    is_encrypted: bool = False
    cause: str = ""
    """Of a fault, in the node's words."""

    def text(self, cluster: Cluster | None) -> str:
        """A sentence with the likely remedy."""
        name = shown_name(self.node)
        if self.kind is Kind.FAULT:
            return f"the data path of node {name} has failed: {self.cause}"
        peers = and_more(sorted(map(shown_name, self.peers)))
        ports = ports_text(cluster, encrypted=self.is_encrypted)
        remedy = f"open {ports} between the nodes"
        is_nat = self.node.is_outgoing_only or all(peer.is_outgoing_only for peer in self.peers)
        if is_nat and not self.is_encrypted:
            remedy = NAT_REMEDY
        return f"node {name} cannot reach {peers} over the overlay: {remedy}"


def is_encrypted(node: Node, network: Network) -> bool:
    """Whether the node sends the network's traffic through WireGuard."""
    return network.is_encrypted or node.description.overlay.stage >= TrafficStage.SENDING


def why_cannot_serve(nodes: Nodes, node: Node, network: Network) -> Impairment | None:
    """Why the node is to be avoided for this network; None if it is not, or nothing is known."""
    return _fault(node, network) or proven_isolation(
        nodes, node, encrypted=is_encrypted(node, network)
    )


def why_cannot_reach(nodes: Nodes, node: Node, peer: Node, network: Network) -> Impairment | None:
    """Why tasks on these two nodes cannot connect, whichever is at fault. They may be the same node."""
    if (fault := _fault(node, network) or _fault(peer, network)) or node.id == peer.id:
        return fault
    encrypted = is_encrypted(node, network)
    first, second = sorted((node, peer), key=lambda end: (node_name(end), end.id))
    for end in (first, second):
        if found := isolation(nodes, end, encrypted=encrypted):
            return found
    if any(end.id == peer.id for end in broken_paths(nodes, node, encrypted=encrypted)):
        return Impairment(Kind.BROKEN_PATH, first, (second,), encrypted)
    return None


def unable_nodes(state: State, network_ids: Iterable[str]) -> dict[str, Impairment]:
    """By id, the nodes that are up and cannot serve one of these networks. In a healthy swarm it reads none."""
    suspects = [node for node in state.nodes_by_report.of(SUSPECT) if not is_down(node)]
    return {
        node.id: impairment
        for network in (overlays(state, network_ids) if suspects else ())
        for node in suspects
        if (impairment := why_cannot_serve(state.nodes, node, network))
    }


def overlays(state: State, network_ids: Iterable[str]) -> Iterator[Network]:
    """Those of the networks that span nodes, each once."""
    networks = map(state.networks.get, dict.fromkeys(network_ids))
    return (network for network in networks if network is not None and network.is_overlay)


def broken_paths(nodes: Nodes, node: Node, *, encrypted: bool) -> list[Node]:
    """The peers that the node reports and that report it; those that are down, with their last report."""
    peers = filter(None, map(nodes.get, dict.fromkeys(unreachable(node, encrypted=encrypted))))
    return [
        peer
        for peer in peers
        if peer.id != node.id and node.id in unreachable(peer, encrypted=encrypted)
    ]


def isolation(nodes: Nodes, node: Node, *, encrypted: bool) -> Impairment | None:
    """The impairment if the node reaches no peer, and enough of them confirm that.

    A witness still counts once it is down: among three nodes, nothing else tells then which survivor is cut off.
    """
    if not _is_isolated(node, encrypted=encrypted):
        return None
    peers = broken_paths(nodes, node, encrypted=encrypted)
    if len(peers) < WITNESSES_MIN or all(map(is_down, peers)):
        return None
    return Impairment(Kind.CUT_OFF, node, tuple(peers), encrypted)


def proven_isolation(nodes: Nodes, node: Node, *, encrypted: bool) -> Impairment | None:
    """Likewise, if the witnesses can be trusted and one reaches another node, which shows that the probes work."""
    found = isolation(nodes, node, encrypted=encrypted)
    if found is None or all(_is_isolated(peer, encrypted=encrypted) for peer in found.peers):
        return None
    has_manager = any(peer.spec.role is Role.MANAGER for peer in found.peers)
    return found if has_manager or len(found.peers) >= WORKER_WITNESSES_MIN else None


def unreachable(node: Node, *, encrypted: bool) -> tuple[str, ...]:
    """The ids that the node reports. Its report can change the results only for these."""
    report = node.description.overlay
    return (report.encrypted_unreachable if encrypted else report.unreachable)[:OVERLAY_PEERS_MAX]


def ports_text(cluster: Cluster | None, *, encrypted: bool) -> str:
    """The ports of a transport."""
    if encrypted:
        return f"UDP ports {and_more([str(port) for port in WIREGUARD_PORTS])}"
    return f"UDP port {cluster.data_path_port if cluster else DEFAULT_DATA_PATH_PORT}"


def _is_isolated(node: Node, *, encrypted: bool) -> bool:
    report = node.description.overlay
    return report.is_encrypted_isolated if encrypted else report.is_isolated


def _fault(node: Node, network: Network) -> Impairment | None:
    for fault in node.description.host.faults:
        if fault.network_id in ("", network.id):
            return Impairment(Kind.FAULT, node, cause=fault.cause)
    return None


def shown_name(node: Node) -> str:
    """The name for a message. A node chooses it, so it is bounded."""
    return one_line(node_name(node)[:NAME_CHARACTERS_MAX])
