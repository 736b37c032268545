"""Automatic failover: starts a recovery from a standby without the user. Pure.

The rule. Volumes fail over only if their node is down or has lost one of them, no old task can write once the new
ones start, and the writes that the standby lacks span at most the smallest loss that their services have accepted.

Why that is safe. ``failover_plan`` returns a ``Reason`` unless steps 1 to 6 hold.

1. Each service that writes has accepted a loss, or has a lease if it does not follow the volume. Each task that may
   be writing has a lease. A job counts only while it runs, and only on a node that is down.
2. On a node that is down, all those tasks have ended, and ``Standby.fenced_at`` is stored. The leader ends a task with
   a lease only after its fence (``common.services.disconnect``). It orphans one without a lease after a day, which
   exceeds any accepted loss. Removing a node orphans its tasks at once, so a removed node has no failover.
   The target of a pair has confirmed the end of its grants, and the age of its data (``revocation``).
3. On a node that is up, no lease expires. Writers that do not follow the volumes have ended. The recovery stops the
   others, and ``fenced_at`` is taken as the latest time at which they can end (``lost_volumes``).
4. The standby is complete, on a node that is not down, and has every write from before its ``data_at``. A volume
   that it lacks is newer than that, within ``covers.NOTING_SECONDS``, and starts empty. So the loss is
   ``fenced_at - data_at``, or none after a last sync. A negative span means that a clock was set back, and is refused.
   So is a service with more volumes than a task can follow, or one that needs what the host lacks (``host_needs``).
5. The accepted loss is for accidents. A planned stop whose last writes are not synced prevents a failover (``stops``).
6. The standby is newer than the last rollback of the swarm's state, which may have forgotten tasks that still run.
7. The entry that starts the recovery names the node's version, so the store rejects it if the node has returned.
   If it returns later, the recovery's lock stops the users there, and the switch waits for them. The old copy is kept
   as a stale one.

Two leaders may have written the times of steps 4 and 6. Both are in swarm time, so no wall clock can shorten the
loss. Containers that are not tasks are not fenced.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Final

from common.errors import ConflictError
from common.features import PROTECTION, is_enabled
from common.model.node import is_down
from common.model.service import Service
from common.model.standby import FailoverOutlook, Standby
from common.model.task import Task, TaskState, may_run
from common.model.volume import Failover
from common.services.disconnect import (
    fence_seconds,
    granting_standbys,
    is_leased,
    lease_wait,
    silence_seconds_until_stopped,
)
from common.services.standby_labels import accepted_loss_of, lease_of
from manager.cluster.reasons import Code, Reason
from manager.data.recovery.plan import Plan, Wanted, plan, recovery_of
from manager.data.recovery.start import start
from manager.data.standbys import lost_volumes, revocation, stops
from manager.data.standbys.covers import Cover, covers, needed_names
from manager.store.changes import Change, ClaimVolume, Update
from manager.store.decision import Decision, NewId
from manager.store.state import State
from manager.volumes.claims import (
    LiveUser,
    has_data,
    is_outdated,
    name_of_node,
    suits,
    tasks_mounting,
    volumes_over_limit,
)
from manager.volumes.failovers import arriving_groups, essential, quoting, unprepared_writer
from manager.volumes.groups import VolumeGroup, groups_on
from manager.volumes.history_notes import rolled_back_at
from manager.volumes.host_needs import why_host_unfit
from manager.volumes.locks import running_writers
from manager.volumes.losses import waiting_users
from manager.volumes.standbys import (
    is_available,
    is_used_by_recovery,
    source_copies,
)

RECHECK_SECONDS: Final = 2.0
"""How often a failover that waits is planned again."""
RETRY_SECONDS: Final = 15.0
"""The pause after a recovery that has failed."""
PASSING_SECONDS: Final = 5.0
"""An obstacle may pass this soon after the node was marked down, such as a move that has yet to fail."""
IMMINENT_SECONDS: Final = 30.0
"""How long before a failover the readers on the standby's node are stopped."""
RETRYING_SECONDS: Final = 120.0
"""How long after the fence a failover that keeps failing keeps its room."""


