"""A note about paths between nodes that lose large packets. TCP adapts to them, so nothing counts as a problem."""

from collections.abc import Iterator, Mapping
from typing import Final

from common.model.cluster import Cluster
from common.model.node import Node, NodeState, node_name
from manager.cluster.reasons import swarmctl
from manager.status.problems.problem import ObjectType, Problem, Severity, listed, natural

_PLAUSIBLE_MTUS: Final = range(1024, 65_536)


def narrow_path_notes(nodes: Mapping[str, Node], cluster: Cluster | None) -> Iterator[Problem]:
    """One note for the swarm, with the narrowest path of each node."""
    paths: dict[str, int] = {}
    for node in nodes.values():
        report = node.description.overlay
        peer, mtu = nodes.get(report.narrow_peer), report.narrow_mtu
        if peer is None or peer is node or mtu not in _PLAUSIBLE_MTUS:
            continue
        if node.status.state is peer.status.state is NodeState.READY:
            pair = " and ".join(sorted((node_name(node), node_name(peer)), key=natural))
            paths[pair] = min(mtu, paths.get(pair, mtu))
    if paths:
        pairs = sorted(paths, key=lambda pair: (paths[pair], natural(pair)))
        named = listed([f"{pair} (MTU {paths[pair]})" for pair in pairs], len(pairs))
        yield Problem(
            type=ObjectType.SWARM,
            id=cluster.id if cluster else "",
            name="networks",
            kind="narrow-path",
            state="narrow path",
            severity=Severity.WARNING,
            command=swarmctl("network verify --paths"),
            reasons=(
                f"large UDP datagrams can be lost between {named}; TCP adapts",
                "if a service needs them, set that MTU on the interfaces of all hosts, and restart the tasks",
            ),
            is_note=True,
        )
