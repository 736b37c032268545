"""Whether the managers keep their quorum when a node is lost. Pure."""

from collections.abc import Callable, Collection, Mapping
from typing import Final, TypeVar

from common.model.node import ManagerStatus, Node, Reachability, Role, is_down, node_name
from manager.cluster.reasons import Code, Reason
from manager.store.state import State

MANAGERS_MIN: Final = 3
"""The fewest managers that can lose one."""
Member = TypeVar("Member")


def managers_in(state: State) -> list[Node]:
    """The nodes with the role manager."""
    return [node for node in state.nodes.values() if node.spec.role is Role.MANAGER]


def has_quorum_without(managers: Collection[Member], is_lost: Callable[[Member], bool]) -> bool:
    """Whether a majority is left. A dead manager stays a member."""
    return sum(not is_lost(manager) for manager in managers) > len(managers) // 2


def keeps_quorum(managers: Mapping[str, ManagerStatus], lost_id: str) -> bool:
    """Whether a majority of the Raft members is reachable without that node. A worker's loss changes nothing."""
    return lost_id not in managers or has_quorum_without(
        managers,
        lambda key: key == lost_id or managers[key].reachability is not Reachability.REACHABLE,
    )


def has_spare_manager(managers: Collection[Node]) -> bool:
    """Whether a majority is up after the loss of one more."""
    lost = next((node for node in managers if not is_down(node)), None)
    return has_quorum_without(managers, lambda node: node is lost or is_down(node))


def can_be_lost(state: State, node: Node) -> bool:
    """Whether the managers could fail over from the node if all others were up, so that placements are stable."""
    if node.spec.role is not Role.MANAGER:
        return True
    return has_quorum_without(managers_in(state), lambda one: one.id == node.id)


def why_no_quorum(state: State, holder_ids: Collection[str]) -> Reason | None:
    """Why volumes on these nodes could not fail over, even if all other managers were up."""
    match managers_in(state):
        case [_, _]:
            return Reason(Code.TWO_MANAGERS)
        case [only] if only.id in holder_ids:
            return Reason(Code.DATA_ON_ONLY_MANAGER, node=node_name(only))
        case _:
            return None


def why_quorum_is_lost(
    state: State, managers: Mapping[str, ManagerStatus], lost_id: str
) -> Reason | None:
    """Why ``keeps_quorum`` is false, with the workers to promote if there are enough."""
    if keeps_quorum(managers, lost_id):
        return None
    if (missing := MANAGERS_MIN - len(managers)) <= 0:
        return Reason(Code.MINORITY_LEFT)
    nodes = state.nodes.values()
    workers = tuple(
        node.id for node in nodes if node.spec.role is Role.WORKER and not is_down(node)
    )
    code = Code.NO_MANAGER_LEFT if len(managers) == 1 else Code.ONE_MANAGER_LEFT
    return Reason(code, arguments=workers[:missing] if len(workers) >= missing else ())
