"""Validates what a service spec says about jobs, migrations and schedules."""

from typing import Final

from common.errors import InvalidInputError
from common.labels.table import CANARY, JOB_TIMEOUT, MIGRATION, SCHEDULE
from common.model.service import ServiceSpec
from common.services.jobs import SCHEDULE_OPTIONS, is_job_mode, is_labelled_migration
from common.services.rollout_labels import canary_count
from common.services.schedule import next_instant

_USE_JOB_MODE: Final = "use --mode replicated-job or global-job"


def check_job(spec: ServiceSpec) -> None:
    """Refuses settings that would have no effect, and an invalid schedule.

    Raises:
        InvalidInputError: names the setting and the cause.
    """
    labels, is_job = spec.labels, is_job_mode(spec.mode)
    if is_job and spec.update_config is not None:
        raise InvalidInputError("Jobs may not have an update config")
    if not labels:
        return
    if is_job and canary_count(labels):
        raise InvalidInputError(f"{CANARY.name} does not apply to jobs")
    if JOB_TIMEOUT.name in labels and not is_job and not is_labelled_migration(spec.labels):
        raise InvalidInputError(
            f"{JOB_TIMEOUT.name} applies only to jobs and migrations", hint=_USE_JOB_MODE
        )
    if SCHEDULE.name in labels:
        _check_schedule(spec)
    elif option := next((name for name in SCHEDULE_OPTIONS if name in labels), ""):
        raise InvalidInputError(f"{option} needs {SCHEDULE.name}", hint="set it, or remove both")


def _check_schedule(spec: ServiceSpec) -> None:
    if not is_job_mode(spec.mode):
        raise InvalidInputError(f"{SCHEDULE.name} applies only to jobs", hint=_USE_JOB_MODE)
    if is_labelled_migration(spec.labels):
        raise InvalidInputError(
            f"{SCHEDULE.name} and {MIGRATION.name} are mutually exclusive",
            hint="other services cannot wait for the completion of a scheduled job",
        )
    try:
        next_instant(spec.labels, 0.0)
    except ValueError as error:
        raise InvalidInputError(str(error)) from None
