"""Decisions of a root CA rotation: desired certificates, nodes that are behind, the end. Pure."""

from collections.abc import Collection, Iterable
from typing import Final

from common.model.cluster import RootCa
from common.model.node import Node, NodeState, Role
from common.protocol.messages import NodeTold
from manager.cluster.node_ca.roots import issuer_key, trust_of, trusts

TURN_NODES_MAX: Final = 30
"""Nodes that renew at the same time; Docker's number."""


def certificate_role(node: Node, *, is_member: bool) -> Role:
    """The role in a node's certificate. A demoted manager becomes a worker once it has left the Raft log."""
    if node.spec.role is Role.MANAGER or is_member:
        return Role.MANAGER
    return Role.WORKER


def issuer_of(node: Node) -> bytes:
    """The public key of the issuer of the node's certificate, as the node reports it; empty: unknown."""
    tls_info = node.description.tls_info
    return b"" if tls_info is None else tls_info.cert_issuer_public_key


def node_told_for(
    root: RootCa, node: Node, managers: tuple[str, ...] = (), *, is_member: bool, is_turn: bool
) -> NodeTold:
    """The desired role and certificate of a node. Before its turn it is not asked to renew.

    Raises:
        SystemFailureError: the root is damaged.
    """
    wanted = issuer_key(root)
    return NodeTold(
        role=certificate_role(node, is_member=is_member),
        trust=trust_of(root),
        issuer=wanted if is_turn or issuer_of(node) == wanted else b"",
        managers=managers,
    )


def nodes_behind(root: RootCa, nodes: Iterable[Node]) -> list[Node]:
    """The nodes without a certificate from the new root CA, or without trust in it.

    The reports of nodes are trusted: a node that reports wrongly harms only itself.
    """
    wanted, following = issuer_key(root), root.rotation
    return [
        node
        for node in nodes
        if issuer_of(node) != wanted
        or (
            following is not None
            and node.description.tls_info is not None
            and not trusts(node.description.tls_info.trust_root, following)
        )
    ]


def next_turn(waiting: Iterable[Node], already_asked: Collection[str]) -> list[str]:
    """The ids of the next nodes to renew: connected, and not asked yet."""
    there = (node.id for node in waiting if node.status.state is NodeState.READY)
    return sorted(node_id for node_id in there if node_id not in already_asked)[:TURN_NODES_MAX]


def completed(root: RootCa, worker_token: str, manager_token: str) -> RootCa:
    """The root CA after the rotation. Join tokens contain its digest, so they are new, too."""
    following = root.rotation
    if following is None:
        return root
    return RootCa(
        certificate=following.certificate,
        key=following.key,
        worker_token=worker_token,
        manager_token=manager_token,
    )
