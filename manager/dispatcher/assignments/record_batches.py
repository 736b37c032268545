"""Which changes of network records may wait to share a message, and how long. Pure.

Every message costs each node an update of its data path, and a rollout changes every task several times.
"""

from collections.abc import Callable, Mapping
from enum import IntEnum
from typing import Final

from common.protocol.network_records import EndpointRecord, Record, endpoint_key
from manager.dispatcher.assignments.diffs import is_usable

PAUSE_SECONDS_PER_NODE: Final = 0.0125
PAUSE_SECONDS_MAX: Final = 0.25
"""The pause between two batches to one node. It delays each step of a rollout, so small swarms have a short one."""
LATER_SECONDS: Final = 1.0


class Urgency(IntEnum):
    """When a change is sent at the latest. Any assignment takes all waiting changes along."""

    LATER = 0
    """After ``LATER_SECONDS``: no connection needs it."""
    SOON = 1
    """With the next batch: it changes where connections go, but none fails meanwhile."""
    NOW = 2


def pause_seconds(nodes: int) -> float:
    """The pause after a batch, in a swarm of this size."""
    return min(nodes * PAUSE_SECONDS_PER_NODE, PAUSE_SECONDS_MAX)


def urgency_of(
    before: Mapping[str, Record | None],
    now: Mapping[str, Record],
    replaced_by: Callable[[str], str] = lambda _: "",
) -> Urgency:
    """The highest urgency of some changes; ``before`` has the former values.

    ``replaced_by`` gives the task that stops once the step of a given task runs, or "".
    """

    def is_covered(new: EndpointRecord) -> bool:
        old = now.get(endpoint_key(new.network_id, replaced_by(new.task_id)))
        return is_usable(old) and old.ports == new.ports

    changes = (_urgency(record, now.get(key), is_covered) for key, record in before.items())
    return max(changes, default=Urgency.LATER)


def _urgency(
    before: Record | None, now: Record | None, is_covered: Callable[[EndpointRecord], bool]
) -> Urgency:
    match before, now:
        case None, EndpointRecord(ports=None) | EndpointRecord(is_serving=True):
            # A new task may connect to others at once, and needs their replies.
            return Urgency.NOW
        case (None, EndpointRecord()) | (EndpointRecord(is_serving=False, is_lost=False), None):
            # On the ingress network a task opens no connection, and a drained task gets none.
            return Urgency.LATER
        case EndpointRecord() as old, EndpointRecord() as new if _place(old) == _place(new):
            if new.is_serving and not old.is_serving and is_covered(new):
                return Urgency.LATER  # the removal of its predecessor takes it along
            # A task that stops serving keeps running until all nodes have acknowledged that.
            return Urgency.SOON
        case _:
            return Urgency.NOW


def _place(endpoint: EndpointRecord) -> tuple[str, tuple[str, ...], bool]:
    return endpoint.node_id, endpoint.addresses, endpoint.is_lost