def decide(state: State, node_id: str, now: float, new_id: NewId) -> Decision:
    """Notes when the writers of a node have stopped, then fails over one group at a time."""
    if changes := tuple(_fence_marks(state, node_id, now)):
        return Decision(changes=changes)
    is_due = lost_volumes.is_unavailable(state, node_id, state.volumes.on_node(node_id))
    successors = list(_unclaimed_successors(state, node_id)) if is_due else []
    if claims := tuple(_claims(state, node_id, successors)):
        return Decision(changes=claims)
    groups = list(filter(wants_failover, groups_on(state, node_id))) if is_due else []
    groups = [one for one in groups if lost_volumes.is_unavailable(state, node_id, one.copies)]
    if revocations := tuple(_revocations(state, node_id, groups, now)):
        return Decision(changes=revocations)
    for group in groups:
        if isinstance(planned := failover_plan(state, group, now), Plan):
            return Decision(changes=tuple(start(state, planned, None, now, new_id)))
    return Decision(
        changes=tuple(_outlook_marks(state, node_id, groups, now)),
        look_again_at=now + RECHECK_SECONDS if groups or successors else None,
    )


def _revocations(
    state: State, node_id: str, groups: Iterable[VolumeGroup], now: float
) -> Iterator[Change]:
    """A failover that is due also ends the other pairs that renew the leases of its writers."""
    due, left = set[str](), defaultdict[str, float](float)
    for cover in (cover for group in groups for cover in covers(state, group)):
        writers = running_writers(state, node_id, cover.group.names)
        fences = (silence_seconds_until_stopped(task, state.nodes[node_id]) for task in writers)
        if known := list(filter(None, fences)):
            left[cover.standby.id] = max(known) - _silent_seconds(state, cover.group, now)
        if _is_due(state, cover, now):
            due.update((cover.standby.id,), *map(granting_standbys, writers))
    for standby in state.standbys_by_source.of(node_id):
        if standby.pair and revocation.must_revoke(
            state, standby, now, is_failover_due=standby.id in due, lease_seconds=left[standby.id]
        ):
            yield Update(object=replace(standby, pair=standby.pair.revoked()))


def _is_due(state: State, cover: Cover, now: float) -> bool:
    """Whether only the fence is missing."""
    return (
        wants_failover(cover.group)
        and not _awaited_source(state, cover.group, cover.standby, now)
        and isinstance(_plan_from(state, cover, now, waits=False), Plan)
    )


def _awaited_source(
    state: State, group: VolumeGroup, standby: Standby, now: float
) -> Reason | None:
    if not is_down(state.nodes.get(group.node_id)):
        return None
    return revocation.why_source_is_awaited(
        state, group, standby, _silent_seconds(state, group, now)
    )


def _unclaimed_successors(state: State, node_id: str) -> Iterator[LiveUser]:
    """The slots of renamed services that ask for a failover. They would claim these copies if they could run."""
    node = state.nodes[node_id]
    for copy in state.volumes.on_node(node_id):
        for user in waiting_users(state, copy):
            spec = user.service.spec
            if user.claim in copy.users or not accepted_loss_of(user.service):
                continue
            others = (one for one in state.volumes.named(copy.name) if one.id != copy.id)
            must_choose = user.wants_one_copy and any(
                one.users or (has_data(one) and not one.stale) for one in others
            )
            if suits(spec.task_template, node) and not must_choose:
                yield user


def _claims(state: State, node_id: str, users: Iterable[LiveUser]) -> Iterator[Change]:
    """Only for slots with a task: the claim of one that is scaled away would count as a planned stop."""
    for user in users:
        tasks = state.tasks_of_service(user.service.id)
        if any(one.slot == user.slot and one.desired_state <= TaskState.RUNNING for one in tasks):
            yield ClaimVolume(name=user.volume.name, node_id=node_id, user=user.claim)


def wants_failover(group: VolumeGroup) -> bool:
    """Whether a user of the volumes has asked for one."""
    return bool(_accepted_loss(group))


