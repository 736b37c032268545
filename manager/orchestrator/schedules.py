"""Which revision a scheduled job runs: the previous one, until the dependencies of a new one are met."""

from dataclasses import replace

from common.labels.table import SCHEDULE
from common.model.service import Outcome, Revision, Run, RunCause, Service, ServiceSpec
from common.services.depends_on import known_dependencies
from common.services.jobs import is_suspended, pending_run
from common.services.revisions import current_revision, revisions_of


def must_await_dependencies(spec: ServiceSpec) -> bool:
    """Whether a new revision with this spec waits for its dependencies before the schedule runs it."""
    labels = spec.labels
    return SCHEDULE.name in labels and any(one.required for one in known_dependencies(labels))


def serving_revision(service: Service) -> Revision | None:
    """The latest revision of a scheduled job that is not held; None if there is none."""
    released = (one for one in reversed(revisions_of(service)) if not one.awaits_dependencies)
    return next((one for one in released if one.outcome is Outcome.SUCCEEDED), None)


def due_revision(service: Service, run: Run) -> Revision:
    """The revision for a run that has not started. A user who triggers one asks for the current revision."""
    serving = serving_revision(service) if run.cause is RunCause.SCHEDULE else None
    return serving or current_revision(service)


def on_due_revision(service: Service) -> Service:
    """Moves the pending run, which has not started a task, to its due revision."""
    run, status = pending_run(service), service.job_status
    assert run is not None and status is not None  # noqa: S101, PT018 - the callers have a run
    moved = replace(run, revision=due_revision(service, run).number)
    return replace(service, job_status=replace(status, runs=(*status.runs[:-1], moved)))


def suspension_warnings(restored: ServiceSpec) -> list[str]:
    """Tells the user of a rollback that the restored job does not run."""
    if not is_suspended(restored.labels):
        return []
    resume = f"swarmctl service update --schedule-suspend=false {restored.name}"
    return [f"the schedule of service {restored.name} is suspended; `{resume}` resumes it"]
