"""Queries of a service's revisions. Pure.

A manager of release 0.1.0 stores no revisions, and drops them from each service that it writes. They are then derived
from the spec, the previous spec and the update status, until the next transition stores them.
"""

from typing import Final

from common.model.service import Outcome, Revision, Service, ServiceSpec, UpdateState
from common.model.task import Task, with_registry_auth

PAUSED: Final = (UpdateState.PAUSED, UpdateState.ROLLBACK_PAUSED)
UNDER_WAY: Final = (UpdateState.UPDATING, UpdateState.ROLLBACK_STARTED)
_ROLLBACK: Final = (UpdateState.ROLLBACK_STARTED, UpdateState.ROLLBACK_PAUSED)


def revisions_of(service: Service) -> tuple[Revision, ...]:
    """The revisions, oldest first; the last is the current one."""
    return service.revisions or _derived(service)


def current_revision(service: Service) -> Revision:
    """The revision of ``service.spec``."""
    return (service.revisions or _derived(service))[-1]


def spec_of(service: Service, revision: Revision) -> ServiceSpec:
    """The spec of one of the service's revisions."""
    return revision.spec or service.spec


def revision_numbered(service: Service, number: int) -> Revision | None:
    """The revision with that number, if the history still has it."""
    return next((one for one in revisions_of(service) if one.number == number), None)


def revision_of_task(service: Service, task: Task) -> Revision | None:
    """The revision that a task was created from, if the history still has it."""
    for revision in reversed(revisions_of(service)):
        if task.spec_version == revision.version or (
            task.revision == revision.number and task.spec_version < revision.version
        ):
            return revision
    return None


def last_good_revision(service: Service) -> Revision | None:
    """The latest revision before the current one that a rollback may return to.

    A rollback that was superseded counts like its target. Without a good one, it is the latest that has not failed.
    """
    earlier = revisions_of(service)[-2::-1]
    failed = {one.number for one in earlier if one.outcome is Outcome.FAILED}
    good = (
        one
        for one in earlier
        if one.outcome is Outcome.SUCCEEDED
        or (one.restores and not {one.number, one.restores} & failed)
    )
    unknown = (one for one in earlier if one.number not in failed)
    return next(good, None) or next(unknown, None)


def is_under_way(service: Service) -> bool:
    """Whether an update or a rollback is in progress."""
    return service.update_status is not None and service.update_status.state in UNDER_WAY


def is_paused(service: Service) -> bool:
    """Whether an update or a rollback is paused."""
    return service.update_status is not None and service.update_status.state in PAUSED


def is_unfinished(service: Service) -> bool:
    """Whether an update or a rollback is in progress or paused."""
    return is_under_way(service) or is_paused(service)


def has_earlier_tasks(service: Service) -> bool:
    """Whether tasks of earlier revisions may still run, also before an update has begun."""
    return is_unfinished(service) or current_revision(service).outcome is Outcome.PENDING


def is_rollback(service: Service) -> bool:
    """Whether a rollback is in progress or paused."""
    return service.update_status is not None and service.update_status.state in _ROLLBACK


def awaits_promotion(service: Service) -> bool:
    """Whether the current revision is limited to its canaries."""
    rollout = service.rollout
    return bool(rollout.canaries) and not rollout.promoted_at and is_unfinished(service)


def _derived(service: Service) -> tuple[Revision, ...]:
    status, previous = service.update_status, service.previous_spec
    outcome = Outcome.PENDING
    if status is not None and status.state not in UNDER_WAY:
        outcome = Outcome.FAILED if status.state in PAUSED else Outcome.SUCCEEDED
    was_release = previous is not None and _differ(previous, service.spec)
    current = Revision(
        number=2 if was_release else 1,
        version=service.spec_version,
        created_at=status.started_at if status is not None else service.updated_at,
        outcome=outcome,
        reason=status.message if status is not None and outcome is Outcome.FAILED else "",
    )
    if not was_release:
        return (current,)
    before = Revision(
        number=1,
        version=service.previous_spec_version,
        spec=previous,
        created_at=service.created_at,
        outcome=Outcome.SUPERSEDED,
    )
    return before, current


def _differ(one: ServiceSpec, other: ServiceSpec) -> bool:
    """Whether the tasks of two specs differ in more than their credentials."""
    templates = (with_registry_auth(spec.task_template, "") for spec in (one, other))
    return next(templates) != next(templates) or one.endpoint_spec != other.endpoint_spec
