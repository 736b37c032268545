"""Renders the runs of jobs and migrations."""

from typing import Any

from common.model.service import JobStatus, Outcome, Run, Service, UpdateState, UpdateStatus
from common.services.jobs import Kind, is_job_mode, kind_of, last_run
from common.services.revisions import current_revision
from manager.cluster.clock.display import shown_date

Json = dict[str, Any]


def render_job(service: Service, status: JobStatus) -> Json:
    """The fields that a job adds to Engine API ``Service``."""
    job: Json = {"Kind": kind_of(service).value}
    optional = {
        "NextRunAt": status.next_run_at and shown_date(status.next_run_at),
        "SkippedRuns": status.skipped_runs,
        "OneOffOf": status.one_off and status.one_off.service_id,
        "LastRun": status.runs and render_run(status.runs[-1]),
    }
    job.update((key, value) for key, value in optional.items() if value)
    if not is_job_mode(service.spec.mode):
        return {"SwarmdJob": job}
    iteration = {"Index": status.job_iteration}
    docker = {"JobIteration": iteration, "LastExecution": shown_date(status.last_execution)}
    return {"JobStatus": docker, "SwarmdJob": job}


def render_run(run: Run) -> Json:
    """One run."""
    result: Json = {
        "Run": run.number,
        "Revision": run.revision,
        "Cause": run.cause.value,
        "StartedAt": shown_date(run.started_at),
        "Outcome": run.outcome.value,
    }
    optional = {
        "ScheduledAt": run.scheduled_at and shown_date(run.scheduled_at),
        "EndedAt": run.ended_at and shown_date(run.ended_at),
        "Reason": run.reason,
        "TaskID": run.task_id,
    }
    result.update((key, value) for key, value in optional.items() if value)
    if run.exit_code is not None:
        result["ExitCode"] = run.exit_code
    return result


def update_status_of_job(service: Service) -> UpdateStatus | None:
    """What ends the wait of the docker CLI: it exits with 1 for ``paused``, and with 0 for ``completed``."""
    kind, revision, run = kind_of(service), current_revision(service), last_run(service)
    started_at = revision.created_at if run is None or kind is Kind.SCHEDULED else run.started_at
    if revision.outcome is Outcome.FAILED:
        message = f"{kind.value} failed: {revision.reason}"
        return UpdateStatus(state=UpdateState.PAUSED, started_at=started_at, message=message)
    if kind is Kind.JOB:
        return None
    if revision.outcome is Outcome.PENDING:
        return UpdateStatus(started_at=started_at, message="migration in progress")
    is_scheduled = kind is Kind.SCHEDULED
    return UpdateStatus(
        state=UpdateState.COMPLETED,
        started_at=started_at,
        completed_at=started_at if run is None or is_scheduled else run.ended_at,
        message="job scheduled" if is_scheduled else "migration completed",
    )