def _accepted_loss(group: VolumeGroup) -> float:
    """The smallest loss that a service has accepted; 0.0 if none has."""
    losses = map(accepted_loss_of, group.services)
    return min(filter(None, losses), default=0.0)


def _writing_services(group: VolumeGroup) -> list[Service]:
    return list({one.service.id: one.service for one in group.users if one.volume.writes}.values())


def _excessive_loss(group: VolumeGroup, loss: float) -> Reason | None:
    if loss <= (accepted := _accepted_loss(group)):
        return None
    return Reason(Code.EXCESSIVE_LOSS, seconds=loss, limit_seconds=accepted)


def _left_behind(group: VolumeGroup) -> Reason | None:
    """No task waits for these volumes, so they would start empty."""
    for user in {user.claim: user for user in group.users}.values():
        if names := volumes_over_limit(user.service, user.slot):
            return Reason(Code.TOO_MANY_VOLUMES, services=(user.claim.service,), volumes=names)
    return None


def _why_writers_prevent_it(state: State, group: VolumeGroup) -> Reason | None:
    """A service that would lose writes without having accepted that, or might never stop."""
    for user in group.users:
        if why := unprepared_writer(user.service, user.volume):
            return why
    writers = running_writers(state, group.node_id, group.names)
    return _without_lease(task for task in writers if task.job_iteration is None)


def _without_lease(tasks: Iterable[Task]) -> Reason | None:
    if (task := next((task for task in tasks if not is_leased(task)), None)) is None:
        return None
    code = Code.LEASE_SUSPENDED if task.lease else Code.TASK_WITHOUT_LEASE
    return Reason(code, services=(task.service_name,))


def failover_plan(state: State, group: VolumeGroup, now: float) -> Plan | Reason:
    """The plan for a group on a lost node, or why there is no failover now."""
    # Not for a removed node: its tasks are orphaned at once, without waiting for their leases.
    if not lost_volumes.is_unavailable(state, group.node_id, group.copies):
        return Reason(Code.NODE_REMOVED)
    reason: Reason | None = None
    for cover in covers(state, group):
        planned = _plan_from(state, cover, now, waits=True) if wants_failover(cover.group) else None
        if isinstance(planned, Plan):
            return planned
        if planned and planned.code is Code.NOT_REVOKED:  # an obstacle puts the revocation off
            tried = _plan_from(state, cover, now, waits=False)
            planned = tried if isinstance(tried, Reason) else planned
        reason = reason or planned
    return reason or _left_behind(group) or Reason(Code.NO_STANDBY)


def _plan_from(state: State, cover: Cover, now: float, *, waits: bool) -> Plan | Reason:
    """Without ``waits`` it is as if the leases and pauses had just expired: such a plan must not be started."""
    group, standby = cover.group, cover.standby
    standby = stops.without_accidents(state, group, stops.noted(state, standby, now))
    standby = lost_volumes.with_expected_fence(state, standby, now)
    why = (
        _left_behind(group)
        or _why_writers_prevent_it(state, group)
        or _unsynced_stop(state, standby)
    )
    if is_down(state.nodes.get(group.node_id)):
        why = why or _without_lease(running_writers(state, group.node_id, group.names))
    if waits:
        why = why or _awaited_source(state, group, standby, now)
        why = why or _old_writers(state, group, standby) or _why_unusable(state, group, standby)
        why = why or _idle_writer(state, group, standby, now) or _other_recovery(state, group, now)
    else:
        standby = replace(standby, fenced_at=standby.fenced_at or now)
        why = why or _why_unusable(state, group, standby)
    if why:
        return why
    try:
        wanted = Wanted(node_id=group.node_id, standby=cover.source, empty=cover.empty)
        planned = plan(state, wanted, {})
    except ConflictError as error:
        return _refusal(state, group, error)
    opened = [one for one in planned.groups if one.is_open and one.standby_id]
    names = {volume.name for one in opened for volume in one.volumes}
    if not names or not needed_names(group) <= names <= set(group.names):
        return Reason(Code.OTHER_VOLUMES)
    failover = Failover(data_at=standby.data_at, fenced_at=_written_until(state, standby))
    is_rewound = standby.has_committed_rewind
    groups = (
        replace(one, failover=failover, is_rewound=is_rewound) if one.is_open else one
        for one in planned.groups
    )
    return replace(planned, groups=tuple(groups))


