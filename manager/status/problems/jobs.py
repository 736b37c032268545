"""Problems of a job or a migration: its last run has failed, cannot start, or makes the schedule skip."""

from collections.abc import Iterator
from dataclasses import replace
from functools import partial

from common.model.node import node_name
from common.model.service import JobStatus, Outcome, Run, RunCause, Service
from common.model.task import Task
from common.services.jobs import (
    is_of_run,
    is_per_node,
    is_suspended,
    last_run,
    pending_run,
    schedules_nothing,
)
from common.services.revisions import revisions_of
from common.text.wording import named
from manager.cluster.reasons import swarmctl
from manager.orchestrator.slots import age, has_failed, is_running, is_unschedulable, is_wanted
from manager.status.problems.outages import is_of_settled_outage
from manager.status.problems.problem import ObjectType, Problem, Severity
from manager.store.state import State
from manager.volumes.migrations import is_undone


def failed_run(service: Service, status: JobStatus) -> Run | None:
    """The last finished run if it has failed, unless a rollback has since restored a good revision."""
    judged = (
        run for run in status.runs[::-1] if run.outcome in (Outcome.FAILED, Outcome.SUCCEEDED)
    )
    last = next(judged, None)
    if last is None or last.outcome is not Outcome.FAILED:
        return None
    is_restored = any(one.restores and one.number > last.revision for one in revisions_of(service))
    return None if is_restored else last


def job_problems(service: Service, status: JobStatus, state: State) -> Iterator[Problem]:
    """A failure remains a problem until a run succeeds, or a rollback has restored a good revision."""
    problem = partial(_problem, service)
    if status.one_off is not None:
        return  # its client reports the result
    if schedules_nothing(service.spec):
        if not is_suspended(service.spec.labels):
            reason = "its schedule starts no task: give it a replica, or suspend the schedule"
            yield problem("schedule-empty", "0 replicas", reason, "service update --replicas 1")
        return
    if last := failed_run(service, status):
        failed = problem("run-failed", f"run {last.number} failed", last.reason)
        # The next scheduled run may be a day away, and the user has closed the incident that explains this one.
        is_note = last.cause is RunCause.SCHEDULE and is_of_settled_outage(
            state, service, last.ended_at
        )
        yield replace(failed, is_note=is_note)
    run = pending_run(service)
    if run is None:
        yield from _undone(service, status, state)
        if task := _failed_on_later_node(service, state):
            yield problem("run-failed", f"failed on node {_host(task, state)}", task.status.err)
        return
    if status.skipped_runs:
        skipped = f"scheduled runs skipped while it is still running: {status.skipped_runs}"
        yield problem("runs-skipped", f"run {run.number} is late", skipped)
    before = status.runs[-2] if len(status.runs) > 1 else None
    if before and before.outcome is Outcome.SUPERSEDED and run.cause is RunCause.SCHEDULE:
        reason = "it was still running at the next scheduled time"
        yield problem("run-replaced", f"run {before.number} was replaced", reason)
    tasks = [task for task in state.tasks_of_service(service.id) if is_of_run(task, run)]
    wanted = [task for task in tasks if is_wanted(task)]
    slots = {task.slot or task.node_id for task in wanted}
    failing = (task for task in tasks if has_failed(task) and (task.slot or task.node_id) in slots)
    stuck = () if any(map(is_running, wanted)) else filter(is_unschedulable, wanted)
    if task := max(failing, key=age, default=None) or next(iter(stuck), None):
        yield problem("run-stalled", f"run {run.number} is stalled", task.status.err)


def _undone(service: Service, status: JobStatus, state: State) -> Iterator[Problem]:
    """While a volume has only started empty after a loss, its own problem has the better advice."""
    names = [
        name
        for name in status.undone_by
        if not any(copy.stale and copy.former_users for copy in state.volumes.named(name))
    ]
    if names and is_undone(service):
        reason = (
            f"{named('volume', names)} went back to a time before this migration: run it with "
            f"`swarmctl service trigger {service.spec.name}`, or deploy again"
        )
        found = _problem(service, "migration-undone", "must run again", reason, "service trigger")
        yield replace(found, severity=Severity.CRITICAL)


def _problem(
    service: Service, kind: str, shown: str, reason: str, words: str = "service runs"
) -> Problem:
    return Problem(
        type=ObjectType.SERVICE,
        id=service.id,
        name=service.spec.name,
        kind=kind,
        state=shown,
        severity=Severity.WARNING,
        command=swarmctl(words, service.spec.name),
        reasons=(reason,),
    )


def _failed_on_later_node(service: Service, state: State) -> Task | None:
    """The last task of a node that joined after a global job had succeeded, if it has failed."""
    run = last_run(service)
    if run is None or run.outcome is not Outcome.SUCCEEDED or not is_per_node(service.spec.mode):
        return None
    tasks = sorted(state.tasks_of_service(service.id), key=age)
    last = {task.node_id: task for task in tasks if is_of_run(task, run)}
    return next(filter(has_failed, last.values()), None)


def _host(task: Task, state: State) -> str:
    node = state.nodes.get(task.node_id)
    return task.node_id if node is None else node_name(node)
