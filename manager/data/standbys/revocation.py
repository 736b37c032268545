"""When a pair whose source is lost has to end, and what a failover waits for until then. Pure."""

from dataclasses import replace
from typing import Final

from common.model.node import is_down
from common.model.pair import REBOOT_WAIT_SECONDS, Pair
from common.model.standby import Standby
from common.services.disconnect import granting_standbys, silence_seconds_until_stopped
from manager.cluster.reasons import Code, Reason
from manager.store.state import State
from manager.volumes.claims import is_node_lost, name_of_node
from manager.volumes.grants import unreachable_grantors
from manager.volumes.groups import VolumeGroup
from manager.volumes.locks import running_writers
from manager.volumes.standbys import source_copies

RETURN_SECONDS: Final = 10.0
"""A source that was cut off together with its standby gets this long to follow it back."""
CONFIRMATION_SECONDS: Final = 4.0
"""A pair without a link is revoked this long before the leader's leases end, so that no failover waits for it."""


def must_revoke(
    state: State, standby: Standby, now: float, *, is_failover_due: bool, lease_seconds: float
) -> bool:
    """A source that reaches its standby keeps serving until something can take its place.

    ``lease_seconds`` is what remains of the leader's leases. Until then, one without a link may regain it and resume.
    """
    pair = standby.pair
    if pair is None or pair.terms.is_revoked or not is_node_lost(state, standby.source_id):
        return False
    own = (item for item in state.recoveries.values() if item.node_id == standby.source_id)
    is_recovered = any(
        group.is_open and not group.failover for item in own for group in item.groups
    )
    is_recovered |= any(copy.stale for copy in source_copies(state, standby))  # by `volume use`
    if is_recovered or standby.source_id not in state.nodes:
        return True
    if not pair.status.is_linked:
        return lease_seconds <= CONFIRMATION_SECONDS
    target = state.nodes.get(standby.target_id)
    has_just_returned = target is not None and now < target.updated_at + RETURN_SECONDS
    return is_failover_due and not has_just_returned


def why_source_is_awaited(
    state: State, group: VolumeGroup, standby: Standby, silent_seconds: float
) -> Reason | None:
    """Why a failover that is possible is not due, for a source that is down."""
    host, pair = name_of_node(state, group.node_id), standby.pair
    protections = filter(None, (service.protection for service in group.services))
    waits = [(item.failover_after_seconds or 0.0, "by --failover-after") for item in protections]
    if pair and pair.status.has_rebooted and not standby.has_last_writes:
        waits.append((REBOOT_WAIT_SECONDS, "which was down together with its standby"))
    seconds, detail = max(waits, default=(0.0, ""))
    if seconds and silent_seconds < seconds:
        return Reason(
            Code.AWAITS_SOURCE, seconds=seconds, node=host, detail=detail, arguments=(host,)
        )
    if pair and not standby.has_last_writes and _serves_without_syncs(pair):
        return Reason(Code.CANNOT_HAND_OVER, node=host, arguments=(host,))
    return None


def _serves_without_syncs(pair: Pair) -> bool:
    """A source without a leader cannot learn that syncs have resumed, as after a move that has failed."""
    can_sync = pair.terms.interval_seconds and not pair.status.is_failing
    return pair.status.is_linked and not (can_sync or pair.terms.is_revoked)


def with_end_of_leases(state: State, standby: Standby, now: float) -> Standby:
    """Notes ``Pair.leases_end_at`` before the writers are orphaned, since their records may then be deleted."""
    pair, node = standby.pair, state.nodes.get(standby.source_id)
    if pair is None:
        return standby
    if not is_down(node):
        return replace(standby, pair=replace(pair, leases_end_at=0.0))
    writers = running_writers(state, standby.source_id, standby.names)
    fences = [silence_seconds_until_stopped(task, node) or 0.0 for task in writers]
    grantors = {key for task in writers for key in granting_standbys(task)}
    if pair.leases_end_at or not (fences and all(fences)) or grantors - {standby.id}:
        return standby
    return replace(standby, pair=replace(pair, leases_end_at=now + max(fences)))


def end_of_writes(standby: Standby) -> float:
    """At most ``fenced_at``. A target that was down too confirms the fence long after its last grant."""
    pair = standby.pair
    if not (pair and pair.is_fenced and pair.leases_end_at and pair.status.granted_within_seconds):
        return standby.fenced_at
    granted_until = standby.data_at + pair.status.granted_within_seconds
    return min(standby.fenced_at, max(pair.leases_end_at, granted_until))


def why_grants_are_open(state: State, group: VolumeGroup, standby: Standby) -> Reason | None:
    """Until the target has confirmed the revocation, the age of its data is not known either."""
    if standby.pair and not standby.pair.is_fenced:
        code = Code.STANDBY_DOWN if is_node_lost(state, standby.target_id) else Code.NOT_REVOKED
        return Reason(code, node=name_of_node(state, standby.target_id))
    writers = running_writers(state, group.node_id, group.names)
    host = name_of_node(state, group.node_id)
    if any(unreachable_grantors(state, task) for task in writers):
        return Reason(Code.GRANTOR_UNREACHABLE, node=host, arguments=(host,))
    return None
