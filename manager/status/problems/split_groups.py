"""Volumes of a protected stack that a failover would take from different instants."""

from collections.abc import Iterable, Iterator

from common.model.service import Service
from manager.cluster.reasons import swarmctl
from manager.data.moves.colocation import by_group, why_separate, why_split
from manager.status.problems.problem import ObjectType, Problem, Severity
from manager.store.state import State
from manager.volumes.claims import is_node_lost
from manager.volumes.groups import colocated_copies


def split_problems(state: State, services: Iterable[Service], now: float) -> Iterator[Problem]:
    """Of the stacks that protect these services. What the constraints require is only a note."""
    for stack in sorted({one.protection.stack for one in services if one.protection}):
        groups = by_group(state.services_by_protection.of(stack))
        # A lost node is a problem of its own.
        intact = (one for one in groups if not _has_lost_volumes(state, one))
        split = tuple(filter(None, (why_split(state, one, now) for one in intact)))
        if reasons := tuple(filter(None, (*split, why_separate(groups)))):
            yield Problem(
                type=ObjectType.STACK,
                id=stack,
                name=stack,
                kind="volumes-split",
                state="volumes can disagree",
                severity=Severity.WARNING,
                command=swarmctl("volume ls --all-nodes"),
                reasons=reasons,
                is_note=not split,
            )


def _has_lost_volumes(state: State, services: Iterable[Service]) -> bool:
    copies = (copy for service in services for copy in colocated_copies(state, service))
    return any(is_node_lost(state, copy.node_id) for copy in copies)
