"""The feature gate: the leader enables a feature once every manager supports it."""

from collections.abc import Container, Iterable
from dataclasses import dataclass

from common.features import SUPPORTED, is_enabled, supports
from common.model.cluster import Cluster
from common.model.node import Node, Role


@dataclass(frozen=True, slots=True, kw_only=True)
class OutdatedNode:
    """A node that last reported a release without some features of this one."""

    node: Node
    missing: tuple[str, ...]
    """The features that it lacks."""
    blocks: tuple[str, ...]
    """Those of them that the swarm cannot enable until this node is upgraded; empty for a worker."""


def outdated_nodes(
    nodes: Iterable[Node], cluster: Cluster | None, members: Container[str] = ()
) -> list[OutdatedNode]:
    """The nodes to upgrade, in the given order. ``members`` are the node ids of the Raft members. Pure."""
    outdated = []
    for node in nodes:
        missing = tuple(name for name in SUPPORTED if not supports(node, name))
        if missing:
            disabled = tuple(name for name in missing if not is_enabled(cluster, name))
            blocks = disabled if _is_manager(node, members) else ()
            outdated.append(OutdatedNode(node=node, missing=missing, blocks=blocks))
    return outdated


def _is_manager(node: Node, members: Container[str]) -> bool:
    """A demoted manager receives the log until it is removed from the Raft group."""
    return node.spec.role is Role.MANAGER or node.id in members
