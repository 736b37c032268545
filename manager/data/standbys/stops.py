"""Planned stops: which writers the operator has stopped, and whether a standby has their last writes. Pure.

The rule: after a planned stop there is no failover until a sync has followed it, or the service runs again. The
accepted loss is for accidents; an operator who stops a service counts on all its writes.

Why a ``SYNCED`` stop has them all. The order of commits shows that the sync has followed it; no node's clock is used.

1. A stop is ``STOPPING`` while one of its tasks may run, and ``STOPPED`` once all have ended.
2. The entry that requests a sync makes it ``REQUESTED``, and the source reads the volumes only after that request.
3. A standby has one sync at a time, whose success makes only ``REQUESTED`` stops ``SYNCED``. So a stop during a sync
   needs another. The sync of a pair counts if it began after ``Stop.at``, by a time that a leader has told.
4. A later task status, by the leaders' clocks, or a rollback of the swarm returns the stop to step 1.
5. The failover calls ``noted`` itself, so it also sees a stop that the sync loop has not stored yet.

The exceptions fall back to the accepted loss, because a wanted service writes to the volumes: a new one has started
since (``_is_taken_over``), or the loss of the host has interrupted a stop (``without_accidents``, ``_is_lost_run``).
"""

import math
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from common.features import PROTECTION, is_enabled
from common.model.node import is_down, is_down_or_removed, is_shutting_down
from common.model.service import Replicated, Service
from common.model.standby import Standby, Stop, StopStage
from common.model.task import Task, TaskState, keeps_running, may_run
from common.services.jobs import slot_count, stack_of
from common.services.scaling import autoscale_of, is_asleep, wanted_replicas, wants_no_tasks
from common.services.service_volumes import writes_to
from manager.store.state import State
from manager.volumes.claims import DRAINED, LiveUser, live_users, why_unusable
from manager.volumes.groups import VolumeGroup
from manager.volumes.history_notes import rolled_back_at
from manager.volumes.standbys import copied_group, interim_group, source_copies

REMOVED_MAX: Final = 100
"""The most stops that are kept for services of which nothing else is left."""
_STOPPING = Stop(stage=StopStage.STOPPING)


def noted(state: State, standby: Standby, now: float) -> Standby:
    """The standby with the stops that the state shows now."""
    if standby.is_deleting or not is_enabled(state.cluster(), PROTECTION):
        return standby
    tasks = [task for task in state.tasks_of_node(standby.source_id) if is_writer(task, standby)]
    if standby.pair and standby.pair.handed_over:
        tasks = [task for task in tasks if task.id not in standby.pair.handed_over]
    stopped, stops = _stopped_services(state, standby, tasks), {}
    for name in sorted({*stopped, *standby.stops}):
        known, own = standby.stops.get(name), [one for one in tasks if one.service_name == name]
        if _is_lost_run(state, standby, name, own):
            continue
        if name in stopped:
            stops[name] = _advanced(state, known, own, now)
        elif known and known.stage is not StopStage.SYNCED and not any(map(keeps_running, own)):
            # A task that is merely assigned is no evidence that the service runs again: its node may be dead.
            ending = [one for one in own if one.desired_state > TaskState.RUNNING]
            stops[name] = _advanced(state, known, ending, now)
    for name, stop in stops.items():
        if _is_removed(state, name) and _is_taken_over(state, standby, name, stop, tasks):
            stops[name] = replace(stop, stage=StopStage.SYNCED)
    gone = [name for name in stops if name not in stopped and _is_removed(state, name)]
    # The sync that follows the latest of them follows the earlier ones too.
    for name in sorted(gone, key=lambda name: stops[name].at)[:-REMOVED_MAX]:
        del stops[name]
    idle = _advanced(state, standby.idle, tasks, now)
    return replace(standby, stops=stops, idle=None if idle is _STOPPING else idle)


