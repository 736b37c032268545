"""Which nodes may have logs of removed tasks. The store records this itself: a node's word would prove nothing."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from common.model.fields import Timestamp
from common.model.meta import Stored
from common.model.stack import STACK_LABEL
from common.model.task import Task, shown_slot

RETENTION_SECONDS: Final = 7 * 24 * 3600.0
"""From the removal of a task. Every manager applies this and the next two, so other values need a feature gate."""
SERVICES_MAX: Final = 1000
"""Of one node."""
RESOLUTION_SECONDS: Final = 60.0
"""A removal this soon after the recorded one changes nothing, so that a large scale-down writes once."""
ONE_OFF_SUFFIX_CHARACTERS: Final = 6
"""Of its id, with which the name of a one-off command ends."""
_WITHOUT_FILES: Final = ("none", "journald")


@dataclass(frozen=True, slots=True, kw_only=True)
class Removal:
    """The last removal of a service's task from a node."""

    at: Timestamp
    task_id: str
    slot: int | None
    """As users see it; None for a global service."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LogHolder(Stored):
    """Has the id of its node, and is deleted with it."""

    removals: Mapping[str, Removal] = field(default_factory=dict)
    """By ``log_key``."""


def log_key(service_name: str, labels: Mapping[str, str]) -> str:
    """Where to look for a service's logs. Names are reused, so a reader also checks the owner of each log."""
    return f"{labels.get(STACK_LABEL, '')}/{service_name}"


def log_key_of(task: Task) -> str:
    """The key under which a task's log is retained; "" if it is not: nothing could ask for a one-off command's."""
    driver = task.spec.log_driver
    is_one_off = task.service_name.endswith(f"-run-{task.service_id[-ONE_OFF_SUFFIX_CHARACTERS:]}")
    if not task.service_id or is_one_off or (driver is not None and driver.name in _WITHOUT_FILES):
        return ""
    return log_key(task.service_name, task.service_labels)


def slot_of(task: Task) -> int | None:
    """As ``Removal.slot``."""
    return shown_slot(task) if task.slot else None


def with_removal(
    removals: Mapping[str, Removal], task: Task, now: float
) -> Mapping[str, Removal] | None:
    """The removals of a node after that of a task, without expired ones; None if nothing changes."""
    key = log_key_of(task)
    if not key or not (task.status.container_status or task.running_at):
        return None
    if key in removals and now - removals[key].at < RESOLUTION_SECONDS:
        return None
    others = sorted(
        (one.at, name)
        for name, one in removals.items()
        if name != key and now - one.at < RETENTION_SECONDS + RESOLUTION_SECONDS
    )
    latest = {name: removals[name] for _, name in others[1 - SERVICES_MAX :]}
    return latest | {key: Removal(at=now, task_id=task.id, slot=slot_of(task))}
