"""Starts a recovery from a standby without the user, once the old tasks have certainly stopped.

The fence is the lease of ``common.services.disconnect``: a task on a node that is down ends only when it has expired.
"""

import shlex
from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Final

from common.errors import ConflictError
from common.features import PROTECTION, is_enabled
from common.labels.table import DISCONNECT_STOP_AFTER, VOLUME_FAILOVER_MAX_LOSS
from common.model.node import is_down, is_shutting_down
from common.model.service import Service
from common.model.standby import Standby
from common.model.task import Task, TaskState, may_run
from common.model.volume import Failover
from common.services.disconnect import fence_seconds, is_leased, lease_wait
from common.services.scaling import wanted_replicas
from common.services.standby_labels import accepted_loss_of, failover_seconds, lease_of
from common.text.spans import exact_span
from common.text.wording import named
from manager.data.recovery.plan import Plan, Wanted, plan, recovery_of
from manager.data.recovery.start import start
from manager.data.standbys import lost_volumes, stops
from manager.store.changes import Change, ClaimVolume, Update
from manager.store.decision import Decision, NewId
from manager.store.state import State
from manager.volumes.claims import DRAINED, LiveUser, has_data, name_of_node, suits, why_unusable
from manager.volumes.groups import VolumeGroup, groups_on
from manager.volumes.history_notes import rolled_back_at
from manager.volumes.locks import running_writers
from manager.volumes.losses import waiting_users
from manager.volumes.standbys import (
    complete_standby,
    is_available,
    source_copies,
    unprepared_writer,
)

RECHECK_SECONDS: Final = 2.0
"""How often a failover that waits is planned again."""
RETRY_SECONDS: Final = 15.0
"""The pause after a recovery that has failed."""


def decide(state: State, node_id: str, now: float, new_id: NewId) -> Decision:
    """Notes when the writers of a node have stopped, then fails over one group at a time."""
    if changes := tuple(_fence_marks(state, node_id, now)):
        return Decision(changes=changes)
    is_due = is_down(state.nodes.get(node_id))
    successors = list(_unclaimed_successors(state, node_id)) if is_due else []
    if claims := tuple(_claims(state, node_id, successors)):
        return Decision(changes=claims)
    is_due = lost_volumes.is_unavailable(state, node_id, state.volumes.on_node(node_id))
    groups = list(filter(wants_failover, groups_on(state, node_id))) if is_due else []
    groups = [one for one in groups if lost_volumes.is_unavailable(state, node_id, one.copies)]
    for group in groups:
        if isinstance(planned := failover_plan(state, group, now), Plan):
            return Decision(changes=tuple(start(state, planned, None, now, new_id)))
    return Decision(look_again_at=now + RECHECK_SECONDS if groups or successors else None)


def _unclaimed_successors(state: State, node_id: str) -> Iterator[LiveUser]:
    """The slots of renamed services that ask for a failover. They would claim these copies if the node were up."""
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


def why_failover_would_fail(state: State, group: VolumeGroup, interval: float) -> str:
    """What would prevent a failover if the node were lost just before a sync; "" if nothing would."""
    cluster = state.cluster()
    fences = (failover_seconds(cluster, one.spec) for one in _writing_services(group) if cluster)
    standby = complete_standby(state, group.copies[0])
    loss = 0.0 if standby and standby.has_last_writes else interval + max(fences, default=0.0)
    # A last sync that is merely in progress is no problem.
    is_stuck = standby is not None and (standby.failures or not is_available(state, standby))
    stop = _unsynced_stop(standby) if standby and is_stuck else ""
    return _why_writers_prevent_it(state, group) or stop or _excessive_loss(group, loss)


def _writing_services(group: VolumeGroup) -> list[Service]:
    return list({one.service.id: one.service for one in group.users if one.volume.writes}.values())


def _excessive_loss(group: VolumeGroup, loss: float) -> str:
    if loss <= (accepted := _accepted_loss(group)):
        return ""
    flag = VOLUME_FAILOVER_MAX_LOSS.flag
    return f"it could lose {exact_span(loss)} of writes, and --{flag} is {exact_span(accepted)}"


def _why_writers_prevent_it(state: State, group: VolumeGroup) -> str:
    """A service that would lose writes without having accepted that, or might never stop; "" if there is none."""
    for user in group.users:
        if why := unprepared_writer(user.service, user.volume):
            return why
    writers = running_writers(state, group.node_id, group.names)
    return _without_lease(task for task in writers if task.job_iteration is None)


def _without_lease(tasks: Iterable[Task]) -> str:
    name = next((task.service_name for task in tasks if not is_leased(task)), "")
    flag = DISCONNECT_STOP_AFTER.flag
    return name and f"a task of service {name} has no --{flag}, so it is not certain to stop"


