"""The transitions of a job's runs: which deploy, trigger or instant starts one, and how it ends.

A run is started by the same write that records why, so a change of leader neither repeats nor loses one.
"""

from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Final

from common.errors import ConflictError, InvalidInputError
from common.labels.table import SCHEDULE, SCHEDULE_TIMEZONE
from common.model.service import JobStatus, Outcome, Rollout, Run, RunCause, Service
from common.model.task import Task, TaskState
from common.services.jobs import (
    Kind,
    is_job_mode,
    is_labelled_migration,
    is_suspended,
    kind_of,
    last_run,
    last_success_at,
    pending_run,
    replaces_overlapping,
    schedules_nothing,
    slot_count,
)
from common.services.revisions import current_revision, revision_numbered, revisions_of
from common.services.schedule import next_instant
from common.text.wording import named
from manager.orchestrator.history import REASON_LENGTH_MAX
from manager.orchestrator.slots import age, has_failed, is_running
from manager.orchestrator.spec_changes import does_same_work
from manager.orchestrator.tasks import is_dirty

RUNS_MAX: Final = 10
REPETITIONS_MAX: Final = 3
"""Of a migration whose volumes go back in time during each run: a node could report that forever."""
CLOCK_CORRECTION_SECONDS: Final = 3 * 3600.0
"""If the clock is set back by more, the schedule starts from the new time, as with cron."""
_NO_STATUS: Final = JobStatus()


def created(service: Service, now: float) -> Service:
    """A new service with its first run or its schedule, if it is a job or a migration."""
    if not is_job_mode(service.spec.mode) and not is_labelled_migration(service.spec.labels):
        return service
    service = replace(service, job_status=_NO_STATUS)
    if kind_of(service) is Kind.SCHEDULED:
        return _without_run(_scheduled(service, now))
    return _begun(service, now)


def deployed(before: Service, after: Service, now: float, *, retries: bool = False) -> Service:
    """A job after an update; ``retries`` if the client has sent the same spec again."""
    if after.job_status is None:
        return after
    after = _rescheduled(before, after, now)
    kind = kind_of(after)
    if (
        kind is not Kind.JOB
        and pending_run(after)
        and not _completions(after)
        and _completions(before)
    ):
        after = ended(after, now, None, "scaled to 0 before it completed")
        return _without_run(after) if kind is Kind.SCHEDULED else after
    if kind is Kind.SCHEDULED:
        return _without_run(after)
    return (
        _begun(after, now) if kind is Kind.JOB else _migrated(before, after, now, retries=retries)
    )


def _migrated(before: Service, after: Service, now: float, *, retries: bool) -> Service:
    old = current_revision(before)
    new, was_scheduled = current_revision(after), kind_of(before) is Kind.SCHEDULED
    is_same = old.image.digest == new.image.digest and does_same_work(before.spec, after.spec)
    if old.outcome is Outcome.SUCCEEDED and not was_scheduled:
        is_deploy = retries or new.number != old.number
        is_undone = bool(_status(after).undone_by) and is_deploy and _completions(after) > 0
        is_done = _status(after).completions >= _completions(after) and not is_undone
        is_kept = is_done and (is_same or new.number == old.number)
        return _without_run(after) if is_kept else _begun(after, now)
    if is_same and not was_scheduled and pending_run(after) is not None:
        return _with_last_run(after, revision=new.number)
    is_scaled_up = _completions(after) > _completions(before) == 0
    is_retry = (retries or is_scaled_up) and old.outcome is Outcome.FAILED
    return _begun(after, now) if was_scheduled or is_retry or new.number != old.number else after


