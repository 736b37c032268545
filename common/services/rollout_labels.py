"""Reads the labels that configure rollouts and drains. Pure."""

from collections.abc import Mapping
from typing import Final

from common.labels import table
from common.labels.table import Label
from common.model.node import Node

DEFAULT_UPDATE_DEADLINE_SECONDS: Final = 600.0
DEFAULT_DRAIN_DEADLINE_SECONDS: Final = 300.0


def update_deadline_seconds(labels: Mapping[str, str]) -> float:
    """How long a new task of a service may make no progress."""
    return _number(labels, table.UPDATE_DEADLINE) or DEFAULT_UPDATE_DEADLINE_SECONDS


def canary_count(labels: Mapping[str, str]) -> int:
    """How many canaries an update starts with."""
    return int(_number(labels, table.CANARY) or 0)


def promote_after_seconds(labels: Mapping[str, str]) -> float | None:
    """How long canaries run before they are promoted; None: until a user does it."""
    return _number(labels, table.PROMOTE_AFTER)


def drain_started_at(node: Node) -> float:
    """When the drain of a node started. Release 0.1.0 does not store that: the node's last change is used."""
    return node.drained_at or node.updated_at


def drain_deadline(node: Node) -> float:
    """When the remaining tasks of a drained node are stopped."""
    seconds = _number(node.spec.labels, table.DRAIN_DEADLINE)
    return drain_started_at(node) + (DEFAULT_DRAIN_DEADLINE_SECONDS if seconds is None else seconds)


def _number(labels: Mapping[str, str], label: Label) -> float | None:
    value = label.value_in(labels)
    return None if value is None else float(value)
