"""The status of one run of a job or a migration."""

from collections.abc import Sequence
from heapq import nsmallest
from typing import Final

from common.labels.table import JOB_TIMEOUT
from common.model.node import Node, is_open
from common.model.policies import RestartCondition
from common.model.service import Outcome, Run, Service
from common.model.task import Task, TaskState
from common.model.volume import VolumeMove
from common.operation import OperationState, Row, Status
from common.services.jobs import Kind, is_of_run, is_per_node, kind_of, last_run
from manager.orchestrator.convergence import PENDING, judge_run_progress
from manager.orchestrator.dependencies import waits_for
from manager.orchestrator.restart import policy_of
from manager.orchestrator.slots import age, has_ended, has_failed, is_running
from manager.orchestrator.tasks import satisfies_placement
from manager.services.reachability import network_warnings
from manager.status.progress import services
from manager.status.progress.kind import OperationKind, Query
from manager.store.state import State

NOTES_MAX: Final = 20
OVERALL: Final = "job progress"
_SHORT_ID: Final = 12
_RETRIES_FOREVER: Final = (
    "Failed tasks are retried without a limit; set one with --restart-max-attempts or --timeout."
)


def status(state: State, query: Query, now: float) -> Status:
    """The run with the number in the parameter ``run``; by default the latest."""
    service, number = state.find_service(query.id), query.number("run")
    name, runs = service.spec.name, service.job_status.runs if service.job_status else ()
    run = next((one for one in reversed(runs) if number in (None, one.number)), None)
    title = f"the last run of {name}" if number is None else f"run {number} of {name}"
    if service.job_status is None:
        reason = f"{title} was superseded: the service is no longer a job"
        return Status("run", service.id, OperationState.SUPERSEDED, reason)
    if run is None and (not runs or (number or 0) > runs[-1].number):
        return Status("run", service.id, OperationState.RUNNING)  # a stale read
    if run is None:
        reason = f"the outcome of {title} is no longer stored"
        return Status("run", service.id, OperationState.SUPERSEDED, reason)
    tasks = [task for task in state.tasks_of_service(service.id) if is_of_run(task, run)]
    result, reason, convergence = services.STATES[run.outcome], _why_ended(name, run), PENDING
    notes: tuple[str, ...] = ()
    if run.outcome is Outcome.PENDING:
        notes = _troubles(state, service, tasks, now)
        # The orchestrator limits the other kinds of run by itself.
        is_unlimited = kind_of(service) is Kind.JOB and JOB_TIMEOUT.name not in service.spec.labels
        if is_unlimited and query.number("deadline") != 0:
            convergence = judge_run_progress(state, service, tasks, query.since, now)
        if convergence.outcome is Outcome.FAILED:
            result = OperationState.FAILED
            reason = f"{convergence.reason}; run {run.number} of {name} continues in the background"
    has_succeeded = result is OperationState.SUCCEEDED
    done, total, _ = services.run_progress(service, tasks, has_succeeded=has_succeeded)
    logs = () if has_succeeded else log_tasks(run, tasks)
    rows = [Row(OVERALL, f"{done} out of {total} complete", result, done, total, log_tasks=logs)]
    if run is last_run(service) and result is OperationState.RUNNING:
        rows.append(Row("active tasks", str(sum(map(is_running, tasks))), parent=OVERALL))
    return Status(
        "run",
        service.id,
        result,
        reason,
        rows=tuple(rows),
        warnings=() if has_succeeded else network_warnings(state, (service,)),
        notes=notes,
        look_again_at=convergence.look_again_at,
    )


def log_tasks(run: Run, tasks: Sequence[Task]) -> tuple[str, ...]:
    """The task that has decided the run, else its unfinished ones."""
    if run.task_id:
        return (run.task_id,)
    return services.log_tasks(one for one in tasks if one.status.state is not TaskState.COMPLETE)


def _why_ended(name: str, run: Run) -> str:
    if run.outcome not in (Outcome.FAILED, Outcome.SUPERSEDED):
        return ""
    what = "failed" if run.outcome is Outcome.FAILED else "was superseded before it completed"
    return f"run {run.number} of {name} {what}" + (f": {run.reason}" if run.reason else "")


def _troubles(state: State, service: Service, tasks: Sequence[Task], now: float) -> tuple[str, ...]:
    """Why tasks have failed or do not start. Tasks that wait for the same thing share a line."""
    if not tasks:  # a global mode creates tasks only for eligible nodes, so no task has the reason
        has_node = not is_per_node(service.spec.mode) or _has_eligible_node(state, service)
        why = "" if has_node else "waiting for a ready, active node that satisfies the constraints"
        return tuple(filter(None, [service.rollout.waits_for or why]))
    failed = nsmallest(NOTES_MAX, filter(has_failed, tasks), key=age)
    lines = [
        f"task {task.id[:_SHORT_ID]} {services.state_text(task)}: {task.status.err or task.status.message}"
        for task in failed
    ]
    waiting = waits_for(service, state, now=now)
    errors = {
        (task.status.state, services.error_of(state, task, waiting))
        for task in tasks
        if not has_ended(task) and (task.status.err or task.node_id)
    }
    lines += [f"{one.name.lower()}: {error}" for one, error in sorted(errors) if error][:NOTES_MAX]
    if failed and _retries_forever(service, failed[0]):
        lines.append(_RETRIES_FOREVER)
    return tuple(lines)


def _has_eligible_node(state: State, service: Service) -> bool:
    return any(is_open(one) and satisfies_placement(service, one) for one in state.nodes.values())


def _retries_forever(service: Service, task: Task) -> bool:
    """Only plain jobs do: the attempts of migrations and scheduled runs are limited."""
    policy = policy_of(task)
    is_limited = policy.condition is RestartCondition.NONE or policy.max_attempts
    has_timeout = JOB_TIMEOUT.name in service.spec.labels
    return kind_of(service) is Kind.JOB and not is_limited and not has_timeout


KIND: Final = OperationKind(
    status=status,
    reads=(Node, Service, Task, VolumeMove),
    allows_deploy_role=True,
    is_affected=services.affects_service,
)