def rolled_back(before: Service, after: Service, now: float) -> Service:
    """A job after ``service rollback``. A migration runs only if the revision is known not to have completed."""
    if _was_server(after):
        return replace(after, job_status=None)
    number = current_revision(after).restores
    is_new = current_revision(after).number != current_revision(before).number
    if after.job_status is None or kind_of(after) is not Kind.MIGRATION or not is_new:
        return deployed(before, after, now)
    target = revision_numbered(after, number)
    outcome = Outcome.SUCCEEDED if target is None else target.outcome
    was_tried = any(run.revision == number for run in _status(after).runs)
    if outcome is Outcome.FAILED or (outcome is not Outcome.SUCCEEDED and was_tried):
        return _begun(_rescheduled(before, after, now), now)
    return restored(before, after, now)


def restored(before: Service | None, after: Service, now: float) -> Service:
    """A job that has returned to an earlier spec, without running it."""
    if after.job_status is None or _was_server(after):
        return replace(after, job_status=None)
    after = replace(
        after, job_status=_NO_STATUS if before is None else before.job_status or after.job_status
    )
    after = _rescheduled(before, after, now)
    if kind_of(after) is Kind.SCHEDULED:
        return _without_run(after)
    is_same = (
        before is not None and current_revision(before).number == current_revision(after).number
    )
    if before is not None and is_same and kind_of(after) is Kind.MIGRATION:
        return _with_outcome(after, current_revision(before).outcome)
    after = _without_run(_superseded(after, now, "cancelled by a rollback"))
    return _with_status(after, completions=_completions(after))


def triggered(service: Service, now: float, *, after_run: int | None = None) -> Service:
    """Starts a run at a user's request. If a trigger has started one since ``after_run``, it is a repeated request.

    Raises:
        InvalidInputError: the service is no job, or has no replicas.
        ConflictError: a run has not ended, and is not to be replaced.
    """
    name, status, last = service.spec.name, service.job_status, last_run(service)
    if status is None or status.one_off is not None:
        raise InvalidInputError(
            f"service {name} is not a job", hint="`swarmctl service restart` replaces its tasks"
        )
    if last is not None and last.cause is RunCause.TRIGGER and last.number - 1 == after_run:
        return service
    if not _completions(service):
        raise InvalidInputError(
            f"job {name} has 0 replicas, so a run would start no task",
            hint=f"run `swarmctl service update --replicas 1 {name}`",
        )
    if (run := pending_run(service)) and not replaces_overlapping(service.spec.labels):
        raise ConflictError(f"run {run.number} of job {name} has not ended")
    return _begun(service, now, RunCause.TRIGGER)


def instant_after(service: Service, moment: float) -> float:
    """The next instant of the job's schedule, in swarm time.

    Raises:
        ValueError: the schedule is invalid.
    """
    offset = _status(service).calendar_offset_seconds
    return next_instant(service.spec.labels, moment + offset) - offset


def on_calendar(service: Service, offset: float) -> Service:
    """The job after the calendar has been set. As with cron, a small step neither repeats a run nor skips one."""
    status = service.job_status
    if status is None or not (step := offset - status.calendar_offset_seconds):
        return service
    after = _with_status(service, calendar_offset_seconds=offset)
    if not status.next_run_at:
        return after
    if status.runs and abs(step) <= CLOCK_CORRECTION_SECONDS:
        return _with_status(after, next_run_at=status.next_run_at - step)
    return _with_status(after, next_run_at=instant_after(after, status.scheduled_from))


def fired(service: Service, now: float) -> Service:
    """The job after the instant of its schedule, if that has come. Instants that were missed count as one."""
    status = _status(service)
    if status.next_run_at and status.scheduled_from > now + CLOCK_CORRECTION_SECONDS:
        return _scheduled(_with_status(service, scheduled_from=now), now)
    if not status.next_run_at or now < status.next_run_at:
        return service
    after = _scheduled(service, now)
    if pending_run(service) and not replaces_overlapping(service.spec.labels):
        return _with_status(after, skipped_runs=status.skipped_runs + 1)
    return _begun(after, now, RunCause.SCHEDULE, scheduled_at=status.next_run_at)


