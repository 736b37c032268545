"""Whether the managers keep their quorum when a node is lost. Pure."""

from collections.abc import Callable, Collection
from typing import NamedTuple

from common.model.node import Node, Role, is_down, node_name
from manager.store.state import State


class NoQuorum(NamedTuple):
    """Why a failover would lack a quorum, and what to add."""

    reason: str
    advice: str


def managers_in(state: State) -> list[Node]:
    """The nodes with the role manager."""
    return [node for node in state.nodes.values() if node.spec.role is Role.MANAGER]


def has_quorum_without(managers: Collection[Node], is_lost: Callable[[Node], bool]) -> bool:
    """Whether most managers are left."""
    return sum(not is_lost(node) for node in managers) > len(managers) // 2


def keeps_quorum(managers: Collection[Node], lost_id: str) -> bool:
    """Whether most managers are up without that node."""
    return has_quorum_without(managers, lambda one: one.id == lost_id or is_down(one))


def can_be_lost(state: State, node: Node) -> bool:
    """Whether the managers could fail over from the node if all others were up, so that placements are stable."""
    if node.spec.role is not Role.MANAGER:
        return True
    return has_quorum_without(managers_in(state), lambda one: one.id == node.id)


def why_no_quorum(state: State, holder_ids: Collection[str]) -> NoQuorum | None:
    """Why volumes on these nodes could not fail over, even if all other managers were up."""
    match managers_in(state):
        case [_, _]:
            return NoQuorum(
                "two managers lose their quorum with either of them, and then the lease stops the service",
                "add a third manager, with `swarmctl node promote` or a new host",
            )
        case [only] if only.id in holder_ids:
            return NoQuorum(
                f"node {node_name(only)} is the only manager, so no quorum is left if it is lost with the data",
                "run three managers, or keep the data on workers with the constraint node.role==worker",
            )
        case _:
            return None
