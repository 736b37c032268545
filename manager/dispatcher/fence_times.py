"""How long after the loss of a host its node is down, and its tasks are fenced. Pure.

These are the times of a swarm that keeps up with its work, and in which few nodes are silent.
"""

from dataclasses import dataclass
from typing import Final

from common.model.cluster import Cluster
from common.model.container_spec import ContainerSpec
from common.services.disconnect import fence_seconds
from manager.dispatcher.liveness import (
    EXPIRE_SECONDS_MAX,
    GRACE_PERIODS,
    TAKE_OVER_GRACE_PERIODS,
    heartbeat_seconds,
)

ELECTION_SECONDS: Final = 1.5
ELECTION_SECONDS_MAX: Final = 4.0
"""From the loss of the leader's host until the next leader has taken over. The longer time allows a second vote."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Estimate:
    """Seconds from the loss of a host."""

    expected: float
    worst: float


def silence_until_down(cluster: Cluster | None, *, leader_died: bool) -> float:
    """``NodeStatus.silent_seconds`` of a lost node when it is marked as down."""
    return (TAKE_OVER_GRACE_PERIODS if leader_died else GRACE_PERIODS) * heartbeat_seconds(cluster)


def time_to_down(cluster: Cluster | None, *, leader_died: bool) -> Estimate:
    """Until its node is marked as down."""
    silence = silence_until_down(cluster, leader_died=leader_died)
    if leader_died:
        return Estimate(
            expected=ELECTION_SECONDS + silence,
            worst=ELECTION_SECONDS_MAX + silence + EXPIRE_SECONDS_MAX,
        )
    return Estimate(expected=silence - _contact_age(cluster), worst=silence + EXPIRE_SECONDS_MAX)


def time_to_fence(
    cluster: Cluster | None,
    lease: float,
    container: ContainerSpec | None = None,
    *,
    protected: bool = True,
    leader_died: bool,
) -> Estimate:
    """Until the managers know that a task with this lease has stopped, and a failover begins."""
    down = time_to_down(cluster, leader_died=leader_died)
    fence = fence_seconds(lease, container, protected=protected)
    left = fence - silence_until_down(cluster, leader_died=leader_died)
    return Estimate(
        expected=down.expected + max(0.0, left),
        worst=down.worst + max(0.0, left - EXPIRE_SECONDS_MAX),  # a late check is silence, too
    )


def _contact_age(cluster: Cluster | None) -> float:
    return heartbeat_seconds(cluster) / 2
