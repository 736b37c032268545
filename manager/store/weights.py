"""Estimates the work of encoding and decoding tasks, to bound Raft entries and messages.

Every task has a copy of its service's spec, labels and ports. A weight is in bytes; a label or a port counts for more
than its size, since it is converted on its own.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from common.encoding.codec import encode
from common.model.shared import cached_by_identity
from common.model.task import Task
from manager.store.changes import AllocateTask, Change, Create, Update

WEIGHT_MAX: Final = 1024 * 1024
"""An entry or a message ends when it has reached this weight."""
LABEL_WEIGHT: Final = 32
PORT_WEIGHT: Final = 128
_WITH_OBJECT: Final = (Create, Update)


def task_weight(task: Task) -> int:
    """The weight of what a task has from its service."""
    weight = len(encode(task.spec)) + PORT_WEIGHT * len(task.ports)
    if labels := task.service_labels:
        weight += _labels_weight(labels)
    return weight


@cached_by_identity
def _labels_weight(labels: Mapping[str, str]) -> int:
    return LABEL_WEIGHT * len(labels) + len(encode(labels))


def fitting(changes: Sequence[Change]) -> tuple[int, int]:
    """How many of the first changes go into one entry, and their weight.

    The entry ends after a new task, so that this stays with the changes that stop its predecessor.
    """
    weight = 0
    for count, change in enumerate(changes, 1):
        if type(change) is AllocateTask:
            weight += PORT_WEIGHT * len(change.ports)
        elif isinstance(change, _WITH_OBJECT) and isinstance(change.object, Task):
            weight += task_weight(change.object)
        if weight >= WEIGHT_MAX:
            return count, weight
    return len(changes), weight