def without_accidents(state: State, group: VolumeGroup, standby: Standby) -> Standby:
    """For a source that is down: the standby without the stops that need not wait for that node.

    A removal is no planned stop if the host died before the tasks ended, and a new service takes their place. And
    no stop keeps a protected stack down unless the whole stack was at rest: no command has confirmed the last sync.
    """
    node, interrupted = state.nodes[group.node_id], standby.interrupted
    if is_shutting_down(node) or why_unusable(node) == DRAINED:
        return standby
    services = {one.service.id: one.service for one in group.users if one.volume.writes}
    wanted = [one for one in services.values() if one.protection and _is_server(one)]
    if wanted and (interrupted or any(_was_wanted(state, one, standby) for one in wanted)):
        return replace(standby, stops={})
    removed = {name for name, key in interrupted.items() if key not in state.services}
    if sum(_is_new_writer(one, standby) for one in services.values()) < len(removed):
        return standby
    left = {name: stop for name, stop in standby.stops.items() if name not in removed}
    return replace(standby, stops=left)


def _is_lost_run(state: State, standby: Standby, name: str, tasks: Sequence[Task]) -> bool:
    """Whether the host died before the run of a removed job ended. A one-off command is removed with its client."""
    running = list(filter(may_run, tasks))
    is_run = bool(running) and all(task.job_iteration is not None for task in running)
    return is_run and is_down(state.nodes.get(standby.source_id)) and _is_removed(state, name)


def _is_server(service: Service) -> bool:
    return service.job_status is None and not wants_no_tasks(service)


def _is_new_writer(writer: Service, standby: Standby) -> bool:
    """Whether it is to run, and was created after the latest sync, as by a rename."""
    return _is_server(writer) and writer.created_at > standby.data_at


def _was_wanted(state: State, writer: Service, standby: Standby) -> bool:
    """Whether a new service or its release existed when a stop was complete, so that the stack was never at rest."""
    stack = state.stacks.get(stack_of(writer))
    releases = [state.releases[key] for key in stack.release_ids] if stack else []
    starts = [
        release.created_at
        for release in releases
        if any(member.service_id == writer.id for member in release.members)
    ]
    since = min([writer.created_at, *starts])
    return _is_new_writer(writer, standby) and any(
        since <= stop.at for stop in standby.stops.values() if stop.stage is not StopStage.SYNCED
    )


def is_writer(task: Task, standby: Standby) -> bool:
    """Whether the task mounts one of the volumes for writing."""
    return writes_to(task, standby.names)


def unsynced_services(standby: Standby) -> list[str]:
    """The stopped services whose last writes the standby may lack."""
    stops = {} if standby.has_last_writes else standby.stops
    return [name for name, stop in stops.items() if stop.stage is not StopStage.SYNCED]


def synced_group(state: State, standby: Standby) -> VolumeGroup | None:
    """As ``copied_group``. If a stop has changed the group, its former volumes still get their last sync together."""
    group = copied_group(state, standby) or interim_group(state, standby)
    if group or not unsynced_services(standby):
        return group
    copies = tuple(copy for copy in source_copies(state, standby) if not copy.stale)
    if standby.activation is not None or len(copies) < len(standby.volumes):
        return None
    return VolumeGroup(node_id=standby.source_id, copies=copies, users=())


def has_stop(standby: Standby, stage: StopStage) -> bool:
    """Whether a planned stop is in that stage."""
    return any(stop.stage is stage for stop in standby.stops.values())


def after_request(standby: Standby) -> Standby:
    """The source reads the volumes only after a request, so that sync and all later ones follow the stops so far."""
    return _with_stage(standby, StopStage.STOPPED, StopStage.REQUESTED)


def after_success(standby: Standby) -> Standby:
    """A stop that has happened during the sync needs another one."""
    return _with_stage(standby, StopStage.REQUESTED, StopStage.SYNCED)


def after_sync_at(standby: Standby, began_at: float) -> Standby:
    """A sync that a pair has made by itself follows the stops that the leader had noted before."""
    for stage in (StopStage.STOPPED, StopStage.REQUESTED):
        standby = _with_stage(standby, stage, StopStage.SYNCED, began_at)
    return standby


def _with_stage(
    standby: Standby, before: StopStage, after: StopStage, until: float = math.inf
) -> Standby:
    def moved_on(stop: Stop) -> Stop:
        return replace(stop, stage=after) if stop.stage is before and stop.at < until else stop

    stops = {name: moved_on(stop) for name, stop in standby.stops.items()}
    return replace(standby, stops=stops, idle=standby.idle and moved_on(standby.idle))