def _refusal(state: State, group: VolumeGroup, error: ConflictError) -> Reason:
    """Beyond the group, ``plan`` may name an outdated volume of its node, or a service that competes for room."""
    outdated = (copy.name for copy in state.volumes.on_node(group.node_id) if is_outdated(copy))
    rivals = (
        service.spec.name for _, other in arriving_groups(state) for service in other.services
    )
    return quoting(state, Code.RECOVERY_REFUSED, error.message, (*group.names, *outdated), rivals)


def _unsynced_stop(state: State, standby: Standby) -> Reason | None:
    """The accepted loss is for accidents: an operator who stops a service counts on all its writes."""
    if not (names := stops.unsynced_services(standby)):
        return None
    host = name_of_node(state, standby.source_id)
    return Reason(Code.UNSYNCED_STOP, services=tuple(names), node=host, arguments=(host,))


def _written_until(state: State, standby: Standby) -> float:
    """The end of the time whose writes a failover gives up."""
    until = revocation.end_of_writes(standby)
    uncounted = state.time.uncounted_seconds(standby.data_at, until)
    return standby.data_at if standby.has_last_writes else until + uncounted


def _old_writers(state: State, group: VolumeGroup, standby: Standby) -> Reason | None:
    writers = lost_volumes.awaited_writers(state, group)
    if writers and not is_down(state.nodes.get(group.node_id)):
        return Reason(Code.WRITER_STAYS, services=(writers[0].service_name,))
    if is_down(state.nodes.get(group.node_id)) and (
        why := revocation.why_grants_are_open(state, group, standby)
    ):
        return why
    is_fenced = standby.fenced_at and not writers
    return None if is_fenced else Reason(Code.NOT_FENCED, detail=lease_wait(writers))


def why_needs_repair(state: State, standby: Standby) -> Reason | None:
    """The accepted loss covers the latest writes, not a missing block among older ones."""
    if not standby.needs_repair:
        return None
    host = name_of_node(state, standby.source_id)
    return Reason(Code.NEEDS_REPAIR, volumes=standby.names, node=host)


def _why_unusable(state: State, group: VolumeGroup, standby: Standby) -> Reason | None:
    if standby.data_at <= rolled_back_at(state):
        return Reason(Code.ROLLED_BACK)
    if standby.fenced_at < standby.data_at:
        return Reason(Code.CLOCK_SET_BACK)
    if not is_available(state, standby):
        return Reason(Code.STANDBY_DOWN, node=name_of_node(state, standby.target_id))
    target = state.nodes[standby.target_id]
    if why := why_needs_repair(state, standby) or why_host_unfit(state, essential(group), target):
        return why
    return _excessive_loss(group, _written_until(state, standby) - standby.data_at)


def _silent_seconds(state: State, group: VolumeGroup, now: float) -> float:
    """Only for waits that no fence depends on: it compares the clocks of leaders."""
    since = lost_volumes.unavailable_since(state, group, now)
    return now - since + state.nodes[group.node_id].status.silent_seconds


def _idle_waits(state: State, group: VolumeGroup, standby: Standby) -> dict[str, float]:
    """If nothing ran, services wait as long as their leases would last: if the node only reboots, nothing is lost."""
    tasks = tasks_mounting(state, group.node_id, group.names)
    writers = [one for one in tasks if stops.is_writer(one, standby)]
    has_waited = is_down(state.nodes.get(group.node_id)) and (
        standby.interrupted or any(one.status.state is TaskState.ORPHANED for one in writers)
    )
    if has_waited or any(map(may_run, writers)):
        return {}
    return {
        service.spec.name: fence_seconds(
            lease, service.spec.task_template.container_spec, protected=bool(service.protection)
        )
        for service in _writing_services(essential(group))
        if (lease := lease_of(service))
    }


