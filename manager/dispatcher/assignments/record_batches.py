"""Which changes of network records may wait to share a message, and how long. Pure.

Every message costs each node an update of its data path, and a rollout changes every task several times.
"""

from collections.abc import Mapping
from typing import Final

from common.protocol.network_records import EndpointRecord, Record

PAUSE_SECONDS_PER_NODE: Final = 0.0125
PAUSE_SECONDS_MAX: Final = 0.25
"""The pause between two batches to one node. It delays each step of a rollout, so small swarms have a short one."""


def pause_seconds(nodes: int) -> float:
    """The pause after a batch, in a swarm of this size."""
    return min(nodes * PAUSE_SECONDS_PER_NODE, PAUSE_SECONDS_MAX)


def can_wait(before: Mapping[str, Record | None], now: Mapping[str, Record]) -> bool:
    """Whether no connection fails while a node lacks these changes; ``before`` has the former values."""
    return all(_can_wait(record, now.get(key)) for key, record in before.items())


def _can_wait(before: Record | None, now: Record | None) -> bool:
    match before, now:
        case None, EndpointRecord(ports=ports):
            # A new task may connect to others at once, and needs their replies; not on the ingress network.
            return ports is not None
        case EndpointRecord(is_serving=is_serving), None:
            return not is_serving  # A serving task has crashed.
        case EndpointRecord() as old, EndpointRecord() as new:
            # A task that stops serving keeps running until all nodes have acknowledged that.
            is_in_place = (old.node_id, old.addresses) == (new.node_id, new.addresses)
            return is_in_place and old.is_lost == new.is_lost
        case _:
            return before == now
