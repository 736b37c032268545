"""Decides whether a service has a task for its routes, or will have one soon: only then do routers queue requests.

The result is the same before, during and after a planned gap, so no router has to learn of one in time. It changes
only when the service is known to be unavailable. It must not flicker between two steps of the control loops: that
would answer every waiting request with 503.
"""

from collections.abc import Iterable
from typing import Final

from common.model.node import is_down_or_removed
from common.model.service import Global, Outcome, Service
from common.model.stack import RewindPhase
from common.model.task import Task, TaskState, is_serving, was_cut_off
from common.releases.latest import latest_release, pending_release
from common.routes.labels import LABEL
from common.services.jobs import stack_of
from common.services.revisions import current_revision, is_paused, is_under_way
from common.services.scaling import wants_no_tasks
from manager.orchestrator.deploys import awaits_predecessor
from manager.orchestrator.node_loss import DRAINED
from manager.orchestrator.restart import should_restart
from manager.orchestrator.slots import (
    Slot,
    by_node,
    by_number,
    ended_by_itself,
    has_ended,
    is_running,
    is_unschedulable,
    is_wanted,
)
from manager.orchestrator.tasks import is_of_failed_revision
from manager.store.indexes import hosts_of
from manager.store.state import State

STABLE_SECONDS: Final = 60.0
"""A task that fails sooner after its start is part of a crash loop."""


def serves_routes(task: Task, state: State) -> bool:
    """Whether routers send requests to the task. One from before the service's first route gets none."""
    return is_serving(task, state.nodes) and LABEL in task.service_labels


def expects_task(state: State, service: Service) -> bool:
    """Whether a request is worth queuing whenever a router has no task of the service."""
    tasks = state.tasks_of_service(service.id)
    if any(serves_routes(task, state) for task in tasks):
        return True
    if service.job_status is not None or wants_no_tasks(service):
        return False
    if awaits_predecessor(service, state) or _is_rewinding(service, state):
        return True
    if not _has_served(service, tasks):
        if not _takes_over(service, state):
            return False
        if not tasks:  # until the orchestrator's first step
            return True
    slots = by_node(tasks) if isinstance(service.spec.mode, Global) else by_number(tasks)
    return any(_will_serve(slot, service, state) for slot in slots.values())


def _is_rewinding(service: Service, state: State) -> bool:
    """A rewind removes all tasks. One that fails may end before their successors exist."""
    release = latest_release(state, stack_of(service))
    if release is None or release.rewind is None:
        return False
    tasks = (
        task for task in state.tasks_of_service(service.id) if task.desired_state < TaskState.REMOVE
    )
    is_new = not any(map(has_ended, tasks)) and release.rewind.phase is not RewindPhase.STARTING
    return is_new or release.outcome is Outcome.PENDING


def _has_served(service: Service, tasks: Iterable[Task]) -> bool:
    """A service that has never run has no gap."""
    is_proven = any(one.outcome is Outcome.SUCCEEDED for one in service.revisions)
    return is_proven or any(task.running_at or task.replacement for task in tasks)


def _takes_over(service: Service, state: State) -> bool:
    """Whether a release has written it for a host name that was served before, as in a rename."""
    if (release := latest_release(state, stack_of(service))) is None:
        return False
    is_member = any(member.service_id == service.id for member in release.members)
    written_at = max(service.created_at, release.created_at if is_member else 0.0)
    hosts = filter(None, map(state.route_hosts.get, hosts_of(service)))
    return any(host.created_at < written_at for host in hosts)


def _will_serve(slot: Slot, service: Service, state: State) -> bool:
    over = (task for task in slot.tasks if _has_failed(task) or _was_stopped(task))
    last = max(over, key=lambda task: (task.updated_at, task.created_at), default=None)
    live = [task for task in slot.wanted if not has_ended(task) and not _has_failed(task)]
    is_changing = _is_changing(service, state)
    if not live:  # until the orchestrator's next step
        if last is None or not (slot.number or slot.wanted):
            return False
        return is_changing or (should_restart(last, slot) and not _has_crashed_early(last))

    def is_coming(task: Task) -> bool:
        if is_running(task) or (task.node_id and is_down_or_removed(state.nodes.get(task.node_id))):
            return False
        if is_unschedulable(task) and not _waits_for_place(task, last, service, state):
            return False
        loops = last is not None and last.revision == task.revision and _has_crashed_early(last)
        return is_changing or not (loops or is_of_failed_revision(task, service))

    return any(map(is_coming, live))


def _is_changing(service: Service, state: State) -> bool:
    """Whether a rollout or a rollback may yet replace what fails now. Their deadlines end this."""
    is_next = current_revision(service).outcome is Outcome.PENDING and len(service.revisions) > 1
    if is_under_way(service) or (is_next and not is_paused(service)):
        return True
    release = pending_release(state, stack_of(service))
    return release is not None and (release.is_atomic or release.is_rollback)


def _waits_for_place(task: Task, last: Task | None, service: Service, state: State) -> bool:
    """Whether a task without a node only waits for its predecessor, for its volumes, or for their node's reboot.

    The scheduler's explanation outlasts its cause, so this goes by why the previous task has stopped.
    """
    is_successor = task.replacement is not None
    if task.status.needs_predecessor_stopped or (is_successor and is_under_way(service)):
        return True
    has_left = last is not None and (last.why_stopped == DRAINED or _ended_with_host(last))
    return (is_successor or has_left) and bool(state.volumes.of_service(service.spec.name))


def _has_failed(task: Task) -> bool:
    """A running task with an error has failed its healthcheck."""
    return ended_by_itself(task) or (is_running(task) and bool(task.status.err))


def _was_stopped(task: Task) -> bool:
    """A successor that is cancelled before it runs says nothing about its slot."""
    return has_ended(task) if is_wanted(task) else bool(task.running_at)


def _has_crashed_early(task: Task) -> bool:
    seconds = task.status.applied_at - task.running_at if task.running_at else 0.0
    return _has_failed(task) and seconds < STABLE_SECONDS


def _ended_with_host(task: Task) -> bool:
    """An agent reports a stop with an error only for a shutdown of its host, and for a lease."""
    is_stopped = task.status.state is TaskState.SHUTDOWN
    return is_stopped and bool(task.status.err) and not was_cut_off(task)
