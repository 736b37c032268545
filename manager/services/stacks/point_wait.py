"""Which releases wait for a restore point before their first change. ``manager.data.rewinds`` takes it. Pure."""

from typing import Final

from common.model.service import Outcome
from common.model.stack import PendingWrite, Release
from common.services.jobs import Kind, kind_of, last_run
from common.services.revisions import current_revision
from manager.store.state import State
from manager.volumes.migrations import is_migration

WAIT_SECONDS_MAX: Final = 15.0


def points_seconds(state: State, name: str) -> float:
    """How long a stack keeps restore points; 0.0 if it has none."""
    stack = state.stacks.get(name)
    return (stack.protection.points_seconds or 0.0) if stack and stack.protection else 0.0


def awaits_point(state: State, release: Release) -> bool:
    """An automatic rollback does not: the release that it undoes may be failing requests."""
    if not (release.is_applying and points_seconds(state, release.stack)) or release.undoes:
        return False
    if release.point is not None:
        return not release.point.at
    has_effect = release.is_rollback or any(_has_effect(state, write) for write in release.pending)
    return has_effect and not release.members


def _has_effect(state: State, write: PendingWrite) -> bool:
    """An unchanged service is retried if it has failed, and a job runs again."""
    service = state.services.get(write.service_id)
    if service is None or write.is_change or current_revision(service).outcome is Outcome.FAILED:
        return True
    status = service.job_status
    if status is None or kind_of(service) is Kind.SCHEDULED:
        return False
    return kind_of(service) is Kind.JOB or bool(status.undone_by) or not status.completions


def point_warnings(release: Release) -> tuple[str, ...]:
    """Of a release that has gone ahead without its restore point."""
    error = release.point.error if release.point and not release.rewind else ""
    return (
        f"there is no restore point from just before release {release.number}: {error}",
    ) * bool(error)


def has_migrated(state: State, release: Release) -> bool:
    """Whether a migration may have changed the data since the release began. A rollback may have removed it."""
    services = [state.services.get(member.service_id) for member in release.members]
    runs = (last_run(service) for service in services if service and is_migration(service))
    return not all(services) or any(run and run.started_at >= release.created_at for run in runs)
