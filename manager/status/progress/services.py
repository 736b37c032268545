"""Describes the convergence of a service as progress rows and a reason, for rollouts, runs and releases."""

from collections.abc import Iterable, Sequence
from heapq import nlargest
from typing import Final, NamedTuple

from common.model.service import Outcome, Service
from common.model.task import Task, TaskState, is_serving
from common.operation import OperationState, Row
from common.services.jobs import slot_count
from common.services.revisions import (
    awaits_promotion,
    current_revision,
    is_paused,
    is_rollback,
    is_under_way,
    revision_numbered,
)
from common.services.standby_labels import interval_of
from manager.orchestrator.convergence import Convergence, Goal, Replicas
from manager.orchestrator.dependencies import waits_for
from manager.orchestrator.node_loss import why_not_replaced
from manager.orchestrator.slots import age, has_failed, is_wanted
from manager.status.problems.paused import still_serving
from manager.status.problems.slots import why_unreachable
from manager.status.progress.kind import Query
from manager.store.indexes import dependencies_of
from manager.store.state import State
from manager.store.watch import Changed
from manager.volumes.claims import why_over_limit
from manager.volumes.warnings import data_warnings

SLOTS_MAX: Final = 20
"""Of a larger service, only slots that are not filled get a row."""
LOG_TASKS_MAX: Final = 3
_SHORT_ID: Final = 12
STATES: Final = {
    Outcome.PENDING: OperationState.RUNNING,
    Outcome.SUCCEEDED: OperationState.SUCCEEDED,
    Outcome.UNTESTED: OperationState.SUCCEEDED,
    Outcome.FAILED: OperationState.FAILED,
    Outcome.SUPERSEDED: OperationState.SUPERSEDED,
}


class Progress(NamedTuple):
    """How many slots of a service are filled, and a row for the most relevant ones."""

    done: int
    total: int
    details: tuple[Row, ...]


def affects_service(state: State, query: Query, changed: Changed) -> bool:
    """Whether a change can alter the result for the queried service: all can, except those of unrelated services."""
    item = changed.new or changed.old
    if not isinstance(item, Task | Service):
        return True
    changed_id = item.service_id if isinstance(item, Task) else item.id
    service, name = state.services.get(query.id), _name_of(item)
    return changed_id == query.id or (service is not None and name in dependencies_of(service))


def _name_of(item: Task | Service) -> str:
    return item.service_name if isinstance(item, Task) else item.spec.name


def result_of(
    state: State, service: Service, goal: Goal, convergence: Convergence
) -> tuple[OperationState, str]:
    """The state and the reason. A failed revision is running, with its reason, until its rollback has ended."""
    current, update = current_revision(service), service.update_status
    if goal.revision is None or service.job_status is not None:
        return STATES[convergence.outcome], convergence.reason
    if current.number != goal.revision:
        if is_rollback(service) and is_under_way(service) and current.number == goal.revision + 1:
            return OperationState.RUNNING, _why_replaced(service, goal.revision)
        return STATES[convergence.outcome], _why_replaced(service, goal.revision)
    if update is not None and is_paused(service):
        what = "rollback" if is_rollback(service) else "update"
        is_failed = convergence.outcome is Outcome.FAILED
        result = OperationState.FAILED if is_failed else OperationState.PAUSED
        advice = still_serving(state, service) if is_failed else ()
        return result, "; ".join((f"service {what} paused: {update.message}", *advice))
    if current.outcome is Outcome.FAILED:
        return OperationState.FAILED, f"revision {current.number} failed: {convergence.reason}"
    return STATES[convergence.outcome], convergence.reason


def _why_replaced(service: Service, number: int) -> str:
    own, current = revision_numbered(service, number), current_revision(service)
    successor = revision_numbered(service, number + 1) or current
    is_failed = own is not None and own.outcome is Outcome.FAILED
    cause = f": {own.reason}" if own is not None and is_failed and own.reason else ""
    if successor.restores and successor.number == number + 1:
        reason = f"service rolled back: from revision {number} to revision {successor.restores}"
        reason += cause if is_failed else " by another client, before it converged"
    else:
        newer = f"revision {successor.number}"
        newer += f" ({successor.message})" if successor.message else ""
        reason = f"revision {number} was superseded by {newer} before it converged"
        if is_failed:
            reason = f"revision {number} failed and was superseded by {newer}{cause}"
    if current.restores and current.outcome is Outcome.FAILED:
        reason += f"; the rollback failed as well: {current.reason}"
    return reason