def _idle_writer(state: State, group: VolumeGroup, standby: Standby, now: float) -> Reason | None:
    for name, seconds in _idle_waits(state, group, standby).items():
        if _silent_seconds(state, group, now) < seconds:
            return Reason(Code.AWAITS_REBOOT, services=(name,), seconds=seconds)
    return None


def _last_error(state: State, group: VolumeGroup) -> Reason | None:
    last = recovery_of(state, group.node_id)
    for tried in last.groups if last else ():
        if tried.error and any(volume.name in group.names for volume in tried.volumes):
            names = (volume.name for volume in tried.volumes)
            return quoting(state, Code.RETRYING, tried.error, names)
    return None


def _other_recovery(state: State, group: VolumeGroup, now: float) -> Reason | None:
    last = recovery_of(state, group.node_id)
    if last is None or (not last.is_active and now >= last.ended_at + RETRY_SECONDS):
        return None
    return _last_error(state, group)


def _outlook_marks(
    state: State, node_id: str, groups: Iterable[VolumeGroup], now: float
) -> Iterator[Change]:
    """Tells the scheduler and the orchestrator what to expect. ``groups`` are those that wait for a failover."""
    if not is_enabled(state.cluster(), PROTECTION):
        return
    found = (cover for group in groups for cover in covers(state, group))
    waiting = {one.standby.id: one for one in found if wants_failover(one.group)}
    for standby in state.standbys_by_source.of(node_id):
        if standby.id in waiting:
            outlook = _outlook(state, waiting[standby.id], now)
        elif is_down(state.nodes.get(node_id)):
            outlook = FailoverOutlook.REFUSED
        else:
            outlook = FailoverOutlook.POSSIBLE
        if outlook is not standby.outlook:
            yield Update(object=replace(standby, outlook=outlook))


def _outlook(state: State, cover: Cover, now: float) -> FailoverOutlook:
    group, standby = cover.group, cover.standby
    if is_used_by_recovery(state, standby):
        return standby.outlook
    if _last_error(state, group) and 0 < standby.fenced_at < now - RETRYING_SECONDS:
        return FailoverOutlook.REFUSED
    if not isinstance(_plan_from(state, cover, now, waits=False), Plan):
        since = lost_volumes.unavailable_since(state, group, now)
        is_lasting = not 0 <= now - since < PASSING_SECONDS
        return FailoverOutlook.REFUSED if is_lasting else FailoverOutlook.POSSIBLE
    leases = map(silence_seconds_until_stopped, running_writers(state, group.node_id, group.names))
    wait = max((0.0, *filter(None, leases), *_idle_waits(state, group, standby).values()))
    is_near = wait - _silent_seconds(state, group, now) <= IMMINENT_SECONDS
    is_near = is_near and not _awaited_source(state, group, standby, now + IMMINENT_SECONDS)
    return FailoverOutlook.IMMINENT if is_near else FailoverOutlook.POSSIBLE


def _fence_marks(state: State, node_id: str, now: float) -> Iterator[Change]:
    """A task without a lease is orphaned after a day, which is more than any accepted loss."""
    for standby in state.standbys_by_source.of(node_id):
        if (after := _with_fence(state, standby, now)) != standby:
            yield Update(object=after)


def _with_fence(state: State, standby: Standby, now: float) -> Standby:
    standby = revocation.with_end_of_leases(state, standby, now)
    if not lost_volumes.is_unavailable(state, standby.source_id, source_copies(state, standby)):
        return replace(standby, fenced_at=0.0, interrupted={})
    writers = running_writers(state, standby.source_id, standby.names)
    running = {
        task.service_name: task.service_id
        for task in (writers if is_enabled(state.cluster(), PROTECTION) else ())
        if task.status.state is TaskState.RUNNING
    }
    # A pair still syncs after the end of the writers.
    fenced_at = max(standby.fenced_at or now, standby.data_at if standby.pair else 0.0)
    return replace(
        standby,
        fenced_at=0.0 if writers else fenced_at,
        interrupted={**running, **standby.interrupted},
    )