def ended(service: Service, now: float, task: Task | None, failure: str = "") -> Service:
    """Records the outcome of the latest run, which ``task`` has decided. It has succeeded without a ``failure``."""
    if not failure and schedules_nothing(service.spec):
        failure = "no task was started: the job has 0 replicas"
    outcome = Outcome.FAILED if failure else Outcome.SUCCEEDED
    failure = failure[:REASON_LENGTH_MAX]
    has_exited = task is not None and task.status.state in (TaskState.COMPLETE, TaskState.FAILED)
    container = task.status.container_status if task is not None and has_exited else None
    after = _with_last_run(
        service,
        outcome=outcome,
        ended_at=now,
        reason=failure,
        task_id=task.id if task is not None else "",
        exit_code=None if container is None else container.exit_code,
    )
    if kind_of(service) is Kind.SCHEDULED:  # its revision was deployed, whatever its runs do
        return after
    after = _with_status(after, completions=0 if failure else _completions(service))
    if not failure and _completions(service):
        after = _with_status(after, undone_by=())
    return _with_outcome(after, outcome, failure)


def repeated(service: Service, now: float, task: Task | None, volumes: Sequence[str]) -> Service:
    """A migration whose run has completed, but may have lost steps with these volumes. Its revision stays pending."""
    *earlier, run = _status(service).runs
    reason = f"{named('volume', volumes)} went back in time while it ran"
    before = earlier[-REPETITIONS_MAX:]
    if (
        sum(one.outcome is Outcome.SUPERSEDED and one.exit_code == 0 for one in before)
        == REPETITIONS_MAX
    ):
        return ended(service, now, task, reason)
    after = _superseded(service, now, reason[:REASON_LENGTH_MAX])
    return _begun(_with_last_run(after, exit_code=0), now, run.cause)


def adopted(service: Service, tasks: Collection[Task], now: float) -> Service:
    """A service that becomes a migration: the tasks of its current revision are its first run."""
    number = max(tasks, key=age).run if tasks else 0
    own = [task for task in tasks if task.run == number and _is_current(task, service)]
    revision = current_revision(service)
    run = Run(
        number=number,
        revision=revision.number,
        started_at=min((task.created_at for task in own), default=now),
        since_version=min((task.spec_version for task in own), default=revision.version),
    )
    status = JobStatus(job_iteration=number, last_execution=run.started_at, runs=(run,))
    after = _with_outcome(replace(service, job_status=status), Outcome.PENDING)
    after = replace(after, rollout=Rollout(started_at=now))
    if not have_all_completed(service, own):
        return after
    last = max(own, key=age, default=None)
    return ended(after, now if last is None else last.status.applied_at, last)


def awaited(service: Service, *, is_awaited: bool) -> Service:
    """Notes whether others wait for the completion of a service with a job mode."""
    return _with_status(service, is_awaited=is_awaited)


def runs_to_completion(service: Service, tasks: Collection[Task]) -> bool:
    """Whether its tasks show that the service is no server: one has completed, or it has only ever failed."""
    if any(task.status.state is TaskState.COMPLETE for task in tasks):
        return True
    has_served = any(one.outcome is Outcome.SUCCEEDED for one in revisions_of(service))
    return not has_served and any(map(has_failed, tasks)) and not any(map(is_running, tasks))


def have_all_completed(service: Service, tasks: Collection[Task]) -> bool:
    """Whether each replica, or each node's task, has exited with code 0 on the current revision."""
    present = [task for task in tasks if _is_current(task, service)]
    complete = (task for task in present if task.status.state is TaskState.COMPLETE)
    done = {task.slot or task.node_id for task in complete}
    if (count := slot_count(service.spec.mode)) is not None:
        return len(done) >= count
    return bool(done) and {task.node_id for task in present} <= done


# ------------------------------------------------------------------------------------------- steps