def failover_plan(state: State, group: VolumeGroup, now: float) -> Plan | str:
    """The plan for a group on a lost node, or why there is no failover now."""
    # Not for a removed node: its tasks are orphaned at once, without waiting for their leases.
    if not lost_volumes.is_unavailable(state, group.node_id, group.copies):
        return "its node was removed"
    standby = complete_standby(state, group.copies[0])
    if standby is None or not set(group.names) <= set(standby.names):
        return "it has no complete standby"
    standby = _without_replaced_services(state, group, stops.noted(state, standby, now))
    standby = lost_volumes.with_expected_fence(state, standby, now)
    why = _why_writers_prevent_it(state, group) or _awaited_node(state, standby)
    why = why or _why_no_failover(state, group, standby)
    if why := why or _idle_writer(state, group, now) or _other_recovery(state, group, now):
        return why
    try:
        planned = plan(state, Wanted(node_id=group.node_id, standby=standby), {})
    except ConflictError as error:
        return error.message
    opened = [one for one in planned.groups if one.is_open and one.standby_id]
    if {volume.name for one in opened for volume in one.volumes} != set(group.names):
        return "its standby is of other volumes than its services use now"
    failover = Failover(data_at=standby.data_at, fenced_at=_written_until(standby))
    groups = (replace(one, failover=failover) if one.is_open else one for one in planned.groups)
    return replace(planned, groups=tuple(groups))


def _without_replaced_services(state: State, group: VolumeGroup, standby: Standby) -> Standby:
    """A removal is no planned stop if the host died before the tasks ended, and a new service takes their place."""
    node, interrupted = state.nodes[group.node_id], standby.interrupted
    removed = {name for name, key in interrupted.items() if key not in state.services}
    successors = [
        one
        for one in _writing_services(group)
        if one.id not in interrupted.values() and one.job_status is None and wanted_replicas(one)
    ]
    if len(successors) < len(removed) or is_shutting_down(node) or why_unusable(node) == DRAINED:
        return standby
    left = {name: stop for name, stop in standby.stops.items() if name not in removed}
    return replace(standby, stops=left)


def _unsynced_stop(standby: Standby) -> str:
    """The accepted loss is for accidents: an operator who stops a service counts on all its writes."""
    if not (names := stops.unsynced_services(standby)):
        return ""
    return f"its standby lacks the last writes before the planned stop of {named('service', names)}"


def _awaited_node(state: State, standby: Standby) -> str:
    why, host = _unsynced_stop(standby), name_of_node(state, standby.source_id)
    recover = f"swarmctl node recover {shlex.quote(host)}"
    return why and f"{why}, so it waits for node {host}; `{recover}` gives them up"


def _written_until(standby: Standby) -> float:
    """The end of the time whose writes a failover gives up."""
    return standby.data_at if standby.has_last_writes else standby.fenced_at


def _why_no_failover(state: State, group: VolumeGroup, standby: Standby) -> str:
    writers = lost_volumes.awaited_writers(state, group)
    if writers and not is_down(state.nodes.get(group.node_id)):
        return f"service {writers[0].service_name} still writes to it, and does not follow it"
    if writers or not standby.fenced_at:
        return (
            _without_lease(writers) or f"the failover waits for the old task{lease_wait(writers)}"
        )
    if standby.data_at <= rolled_back_at(state):
        return "the swarm's state was rolled back, so the node may run tasks that it does not show"
    if standby.fenced_at < standby.data_at:
        return "the managers' clocks have been set back, so the age of the standby is unknown"
    if not is_available(state, standby):
        return f"its standby is on node {name_of_node(state, standby.target_id)}, which is down too"
    return _excessive_loss(group, _written_until(standby) - standby.data_at)


def _idle_writer(state: State, group: VolumeGroup, now: float) -> str:
    """A service without a task waits as long as a lease would last: if the node only reboots, nothing is lost."""
    down_at = lost_volumes.unavailable_since(state, group, now)
    for service in _writing_services(group):
        spec, tasks = service.spec, state.tasks_of_service(service.id)
        lease = lease_of(service)
        if lease is None or any(may_run(one) and one.node_id == group.node_id for one in tasks):
            continue
        seconds = fence_seconds(lease, spec.task_template.container_spec)
        if now < down_at + seconds:
            return f"service {spec.name} waits {exact_span(seconds)} for its node to return"
    return ""


def _other_recovery(state: State, group: VolumeGroup, now: float) -> str:
    last = recovery_of(state, group.node_id)
    if last is None or (not last.is_active and now >= last.ended_at + RETRY_SECONDS):
        return ""
    for tried in last.groups:
        if tried.error and any(volume.name in group.names for volume in tried.volumes):
            return f"it has failed and will be retried: {tried.error}"
    return ""


def _fence_marks(state: State, node_id: str, now: float) -> Iterator[Change]:
    """A task without a lease is orphaned after a day, which is more than any accepted loss."""
    for standby in state.standbys_by_source.of(node_id):
        if (after := _with_fence(state, standby, now)) != standby:
            yield Update(object=after)


def _with_fence(state: State, standby: Standby, now: float) -> Standby:
    if not lost_volumes.is_unavailable(state, standby.source_id, source_copies(state, standby)):
        return replace(standby, fenced_at=0.0, interrupted={})
    writers = running_writers(state, standby.source_id, standby.names)
    running = {
        task.service_name: task.service_id
        for task in (writers if is_enabled(state.cluster(), PROTECTION) else ())
        if task.status.state is TaskState.RUNNING
    }
    return replace(
        standby,
        fenced_at=0.0 if writers else standby.fenced_at or now,
        interrupted={**running, **standby.interrupted},
    )
