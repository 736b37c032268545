"""Paces the eviction of nodes that went silent together, at the rates of Kubernetes' node controller. Pure.

Hosts rarely fail together. More likely the leader or its network is at fault, and their tasks still run: replacing
them all would overload the remaining nodes. A later decision is always safe, since no lease ends before it.
"""

import math
from collections.abc import Container, Mapping
from dataclasses import dataclass
from typing import Final

MANY_NODES_MIN: Final = 3
MANY_SHARE: Final = 0.1
MOST_SHARE: Final = 0.55
STEP_SHARE: Final = 0.05
"""The share of the nodes that one step marks as down; at least one."""
STEP_PERIODS: Final = 2
SLOW_STEP_PERIODS: Final = 20
"""Heartbeat periods before each step, while most nodes are silent."""
RETURN_PERIODS: Final = 3
"""How long the others are waited for after an overdue node has returned."""
DELAY_PERIODS_MAX: Final = 60


@dataclass(frozen=True, slots=True, kw_only=True)
class Silence:
    """The nodes that the leader does not hear."""

    overdue: Mapping[str, float]
    """Since when each node would be down if it were the only one."""
    silent: int
    """The number of nodes that have missed a heartbeat, the overdue ones included."""
    nodes: int
    """The number of nodes that are not down."""
    period_seconds: float
    drained: Container[str] = ()
    """Nodes whose tasks a user wants replaced."""
    marked_at: float = -math.inf
    """When a node was last marked as down."""
    paced_at: float = -math.inf
    """When a node was last marked as down while ``is_paced`` held."""
    returned_at: float = -math.inf
    """When a node that was held back last answered again."""


def are_many(count: int, nodes: int) -> bool:
    """Whether this many nodes point to a common cause."""
    return count >= MANY_NODES_MIN and count > MANY_SHARE * nodes


def is_paced(silence: Silence, now: float) -> bool:
    """Whether many nodes are silent, or the rest of many: each step makes them fewer, and proves nothing."""
    next_step_by = silence.paced_at + (STEP_PERIODS + 1) * silence.period_seconds
    return are_many(silence.silent, silence.nodes) or now < next_step_by


def nodes_to_mark_down(silence: Silence, now: float) -> list[str]:
    """The overdue nodes that are down now, the longest silent first."""
    overdue = silence.overdue
    delayed_since = now - DELAY_PERIODS_MAX * silence.period_seconds
    ranked = sorted(overdue, key=lambda node_id: (overdue[node_id], node_id))
    allowed = _allowed(silence, now) if overdue else 0
    return [
        node_id
        for rank, node_id in enumerate(ranked)
        if rank < allowed or node_id in silence.drained or overdue[node_id] <= delayed_since
    ]


def _allowed(silence: Silence, now: float) -> int:
    period = silence.period_seconds
    if now < silence.returned_at + RETURN_PERIODS * period:
        return 0
    if not is_paced(silence, now):
        return len(silence.overdue)
    if silence.silent < max(MANY_NODES_MIN, MOST_SHARE * silence.nodes):
        step_at = silence.marked_at + STEP_PERIODS * period
    else:
        step_at = max(silence.marked_at, min(silence.overdue.values())) + SLOW_STEP_PERIODS * period
    return max(1, int(STEP_SHARE * silence.nodes)) if now >= step_at else 0
