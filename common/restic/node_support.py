"""Decides whether the restic of a node can use a repository. Pure."""

from common.model.node import Node, node_name
from common.model.restic import ResticFacts
from common.restic import support


def why_no_restic(node: Node, location: str = "") -> str:
    """Why the node cannot run restic, or not on this location; "" if nothing is known against it."""
    facts, where = _facts(node), f"on node {node_name(node)}"
    if not node.description.has_restic:
        return support.unusable_reason(facts, where)
    return support.backend_reason(facts, location, where)


def restic_advice(node: Node, location: str = "") -> str:
    """What to do on the node about its ``why_no_restic``."""
    return support.install_advice(_facts(node), location)


def _facts(node: Node) -> ResticFacts:
    return node.description.restic or ResticFacts()