def _advanced(state: State, known: Stop | None, tasks: Sequence[Task], now: float) -> Stop:
    """A stop is outdated by a task that has run between two decisions, and by a rollback of the swarm."""
    if any(map(may_run, tasks)):
        return _STOPPING
    written_at = max((rolled_back_at(state), *(task.status.applied_at for task in tasks)))
    if known is None or known.stage is StopStage.STOPPING or known.at < written_at:
        return Stop(stage=StopStage.STOPPED, at=max(now, written_at))
    return known


def _stopped_services(state: State, standby: Standby, tasks: Sequence[Task]) -> set[str]:
    """The names of the writing services that are not to run on the source now.

    A stop that the operator has asked for counts at once. One that is a side effect, of sleep, the autoscaler or a spec
    without the volumes, counts only once the source has reported it: it must not prevent the failover of a dead host.
    """
    copies, node = source_copies(state, standby), state.nodes.get(standby.source_id)
    live = [user for copy in copies for user in live_users(state, copy)]
    writers = [user for user in live if user.volume.writes]
    running = {task.service_name for task in tasks if may_run(task)}
    if node is not None and (is_shutting_down(node) or why_unusable(node) == DRAINED):
        return running | {user.service.spec.name for user in writers}

    # A claim outlasts its mount, but does not tell whether the service wrote. It counts only if no writer is left.
    claimants = set() if writers else {user.service for copy in copies for user in copy.users}
    unmounted = claimants - {user.service.spec.name for user in live}
    # A job that has ended was not stopped.
    have_written = running | {task.service_name for task in tasks if task.job_iteration is None}
    if not (running or standby.interrupted):  # the tasks of a removed service may be gone
        have_written |= unmounted

    requested = {name for name in have_written if _is_removed(state, name)}
    side_effects = {name for name in unmounted if not _is_removed(state, name)}
    for service in _scaled_down(state, writers, tasks):
        (side_effects if _follows_load(service) else requested).add(service.spec.name)
    reported = set() if is_down_or_removed(node) else side_effects - running
    return requested | reported


def _scaled_down(state: State, users: Sequence[LiveUser], tasks: Sequence[Task]) -> list[Service]:
    """The services that have none of these slots left."""
    kept = {(task.service_id, task.slot) for task in tasks if task.desired_state < TaskState.REMOVE}
    remaining = {user.service.id for user in users if not _is_scaled_down(state, user, kept)}
    return [user.service for user in users if user.service.id not in remaining]


def _is_taken_over(
    state: State, standby: Standby, name: str, stop: Stop, tasks: Sequence[Task]
) -> bool:
    """Whether a new service has started on the source after the stop. As after an update, the stop is then over."""
    if stop.stage not in (StopStage.STOPPED, StopStage.REQUESTED) or not standby.is_complete:
        return False
    # The leader may note the stop only after the start of the task that has waited for it.
    ends = (task.status.applied_at for task in tasks if task.service_name == name)
    ended_at = max(ends, default=stop.at)
    later = (task for task in tasks if keeps_running(task) and task.status.applied_at >= ended_at)
    services = filter(None, (state.services.get(one.service_id) for one in later))
    return any(_is_new_writer(one, standby) for one in services)


def _follows_load(service: Service) -> bool:
    """Whether the managers decide how many tasks it has. They do not for 0 replicas."""
    is_automatic = is_asleep(service) or autoscale_of(service.spec) is not None
    return is_automatic and bool(slot_count(service.spec.mode))


def _is_removed(state: State, name: str) -> bool:
    return state.service_named(name) is None


def _is_scaled_down(state: State, user: LiveUser, kept: set[tuple[str, int]]) -> bool:
    """Whether its slot is gone. ``kept`` has the slots with a task on the source, which saves most searches."""
    service = user.service
    if not isinstance(service.spec.mode, Replicated) or service.job_status is not None:
        return False
    if not (wanted := wanted_replicas(service)):
        return True
    if (service.id, user.slot) in kept:
        return False
    tasks = state.tasks_of_service(service.id)
    slots = {task.slot for task in tasks if task.desired_state < TaskState.REMOVE}
    # With fewer, the slot may only be between two tasks.
    return user.slot not in slots and len(slots) >= wanted
