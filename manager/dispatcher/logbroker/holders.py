"""Chooses the nodes to ask for the logs of a service's removed tasks, and explains those that are left out."""

from dataclasses import dataclass
from typing import Final

from common.features import GUARDS, PROTECTION, supports
from common.model.log_holder import RESOLUTION_SECONDS, RETENTION_SECONDS, LogHolder, Removal
from common.model.node import Node, NodeState, node_name
from manager.store.state import State

NODES_MAX: Final = 200
"""Asked in one read, besides those that have present tasks."""
TASKS_MAX: Final = 20_000
"""Removed tasks of one read, shared by its nodes."""
MARGIN_SECONDS: Final = RESOLUTION_SECONDS + 60.0
"""Lines have the time of their node, and removals that of the leader."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Gap:
    """Logs that may be missing."""

    node_id: str
    removal: Removal
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Holders:
    """The nodes to ask, and what they cannot give."""

    node_ids: tuple[str, ...]
    gaps: tuple[Gap, ...]

    @property
    def tasks_max(self) -> int:
        """Of each node."""
        return TASKS_MAX // max(1, len(self.node_ids))


def holders_of(state: State, key: str, since: float, now: float, node_id: str = "") -> Holders:
    """The nodes from which a task was removed since then, latest first; ``node_id`` is the only one of interest.

    Without a ``key``, a task of any service counts.
    """
    earliest = max(since, now - RETENTION_SECONDS) - MARGIN_SECONDS
    found = [
        (state.nodes[holder.id], removal)
        for holder in state.log_holders.values()
        if (removal := holder.removals.get(key) if key else _latest(holder)) is not None
        and state.time.to_calendar(removal.at) >= earliest
        and holder.id in state.nodes
        and node_id in ("", holder.id)
    ]
    found.sort(key=lambda pair: -pair[1].at)
    gaps = [
        Gap(node_id=node.id, removal=removal, reason=reason)
        for node, removal in found
        if (reason := _why_unreadable(node, key))
    ]
    usable = [(node, removal) for node, removal in found if not _why_unreadable(node, key)]
    if left_out := usable[NODES_MAX:]:
        reason = (
            f"the logs of removed tasks were read from {NODES_MAX} of {len(usable)} nodes, "
            "those with the latest removals"
        )
        gaps.append(Gap(node_id=left_out[0][0].id, removal=left_out[0][1], reason=reason))
    return Holders(node_ids=tuple(node.id for node, _ in usable[:NODES_MAX]), gaps=tuple(gaps))


def _latest(holder: LogHolder) -> Removal | None:
    return max(holder.removals.values(), key=lambda removal: removal.at, default=None)


def _why_unreadable(node: Node, key: str) -> str:
    name = node_name(node)
    if not supports(node, PROTECTION):
        return f"node {name} runs an earlier release, which keeps no logs of removed tasks"
    if not (key or supports(node, GUARDS)):
        return f"node {name} runs an earlier release, which finds no logs of removed services"
    if node.status.state is not NodeState.READY:
        return f"node {name} is not available, and may have logs of removed tasks"
    return ""
