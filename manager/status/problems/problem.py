"""A problem of the swarm, and the wording that all checks share."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from common.model.node import Node, node_name
from common.text.wording import abridged
from manager.cluster.reasons import Code, Reason, swarmctl

NAMED_MAX: Final = 3
"""The most tasks that a reason names."""
FAILOVER_IMPOSSIBLE: Final = "failover-impossible"
"""The only kind that takes a drill to find."""
ROUTE_FAILING: Final = "route-failing"
"""The only kind whose reasons quote what clients have sent."""


class ObjectType(StrEnum):
    """What has the problem, in the order of the list."""

    NODE = "node"
    SWARM = "swarm"
    STACK = "stack"
    SERVICE = "service"
    VOLUME = "volume"
    CREDENTIAL = "credential"


class Severity(StrEnum):
    """How urgent a problem is."""

    CRITICAL = "critical"
    """A service, its data or the swarm is unavailable or damaged now."""
    WARNING = "warning"
    """It still works, but needs attention."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Problem:
    """One condition of one object. ``type``, ``id`` and ``kind`` identify it for as long as it lasts."""

    type: ObjectType
    id: str
    name: str
    kind: str
    """For programs; docs/reference/api.md lists the values."""
    state: str
    severity: Severity
    command: str
    """What to run next, from ``swarmctl()``. It has no placeholder, and deletes no data."""
    reasons: tuple[str, ...] = ()
    """For people. The tasks of a service can have different reasons."""
    is_note: bool = False
    """Nothing is wrong: ``status`` mentions it, but it is not counted, and causes no alert or exit code."""
    lost_node_id: str = ""
    """Of a service: the lost node on which its affected slots ran, if that holds for all of them."""
    recovery: Reason | None = None
    """Of a volume for which ``node recover`` is the next step: the value of its first reason."""
    why_waiting: Code | None = None
    """Why its failover waits. A ``Reason`` could name a service of another stack."""

    @property
    def key(self) -> tuple[str, str, str]:
        """What identifies it."""
        return self.type.value, self.id, self.kind


@dataclass(frozen=True, slots=True, kw_only=True)
class Incident:
    """The loss of one node, which people are shown in place of the problems that follow from it."""

    node_id: str
    name: str
    is_down: bool
    """Otherwise the node has returned or was removed, or only its data was lost."""
    state: str
    """That of the node, and after a comma what has become of its volumes."""
    severity: Severity
    """The highest of its problems."""
    command: str
    reasons: tuple[str, ...]
    advice: tuple[str, ...]
    """How to save what was given up, and how to end the incident."""
    problems: tuple[Problem, ...]

    @property
    def kind(self) -> str:
        """While the node is down, it is that problem's."""
        return "down" if self.is_down else "lost"

    @property
    def is_note(self) -> bool:
        """Whether it has only notes."""
        return all(one.is_note for one in self.problems)


def listed(first: Sequence[str], count: int) -> str:
    """The first names of ``count``, and how many more there are."""
    return abridged(first[:NAMED_MAX], count, ", ")


def natural(text: str) -> list[tuple[int, str]]:
    """A key that sorts w2 before w10, and 1.9 before 1.10."""
    return [(len(part) if part.isdecimal() else 0, part) for part in re.split(r"(\d+)", text)]


def node_problem(
    node: Node,
    kind: str,
    state: str,
    *reasons: str,
    command: str = "",
    severity: Severity = Severity.WARNING,
) -> Problem:
    """A problem of a node; empty reasons are left out. The default command inspects the node."""
    return Problem(
        type=ObjectType.NODE,
        id=node.id,
        name=node_name(node),
        kind=kind,
        state=state,
        severity=severity,
        command=command or swarmctl("node inspect --pretty", node.id),
        reasons=tuple(filter(None, reasons)),
    )
