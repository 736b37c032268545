"""A problem of the swarm, and the wording that all checks share."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from common.model.node import Node, node_name
from common.text.wording import abridged

NAMED_MAX: Final = 3
"""The most tasks that a reason names."""


class ObjectType(StrEnum):
    """What has the problem, in the order of the list."""

    NODE = "node"
    SWARM = "swarm"
    SERVICE = "service"
    VOLUME = "volume"
    CREDENTIAL = "credential"


@dataclass(frozen=True, slots=True, kw_only=True)
class Problem:
    """One condition of one object. ``type``, ``id`` and ``kind`` identify it for as long as it lasts."""

    type: ObjectType
    id: str
    name: str
    kind: str
    """For programs; docs/api.md lists the values."""
    state: str
    reasons: tuple[str, ...] = ()
    """For people. The tasks of a service can have different reasons."""


def listed(first: Sequence[str], count: int) -> str:
    """The first names of ``count``, and how many more there are."""
    return abridged(first[:NAMED_MAX], count, ", ")


def natural(text: str) -> list[tuple[int, str]]:
    """A key that sorts w2 before w10, and 1.9 before 1.10."""
    return [(len(part) if part.isdecimal() else 0, part) for part in re.split(r"(\d+)", text)]


def node_problem(node: Node, kind: str, state: str, *reasons: str) -> Problem:
    """A problem of a node; empty reasons are left out."""
    return Problem(
        type=ObjectType.NODE,
        id=node.id,
        name=node_name(node),
        kind=kind,
        state=state,
        reasons=tuple(filter(None, reasons)),
    )
