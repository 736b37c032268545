"""The failover of a group that has lost a volume on a node that is up: its disk has failed, or its directory is gone.

No lease expires there. The recovery starts while writers may still run: its lock stops them, and its switch waits for
their reports. A node that cannot stop one has itself marked as down, which leaves the rest to the lease.
"""

import math
from collections.abc import Iterable
from dataclasses import replace

from common.model.node import is_down, is_down_or_removed
from common.model.standby import Standby
from common.model.task import Task
from common.model.volume import VolumeCopy
from common.services.disconnect import silence_seconds_until_stopped, stop_grace_seconds
from manager.store.state import State
from manager.volumes.claims import has_disappeared
from manager.volumes.groups import VolumeGroup
from manager.volumes.locks import running_writers
from manager.volumes.losses import disk_failure_of


def lost_while_up(state: State, copies: Iterable[VolumeCopy]) -> list[VolumeCopy]:
    """Those current copies that a node which is up no longer has."""
    return [
        copy
        for copy in copies
        if has_disappeared(copy)
        and not copy.stale
        and not is_down_or_removed(state.nodes.get(copy.node_id))
    ]


def is_unavailable(state: State, node_id: str, copies: Iterable[VolumeCopy]) -> bool:
    """Whether the node is down, or has lost one of these copies."""
    return is_down(state.nodes.get(node_id)) or bool(lost_while_up(state, copies))


def unavailable_since(state: State, group: VolumeGroup, now: float) -> float:
    """From when a reboot or a late mount is waited for. A disk that has failed is not waited for."""
    if not (lost := lost_while_up(state, group.copies)):
        return max((copy.lost_at for copy in group.copies if copy.lost_at), default=now)
    return -math.inf if any(map(disk_failure_of, lost)) else max(one.restated_at for one in lost)


def with_expected_fence(state: State, standby: Standby, now: float) -> Standby:
    """The standby with the time of the last write that a recovery which starts now can give up."""
    writers = running_writers(state, standby.source_id, standby.names)
    if is_down(state.nodes.get(standby.source_id)) or not writers:
        return standby
    return replace(standby, fenced_at=now + max(map(_seconds_to_stop, writers)))


def _seconds_to_stop(task: Task) -> float:
    """It gets its whole grace period, and its node may be cut off just before the end."""
    grace = stop_grace_seconds(task.spec.container_spec)
    return grace + (silence_seconds_until_stopped(task) or 0.0)


def awaited_writers(state: State, group: VolumeGroup) -> list[Task]:
    """The writers that must end before the recovery starts. On a node that is up, it stops the users itself."""
    writers = running_writers(state, group.node_id, group.names)
    if is_down(state.nodes.get(group.node_id)):
        return writers
    users = {one.id for one in group.services}
    return [task for task in writers if task.service_id not in users]
