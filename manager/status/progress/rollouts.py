"""The status of a service after a create, update, scale, rollback, promotion or restart."""

from typing import Final

from common.labels.table import PROMOTE_AFTER
from common.model.node import Node
from common.model.service import Outcome, Service
from common.model.standby import Standby
from common.model.task import Task
from common.model.volume import VolumeMove
from common.operation import OperationState, Row, Status
from common.services.revisions import (
    awaits_promotion,
    current_revision,
    is_paused,
    is_rollback,
    is_under_way,
)
from common.services.scaling import autoscale_of, is_asleep
from manager.orchestrator.convergence import Goal, judge
from manager.orchestrator.error_rate_result import BOUNDED_WAITS, FOR_RESPONSES, FOR_UPGRADE
from manager.services.reachability import judge_reachability, network_warnings
from manager.services.setting_warnings import rollback_warnings
from manager.status.progress import services
from manager.status.progress.kind import Deployed, OperationKind, Query
from manager.status.progress.last_syncs import after_last_syncs_of
from manager.store.state import State

STABLE_SECONDS: Final = 5.0
"""How long a task must have run unless an update has monitored it, as in Docker."""
OVERALL: Final = "overall progress"
_VERIFY: Final = Row("verify", "Waiting to verify that tasks are stable...", parent=OVERALL)


def status(state: State, query: Query, now: float) -> Status:
    """Without the parameter ``revision``, the replicas may run any revision."""
    service = state.find_service(query.id)
    if service.job_status is not None:
        return Status("rollout", service.id, OperationState.SUCCEEDED)  # only its runs have tasks
    goal = Goal(
        since=query.since,
        revision=query.number("revision"),
        stable_seconds=STABLE_SECONDS,
        has_deadline=query.number("deadline") != 0,
    )
    if (goal.revision or 0) > current_revision(service).number:
        return Status("rollout", service.id, OperationState.RUNNING)  # a stale read
    convergence = judge(state, service, goal, now)
    result, reason = services.result_of(state, service, goal, convergence)
    progress = services.replica_progress(state, service, goal, OVERALL, now)
    is_back = goal.revision is not None and is_rollback(service)
    is_replaced = goal.revision not in (None, current_revision(service).number)
    follows_load = autoscale_of(service.spec) or is_asleep(service)
    replicas = None if follows_load else query.number("replicas")
    if replicas not in (None, progress.total) and not is_replaced:
        result = OperationState.SUPERSEDED
        reason = (
            f"another client changed the number of replicas from {replicas} to {progress.total}"
        )
    notes: tuple[str, ...] = ()
    if result is OperationState.RUNNING and services.has_ready_canaries(service, goal, progress):
        result, text = _at_canaries(service, is_goal=bool(query.number("canaries")))
        reason, notes = (text, ()) if result is OperationState.SUCCEEDED else ("", (text,))
    if result is OperationState.SUCCEEDED:
        convergence = judge_reachability(state, service, query.since, now)
        result = services.STATES[convergence.outcome]
        reason = reason if result is OperationState.SUCCEEDED else convergence.reason
    warnings = network_warnings(state, (service,))
    rollout = _unfinished_rollout(service) if goal.revision is None else ""
    if rollout and result is OperationState.SUCCEEDED:
        warnings += (
            f"service {service.spec.name}: {rollout}; replicas may run an earlier revision",
        )
    elif rollout and reason:
        reason += f"; {rollout}"
    if goal.revision is not None:
        warnings += tuple(_about_data(state, service, goal.revision, result))
    if result is OperationState.SUCCEEDED:
        warnings += services.error_rate_warnings(service, query.since)
    text = f"{'rolling back update: ' * is_back}{progress.done} out of {progress.total} tasks"
    logs = services.log_tasks(services.troubled_tasks(state, service, goal))
    overall = Row(OVERALL, text, result, progress.done, progress.total, log_tasks=logs)
    is_verifying = progress.done >= progress.total and not is_under_way(service)
    verify = (_VERIFY,) if result is OperationState.RUNNING and is_verifying else ()
    found = Status(
        "rollout",
        service.id,
        result,
        reason,
        rows=(overall, *progress.details, *verify),
        warnings=warnings,
        notes=notes,
        look_again_at=convergence.look_again_at,
    )
    return after_last_syncs_of(state, found, (service,), query.since, now)


def _about_data(state: State, service: Service, revision: int, result: OperationState) -> list[str]:
    if result is OperationState.SUCCEEDED:
        return services.volume_warnings(state, service)
    is_current = revision == current_revision(service).number
    return [] if is_current else rollback_warnings(state.cluster(), service)


def _at_canaries(service: Service, *, is_goal: bool) -> tuple[OperationState, str]:
    name, delay = service.spec.name, service.spec.labels.get(PROMOTE_AFTER.name)
    ready = f"The canaries of revision {current_revision(service).number} are healthy."
    promote = f"`swarmctl service promote {name}`"
    waits_for = service.rollout.waits_for
    if waits_for in BOUNDED_WAITS or waits_for == FOR_UPGRADE:
        return OperationState.RUNNING, (
            f"{ready} They have not passed the error-rate check: {waits_for}. "
            f"To continue anyway, run {promote}."
        )
    if is_goal and delay is None:
        return OperationState.SUCCEEDED, (
            f"{ready} Run {promote} to update all replicas, "
            f"or `swarmctl service rollback {name}` to remove them."
        )
    if waits_for == FOR_RESPONSES:
        return OperationState.RUNNING, (
            f"{ready} They are not promoted yet: {FOR_RESPONSES}. Send them requests, or run {promote}."
        )
    until = promote if delay is None else f"their promotion after {delay}"
    return OperationState.RUNNING, f"{ready} Waiting for {until}."


def _unfinished_rollout(service: Service) -> str:
    """Describes the service's rollout if it is in progress, paused or has failed; else it is empty."""
    revision = current_revision(service)
    what = "the rollback" if revision.restores else "the update"
    what += f" to revision {revision.number}"
    cause = f" ({revision.reason})" if revision.reason else ""
    if is_paused(service):
        return f"{what} is paused{cause}"
    if is_under_way(service):
        return f"{what} awaits promotion" if awaits_promotion(service) else f"{what} is in progress"
    return f"{what} has failed{cause}" if revision.outcome is Outcome.FAILED else ""


def _deployed(state: State, query: Query, found: Status) -> Deployed | None:
    service = state.find_service(query.id)
    if found.state not in (OperationState.RUNNING, OperationState.SUCCEEDED):
        return None
    is_deploy = query.number("revision") is not None and not current_revision(service).restores
    return Deployed(
        (service.id,), service.version, found.state is OperationState.SUCCEEDED, is_deploy
    )


def _routed(state: State, query: Query) -> tuple[str, ...]:
    """Also without a revision: a new route changes no task."""
    return (state.find_service(query.id).id,)


KIND: Final = OperationKind(
    status=status,
    reads=(Node, Service, Task, VolumeMove, Standby),
    allows_deploy_role=True,
    is_affected=services.affects_service,
    deployed=_deployed,
    routed=_routed,
)
