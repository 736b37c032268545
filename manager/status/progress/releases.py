"""The status of a stack's deploy or rollback, with a row for each service that it has written.

The leader stores a failure as soon as one service fails. The status keeps running until the other services have ended,
so that a client can report all of them.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from common.errors import NotFoundError
from common.model.node import Node, is_down
from common.model.service import Outcome, Service
from common.model.stack import STACK_LABEL, Member, Release
from common.model.standby import Standby
from common.model.task import Task, TaskState
from common.model.volume import VolumeMove
from common.operation import OperationState, Row, Status
from common.services.depends_on import known_dependencies
from common.services.jobs import Kind, is_per_node, kind_of, last_run
from common.services.revisions import current_revision, is_rollback
from manager.cluster.clock.display import shown_date_seconds
from manager.data.rewinds.progress import awaited_step, delays
from manager.orchestrator.convergence import Goal, moved_at, tasks_of_last_run
from manager.orchestrator.dependencies import waits_for
from manager.orchestrator.error_rate_result import WAITS
from manager.orchestrator.slots import has_ended, is_running, is_unschedulable, is_wanted
from manager.orchestrator.tasks import is_dirty
from manager.services.reachability import network_warnings
from manager.services.stacks.outcome import goal_of, judge_member
from manager.services.stacks.pending import next_step
from manager.services.stacks.point_wait import point_warnings
from manager.status.progress import runs, services
from manager.status.progress.kind import Deployed, OperationKind, Query
from manager.status.progress.last_syncs import after_last_syncs_of
from manager.store.decision import soonest
from manager.store.state import State
from manager.store.watch import Changed

UNPLACED_SECONDS: Final = 60.0
"""How long a service may be without a usable node, unless the client has its own timeout."""
DETAILS_MAX: Final = 3
"""Rows of slots for each service."""
AWAITED_MAX: Final = 10
_FAILURES: Final = (OperationState.FAILED, OperationState.SUPERSEDED)


class _Part(NamedTuple):
    """One service."""

    row: Row
    details: tuple[Row, ...] = ()
    look_again_at: float | None = None


def status(state: State, query: Query, now: float) -> Status:
    """A row that is paused without an error has canaries that await promotion."""
    release = state.releases.get(query.id)
    if release is None:
        raise NotFoundError(f"release {query.id[:100]} not found")
    if release.rewind and release.locks_stack:
        awaited = awaited_step(state, release, release.rewind)
        warnings = tuple(delays(state, release.stack))
        return Status(
            "release", release.id, OperationState.RUNNING, waits_for=(awaited,), warnings=warnings
        )
    is_closed = _is_closed(state, release)
    parts = [
        _Service(state, release, member, now).part(query, is_closed=is_closed)
        for member in sorted(release.members, key=lambda one: one.name)
    ]
    rows = {part.row.name: part.row for part in parts}
    result, reason = services.STATES[release.outcome], release.reason
    pending, has_writes = _pending(state, release, now)
    if not is_closed:
        result = OperationState.RUNNING if has_writes else _open_state(state, release, rows)
        failures = (f"service {row.name}: {row.error}" for row in rows.values() if row.error)
        reason = "" if result is OperationState.RUNNING else reason or next(failures, "")
    members = [*filter(None, (state.services.get(one.service_id) for one in release.members))]
    warnings = release.warnings + point_warnings(release) + network_warnings(state, members)
    if result is not OperationState.RUNNING:  # only now are the images known
        for service in members:
            warnings += tuple(services.volume_warnings(state, service))
            warnings += services.error_rate_warnings(service, release.created_at)
    found = Status(
        "release",
        release.id,
        result,
        reason,
        rows=tuple(row for part in parts for row in (part.row, *part.details)),
        warnings=warnings,
        look_again_at=soonest(*(part.look_again_at for part in parts)),
        pending=pending,
    )
    if state.stacks[release.stack].release_ids[-1] != release.id:
        return found
    return after_last_syncs_of(state, found, members, query.since, now, stack=release.stack)


def _pending(state: State, release: Release, now: float) -> tuple[dict[str, Sequence[str]], bool]:
    """``Status.pending``, and whether the leader is about to write."""
    if not release.is_applying:
        return {write.name: [] for write in release.pending}, False
    step = next_step(state, release, now)
    waiting = step.writes.waiting
    return {name: waiting.get(name, [])[:AWAITED_MAX] for name in step.pending}, bool(
        step.writes.stages
    )


def _is_closed(state: State, release: Release) -> bool:
    """Whether the release has an outcome that the progress of its services no longer adds to."""
    if release.outcome is Outcome.PENDING:
        return False
    is_latest = state.stacks[release.stack].release_ids[-1] == release.id
    is_failed = services.STATES[release.outcome] in _FAILURES
    is_complete = release.is_submitted or bool(release.pending and release.failed_service)
    return not (is_failed and is_latest and is_complete and not release.is_rollback)


def _open_state(state: State, release: Release, rows: Mapping[str, Row]) -> OperationState:
    is_failed = any(row.state in _FAILURES for row in rows.values())
    is_interrupted = is_failed or any(row.error for row in rows.values())
    running = {name for name, row in rows.items() if row.state is OperationState.RUNNING}
    is_all_or_nothing = release.is_atomic or release.is_rollback
    if running - _blocked(state, rows) and not (is_interrupted and is_all_or_nothing):
        return OperationState.RUNNING
    if release.outcome is not Outcome.PENDING:
        return services.STATES[release.outcome]
    if is_failed:
        return OperationState.FAILED
    is_paused = any(row.state is OperationState.PAUSED for row in rows.values())
    return OperationState.PAUSED if is_paused else OperationState.RUNNING


def _blocked(state: State, rows: Mapping[str, Row]) -> set[str]:
    """The services that wait for one that has failed, or for a promotion before they restart."""
    dependents: dict[str, list[str]] = {}
    found: list[str] = []
    for name in rows:
        service = state.service_named(name)
        for one in known_dependencies(service.spec.labels) if service else ():
            if one.required and one.service in rows:
                dependents.setdefault(one.service, []).append(name)
                other = rows[one.service]
                if other.error or (one.restart and other.state is OperationState.PAUSED):
                    found.append(name)
    blocked: set[str] = set()
    while found:
        if (name := found.pop()) not in blocked:
            blocked.add(name)
            found += dependents.get(name, ())
    return blocked


class _Service:
    """Describes one member of a release."""

    def __init__(self, state: State, release: Release, member: Member, now: float) -> None:
        self._state, self._release, self._member, self._now = state, release, member, now

    def part(self, query: Query, *, is_closed: bool) -> _Part:
        state, release, member = self._state, self._release, self._member
        service = state.services.get(member.service_id)
        result, reason, look_again_at = self._result(service, is_closed=is_closed)
        if service is None:
            return _Part(Row(member.name, "removed", result, error=reason))
        goal = goal_of(state, release, member, service)
        text, progress, logs = self._progress(service, goal, result)
        if result is OperationState.RUNNING and not (reason or release.is_rollback):
            is_manual = service.rollout.promote_after_seconds is None
            if is_manual and services.has_ready_canaries(service, goal, progress):
                result, text = OperationState.PAUSED, f"{text}, canaries ready"
            elif query.number("deadline") != 0 and (unplaced := self._unplaced(service)):
                since = max(unplaced[0], member.submitted_at, moved_at(state, service, self._now))
                if self._now < since + UNPLACED_SECONDS:
                    look_again_at = soonest(look_again_at, since + UNPLACED_SECONDS)
                else:
                    result = OperationState.FAILED
                    reason = f"{unplaced[1]}, for {UNPLACED_SECONDS:g} seconds"
        if result is OperationState.SUCCEEDED:
            text, logs = text + ", converged" * (service.job_status is None), ()
        elif reason and result is not OperationState.RUNNING:
            text += ", failed"
        row = Row(member.name, text, result, *progress[:2], error=reason, log_tasks=logs)
        unfilled = (one for one in progress.details if one.state is OperationState.RUNNING)
        details = sorted(unfilled, key=lambda one: not one.error)[:DETAILS_MAX]
        return _Part(row, tuple(details), look_again_at)

    def _result(
        self, service: Service | None, *, is_closed: bool
    ) -> tuple[OperationState, str, float | None]:
        release, member = self._release, self._member
        is_cause = member.name == release.failed_service
        stored = release.reason.removeprefix(f"service {member.name}: ")
        if is_closed:
            if is_cause:
                return OperationState.FAILED, stored, None
            is_good = services.STATES[release.outcome] is OperationState.SUCCEEDED
            return OperationState.SUCCEEDED if is_good else OperationState.SUPERSEDED, "", None
        convergence = judge_member(self._state, release, member, self._now)
        if is_cause and convergence.outcome is not Outcome.FAILED:  # it is being restarted
            return OperationState.FAILED, stored, None
        if service is None or (release.is_atomic and convergence.outcome is Outcome.FAILED):
            return services.STATES[convergence.outcome], convergence.reason, None
        goal = goal_of(self._state, release, member, service)
        result = services.result_of(self._state, service, goal, convergence)
        return *result, convergence.look_again_at

    def _progress(
        self, service: Service, goal: Goal, result: OperationState
    ) -> tuple[str, services.Progress, tuple[str, ...]]:
        """The text, the counts, and the tasks with relevant logs."""
        state, name, run = self._state, self._member.name, last_run(service)
        if service.job_status is None:
            progress = services.replica_progress(state, service, goal, name, self._now)
            doing = "rolling back, " * is_rollback(service)
            logs = services.log_tasks(services.troubled_tasks(state, service, goal))
            return f"{doing}{progress.done} of {progress.total} tasks", progress, logs
        if kind_of(service) is Kind.SCHEDULED:
            at = service.job_status.next_run_at
            text = (
                f"scheduled, next run at {shown_date_seconds(at)}" if at else "scheduled, suspended"
            )
            return text, services.Progress(0, 0, ()), ()
        tasks, has_succeeded = (
            tasks_of_last_run(state, service),
            result is OperationState.SUCCEEDED,
        )
        progress = services.run_progress(service, tasks, has_succeeded=has_succeeded)
        waiting = waits_for(service, state)
        lines = {
            (services.state_text(task), services.error_of(state, task, waiting))
            for task in tasks
            if task.status.state is not TaskState.COMPLETE and not has_succeeded
        }
        details = tuple(
            Row("task", text, error=error, parent=name) for text, error in sorted(lines)
        )
        if run is not None and run.revision == goal.revision:
            logs = runs.log_tasks(run, tasks)
        else:
            logs = services.log_tasks(services.troubled_tasks(state, service, goal))
        text = f"{progress.done} of {progress.total} tasks completed"
        return text, progress._replace(details=details), logs

    def _unplaced(self, service: Service) -> tuple[float, str] | None:
        """Since when and why no node can run a task of the service."""
        state, is_job = self._state, service.job_status is not None
        tasks: Iterable[Task] = state.tasks_of_service(service.id)
        if is_job and kind_of(service) is Kind.SCHEDULED:
            return None
        if not tasks and is_per_node(service.spec.mode):
            return 0.0, "no suitable node: none satisfies its constraints"
        found, has_image = [], not current_revision(service).image.missing
        for task in tasks:
            if task.status.needs_predecessor_stopped and has_image:
                continue  # it gets the node of its predecessor, which may be pulling the image
            node = state.nodes.get(task.node_id)
            is_lost = is_running(task) and is_down(node)
            if not (is_lost or is_unschedulable(task)) or has_ended(task) or not is_wanted(task):
                continue
            if not is_dirty(task, service, node):
                since = node.updated_at if node and is_lost else task.created_at
                found.append((since, services.error_of(state, task, "")))
        if service.rollout.waits_for not in ("", *WAITS):
            found.append((service.rollout.started_at, service.rollout.waits_for))
        return min(found, default=None)


def _is_affected(state: State, query: Query, changed: Changed) -> bool:
    release = state.releases.get(query.id)
    match changed.new or changed.old:
        case _ if release is None:
            return True
        case Release(stack=stack):
            return stack == release.stack
        case Task(service_labels=labels):
            return labels.get(STACK_LABEL) == release.stack
        case Service(spec=spec):
            return spec.labels.get(STACK_LABEL) == release.stack
        case _:
            return True


def _deployed(state: State, query: Query, found: Status) -> Deployed | None:
    """A stored success is confirmed already; canaries leave the release pending."""
    release = state.releases[query.id]
    if found.has_ended or found.reason:
        return None
    ids = tuple(one.service_id for one in release.members)
    return Deployed(
        ids, release.version, found.state is OperationState.PAUSED, not release.is_rollback
    )


KIND: Final = OperationKind(
    status=status,
    reads=(Node, Release, Service, Task, VolumeMove, Standby),
    allows_deploy_role=True,
    is_affected=_is_affected,
    deployed=_deployed,
    routed=lambda state, query: [one.service_id for one in state.releases[query.id].members],
)
