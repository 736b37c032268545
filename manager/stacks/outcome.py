"""Judges a pending release by the revisions and tasks of its services. Pure."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from common.model.node import Node, NodeState
from common.model.policies import RestartCondition
from common.model.service import Outcome, Replicated, Service
from common.model.stack import Member, Release
from common.model.task import Task, TaskState, was_refused
from common.services.jobs import Kind, is_of_run, kind_of, last_run
from common.services.revisions import current_revision, is_paused, is_under_way, revision_numbered
from common.services.rollout_labels import update_deadline_seconds
from manager.orchestrator.dependencies import waits_for, waits_for_update
from manager.orchestrator.restart import is_passed_on, last_refusals, policy_of
from manager.orchestrator.slots import age, has_ended, has_failed, is_running, is_wanted
from manager.orchestrator.tasks import is_dirty, monitor_seconds, update_config
from manager.store.indexes import dependencies_of
from manager.store.state import State
from manager.store.verdict import soonest

FAILURES_MAX: Final = 3
"""Failed tasks in one slot after which a service without a rollout counts as failed."""
REPLACEMENT_SECONDS: Final = 2.0
"""How long a failed task may be without a successor before its restart policy counts as exhausted."""
_RANKS: Final = (Outcome.FAILED, Outcome.SUPERSEDED, Outcome.PENDING, Outcome.SUCCEEDED)


@dataclass(frozen=True, slots=True)
class Finding:
    """The outcome of a release, a service or a slot so far."""

    outcome: Outcome
    reason: str = ""
    service: str = ""
    look_again_at: float | None = None


_PENDING: Final = Finding(Outcome.PENDING)
_SUCCEEDED: Final = Finding(Outcome.SUCCEEDED)


def judge(state: State, release: Release, now: float) -> Finding:
    """The outcome of the services that a release has written so far."""
    found = [(one.name, judge_member(state, release, one, now)) for one in release.members]
    worst = _worst([replace(finding, service=name) for name, finding in found])
    if worst.reason:
        return replace(worst, reason=f"service {worst.service}: {worst.reason}")
    return worst


def _worst(findings: Sequence[Finding]) -> Finding:
    worst = min(findings, key=lambda one: _RANKS.index(one.outcome), default=_SUCCEEDED)
    return replace(worst, look_again_at=soonest(*(one.look_again_at for one in findings)))


def judge_member(state: State, release: Release, member: Member, now: float) -> Finding:
    """The outcome of one service of a release."""
    service = state.services.get(member.service_id)
    if service is None:
        return Finding(Outcome.SUPERSEDED, "removed by another client")
    own, current = revision_numbered(service, member.revision), current_revision(service)
    if own is not None and own.outcome is Outcome.FAILED:
        return Finding(Outcome.FAILED, own.reason or f"revision {own.number} failed")
    if current.number != member.revision:
        if current.restores:
            return Finding(Outcome.FAILED, "rolled back by another client")
        return Finding(
            Outcome.SUPERSEDED, f"updated to revision {current.number} by another client"
        )
    if service.job_status is not None:
        return _judge_job(state, member, service, now)
    is_rolling = is_under_way(service) or is_paused(
        service
    )  # the orchestrator applies the deadline
    return _PENDING if is_rolling else _judge_tasks(state, release, member, service, now)


def _judge_job(state: State, member: Member, service: Service, now: float) -> Finding:
    """A run has its own limits, but a plain job may be retried or wait for a node forever."""
    if current_revision(service).outcome is Outcome.SUCCEEDED:
        return _SUCCEEDED
    if kind_of(service) is not Kind.JOB:
        return _PENDING
    run = last_run(service)
    tasks = [task for task in state.tasks_of_service(service.id) if is_of_run(task, run)]
    waiting = sorted((task for task in tasks if is_wanted(task) and not has_ended(task)), key=age)
    open_slots = {task.slot or task.node_id for task in waiting if not policy_of(task).max_attempts}
    failures = sorted(filter(has_failed, tasks), key=age)
    counts = Counter(task.slot or task.node_id for task in failures if not was_refused(task))
    for task in reversed(failures):
        key = task.slot or task.node_id
        if key in open_slots and counts[key] >= FAILURES_MAX:
            return Finding(Outcome.FAILED, f"{task.status.err} ({counts[key]} attempts)")
    if any(task.status.state >= TaskState.STARTING for task in waiting):
        return _PENDING
    seconds = update_deadline_seconds(service.spec.labels)
    moments = (task.progress_at for task in tasks if task.status.state is TaskState.COMPLETE)
    deadline = max(member.submitted_at, *moments, 0.0) + seconds
    if now < deadline or waits_for_update(service, state.service_named):
        return replace(_PENDING, look_again_at=deadline if now < deadline else None)
    why = waits_for(service, state) or _why_waiting([[task] for task in (*failures[-1:], *waiting)])
    return Finding(Outcome.FAILED, f"no progress for {seconds:g} seconds: {why}")


def _judge_tasks(
    state: State, release: Release, member: Member, service: Service, now: float
) -> Finding:
    """Judges a service that has no rollout: it is new, scaled or unchanged, or its update has completed."""
    slots = _slots(state, service)
    mode, revision = service.spec.mode, current_revision(service)
    wanted = mode.replicas if isinstance(mode, Replicated) else max(len(slots), 1)
    found = [_judge_slot(tasks, service, member, state.nodes, now) for tasks in slots]
    if sum(one.outcome is Outcome.SUCCEEDED for one in found) >= wanted:
        has_run_once = all(_has_completed(tasks[-1], service) for tasks in slots)
        if revision.outcome is Outcome.SUCCEEDED or has_run_once or not wanted:
            return _SUCCEEDED
    worst = _worst([*found, _PENDING])
    if worst.outcome is Outcome.FAILED or _waits_for_member(state, release, service):
        return worst
    seconds = update_deadline_seconds(service.spec.labels)
    progress = max((_progress_at(tasks, member) for tasks in slots), default=0.0)
    deadline = max(member.submitted_at, progress) + seconds + _monitor(service)
    if now < deadline:
        return replace(worst, look_again_at=soonest(worst.look_again_at, deadline))
    why = waits_for(service, state) or _why_waiting(slots)
    return Finding(Outcome.FAILED, f"no progress for {seconds:g} seconds: {why}")


def _slots(state: State, service: Service) -> list[list[Task]]:
    """The tasks of each slot, oldest first. A global service also has old tasks on nodes that it has left."""
    slots: dict[int | str, list[Task]] = {}
    for task in sorted(state.tasks_of_service(service.id), key=age):
        if task.desired_state < TaskState.REMOVE:
            slots.setdefault(task.slot or task.node_id, []).append(task)
    version = current_revision(service).version

    def counts(tasks: list[Task]) -> bool:
        last = tasks[-1]
        has_ended_itself = has_failed(last) or last.status.state is TaskState.COMPLETE
        is_covered = any(map(is_wanted, tasks)) or (
            has_ended_itself and last.spec_version == version
        )
        return bool(last.slot) or (is_covered and _is_up(last, state.nodes))

    return list(filter(counts, slots.values()))


def _judge_slot(
    tasks: Sequence[Task], service: Service, member: Member, nodes: Mapping[str, Node], now: float
) -> Finding:
    if _has_completed(tasks[-1], service):
        return _SUCCEEDED
    wanted = [task for task in tasks if is_wanted(task)]
    for task in wanted:
        is_serving = is_running(task) and not task.status.err and _is_up(task, nodes)
        if is_serving and not is_dirty(task, service, nodes.get(task.node_id)):
            is_new = task.running_at >= member.submitted_at or any(map(has_failed, tasks[-2:]))
            stable_at = task.running_at + _monitor(service) * is_new
            return _SUCCEEDED if now >= stable_at else replace(_PENDING, look_again_at=stable_at)
    version = current_revision(service).version
    failures = [task for task in tasks if has_failed(task) and task.spec_version == version]
    if not failures or any(task.status.state is TaskState.STARTING for task in wanted):
        return _PENDING
    last = failures[-1]
    failed = Finding(Outcome.FAILED, last.status.err or last.status.message or "its task failed")
    if not wanted:
        given_up_at = max(last.status.applied_at, member.submitted_at) + REPLACEMENT_SECONDS
        return failed if now >= given_up_at else replace(_PENDING, look_again_at=given_up_at)
    attempts = sum(task.status.applied_at >= member.submitted_at for task in failures)
    if attempts >= FAILURES_MAX and not is_passed_on(last_refusals(failures), nodes):
        return replace(failed, reason=f"{failed.reason} ({attempts} attempts)")
    return _PENDING


def _has_completed(task: Task, service: Service) -> bool:
    """Whether the task has run the current revision to its end, and is not replaced."""
    policy = service.spec.task_template.restart_policy
    return (
        task.status.state is TaskState.COMPLETE
        and policy is not None
        and policy.condition in (RestartCondition.NONE, RestartCondition.ON_FAILURE)
        and (
            task.spec_version == current_revision(service).version
            or current_revision(service).outcome is Outcome.SUCCEEDED
        )
    )


def _is_up(task: Task, nodes: Mapping[str, Node]) -> bool:
    node = nodes.get(task.node_id)
    return node is not None and node.status.state is not NodeState.DOWN


def _monitor(service: Service) -> float:
    return monitor_seconds(update_config(service))


def _progress_at(tasks: Sequence[Task], member: Member) -> float:
    """When the slot's first task since the submission last advanced. Restarts are no progress."""
    first = next((task for task in tasks if task.created_at >= member.submitted_at), tasks[-1])
    return first.progress_at + first.status.start_period_seconds


def _waits_for_member(state: State, release: Release, service: Service) -> bool:
    """Whether the service waits for another one of the release, which is judged by itself."""
    names = {one.name for one in release.members}
    found = (state.service_named(name) for name in dependencies_of(service) if name in names)
    return any(found) and bool(waits_for(service, state))


def _why_waiting(slots: Sequence[Sequence[Task]]) -> str:
    waiting = [tasks[-1] for tasks in slots if not is_running(tasks[-1]) or tasks[-1].status.err]
    if not waiting:
        return "a task is on a node that is down or paused" if slots else "it has no task"
    status = waiting[0].status
    return status.err or f"a task is still {status.state.name.lower()}"