def volume_warnings(state: State, service: Service) -> list[str]:
    """For the end of a deploy, when the service's image and node are known."""
    found = data_warnings(state, service)
    if why := why_over_limit(service):
        found.append(why)
    if interval_of(service):
        from manager.data.standbys import warnings  # noqa: PLC0415 - only with standbys

        found += warnings.unplaced_warnings(state, service)
    return found


def error_rate_warnings(service: Service, since: float) -> tuple[str, ...]:
    """For an update whose error-rate check had no result. A later deploy that updates nothing does not repeat it."""
    why, update = service.rollout.why_not_judged, service.update_status
    if not why or update is None or update.completed_at < since:
        return ()
    return (f"service {service.spec.name}: the update was not judged by its error rate: {why}",)


def has_ready_canaries(service: Service, goal: Goal, progress: Progress) -> bool:
    """Whether the canaries of the goal's revision have passed their monitor period, and still run."""
    return (
        current_revision(service).number == goal.revision
        and awaits_promotion(service)
        and bool(service.rollout.canaries_ready_at)
        and progress.done >= min(service.rollout.canaries, progress.total)
    )


def replica_progress(
    state: State, service: Service, goal: Goal, parent: str, now: float
) -> Progress:
    """The rows begin with what an update waits for besides its tasks."""
    replicas, waiting = Replicas(state, service, goal), waits_for(service, state, now=now)
    shown: list[tuple[Task, bool]] = []
    done = 0
    for tasks in replicas.slots:
        filler = replicas.filler(tasks)
        done += filler is not None
        own = [task for task in tasks if replicas.is_of_goal(task)]
        if own and (filler is None or replicas.wanted <= SLOTS_MAX):
            shown.append((filler or own[-1], filler is not None))
    shown.sort(key=lambda one: (one[0].slot, one[0].node_id))
    rows = [
        Row(
            f"{task.slot}/{replicas.wanted}" if task.slot else task.node_id[:_SHORT_ID],
            state_text(task),
            OperationState.SUCCEEDED if is_filled else OperationState.RUNNING,
            error="" if is_filled else error_of(state, task, waiting),
            parent=parent,
        )
        for task, is_filled in shown
    ]
    if len(rows) > SLOTS_MAX:
        rows = sorted(rows, key=lambda row: not row.error)[:SLOTS_MAX]
    if service.rollout.waits_for:
        rows.insert(0, Row("update", "waiting", error=service.rollout.waits_for, parent=parent))
    return Progress(done, replicas.wanted, tuple(rows))


def run_progress(service: Service, tasks: Sequence[Task], *, has_succeeded: bool) -> Progress:
    """The completed tasks of a run."""
    total = slot_count(service.spec.mode)
    if total is None:
        total = len({task.node_id for task in tasks}) or 1
    done = sum(task.status.state is TaskState.COMPLETE for task in tasks)
    return Progress(total if has_succeeded else min(done, total), total, ())


def state_text(task: Task) -> str:
    """The task's state, with the progress of its pull, or the port that it is waited for at."""
    status, text = task.status, task.status.state.name.lower()
    is_slow = status.state in (TaskState.PREPARING, TaskState.STARTING)
    has_details = is_slow and status.message not in ("", text) and not status.err
    return f"{text} ({status.message})" if has_details else text


def error_of(state: State, task: Task, waiting: str) -> str:
    """As ``service ps`` shows it; ``waiting`` is the dependency that holds the service's tasks back."""
    node = state.nodes.get(task.node_id)
    return (
        task.status.err
        or task.why_stopped
        or why_not_replaced(task, node)
        or why_unreachable(task, node)
        or (waiting if task.desired_state is TaskState.READY else "")
    )


def log_tasks(tasks: Iterable[Task]) -> tuple[str, ...]:
    """Of the tasks that had a container: the newest failed ones, or else the newest.

    Below the error of a task that has printed nothing, the log of an intact one would pass for its own.
    """
    started = [
        task
        for task in tasks
        if task.status.container_status is not None and task.status.container_status.container_id
    ]
    best = nlargest(LOG_TASKS_MAX, [*filter(has_failed, started)] or started, key=age)
    return tuple(task.id for task in best)


def troubled_tasks(state: State, service: Service, goal: Goal) -> list[Task]:
    """The tasks of the goal that do not serve."""
    return [
        task
        for task in state.tasks_of_service(service.id)
        if not is_serving(task, state.nodes)
        and (
            task.revision == goal.revision
            if goal.revision is not None
            else is_wanted(task) or task.status.applied_at >= goal.since
        )
    ]