def _was_server(service: Service) -> bool:
    """Whether a rollback has returned to a time before the service became a migration, when it did not complete."""
    spec, known = service.spec, _status(service).runs
    if is_job_mode(spec.mode) or is_labelled_migration(spec.labels) or not known:
        return False
    own = [run for run in known if run.revision == current_revision(service).restores]
    return not any(run.outcome is Outcome.SUCCEEDED for run in own or known[:1])


def _is_current(task: Task, service: Service) -> bool:
    """Whether the task does the work of the current revision, wherever it ran."""
    placed_anywhere = replace(task.spec, placement=service.spec.task_template.placement)
    return not is_dirty(replace(task, spec=placed_anywhere), service, None)


def _begun(
    service: Service, now: float, cause: RunCause = RunCause.DEPLOY, *, scheduled_at: float = 0.0
) -> Service:
    last = last_run(service)
    run = Run(
        number=0 if last is None else last.number + 1,
        revision=current_revision(service).number,
        cause=cause,
        scheduled_at=scheduled_at,
        started_at=now,
    )
    after = _superseded(service, now, f"replaced by run {run.number}")
    runs = (*_status(after).runs, run)
    after = _with_status(
        after,
        job_iteration=run.number,
        last_execution=now,
        runs=runs[-RUNS_MAX:],
        earlier_success_at=last_success_at(replace(_status(after), runs=runs[:-RUNS_MAX])),
        completions=0,
        skipped_runs=0,
    )
    return after if kind_of(after) is Kind.SCHEDULED else _with_outcome(after, Outcome.PENDING)


def _superseded(service: Service, now: float, reason: str) -> Service:
    if pending_run(service) is None:
        return service
    return _with_last_run(service, outcome=Outcome.SUPERSEDED, ended_at=now, reason=reason)


def _without_run(service: Service) -> Service:
    return _with_outcome(service, Outcome.SUCCEEDED)


def _rescheduled(before: Service | None, after: Service, now: float) -> Service:
    """An update that leaves the schedule as it is keeps its next instant, which may be due just now."""
    labels = after.spec.labels
    if SCHEDULE.name not in labels or is_suspended(labels):
        return _with_status(after, next_run_at=0.0)
    names = (SCHEDULE.name, SCHEDULE_TIMEZONE.name)
    is_same = before and all(before.spec.labels.get(name) == labels.get(name) for name in names)
    return after if is_same and _status(after).next_run_at else _scheduled(after, now)


def _scheduled(service: Service, now: float) -> Service:
    """A manager whose clock is behind must not find an instant again that another one has handled."""
    if is_suspended(service.spec.labels):
        return service
    known = _status(service).scheduled_from
    start = now if known > now + CLOCK_CORRECTION_SECONDS else max(now, known)
    try:
        instant = instant_after(service, start)
    except ValueError as error:
        raise InvalidInputError(str(error)) from None
    return _with_status(service, next_run_at=instant, scheduled_from=start)


def _completions(service: Service) -> int:
    count = slot_count(service.spec.mode)
    return 1 if count is None else count


def _status(service: Service) -> JobStatus:
    return service.job_status or _NO_STATUS


def _with_status(service: Service, **fields: object) -> Service:
    return replace(service, job_status=replace(_status(service), **fields))  # type: ignore[arg-type]


def _with_last_run(service: Service, **fields: object) -> Service:
    *earlier, last = _status(service).runs
    return _with_status(service, runs=(*earlier, replace(last, **fields)))  # type: ignore[arg-type]


def _with_outcome(service: Service, outcome: Outcome, reason: str = "") -> Service:
    """A job has no rollout: its runs give the current revision its outcome."""
    *earlier, current = revisions_of(service)
    reason = (reason or current.reason) if outcome is Outcome.FAILED else ""
    current = replace(current, outcome=outcome, reason=reason)
    return replace(service, revisions=(*earlier, current), update_status=None)
