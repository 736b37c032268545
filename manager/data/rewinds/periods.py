"""Records which services a stack ran when, so that each restore point has its release. Pure.

Releases do not tell that: other clients change services too, and a failed release leaves a mixture.
"""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from common.model.service import Service
from common.model.stack import StackPeriod
from common.releases.latest import pending_release
from common.services.jobs import last_run, pending_run
from common.services.revisions import (
    awaits_promotion,
    is_under_way,
    revisions_of,
)
from manager.data.rewinds.points import fits, periods_of
from manager.orchestrator.dependencies import waits_for
from manager.services.stacks.history import (
    best_revision,
    has_run_to_end,
    history_of,
    objects_of,
    saved,
    services_of,
)
from manager.services.stacks.point_wait import points_seconds
from manager.store.changes import Create, Delete, Update
from manager.store.decision import Decision, NewId
from manager.store.state import State
from manager.volumes.histories import derived_id
from manager.volumes.migrations import before_first_start, is_migration

PERIODS_MAX: Final = 40
"""Per stack. Those without a restore point are dropped first."""


def open_period(state: State, stack: str) -> StackPeriod | None:
    """The period that has not ended."""
    return next((period for period in periods_of(state, stack) if not period.ended_at), None)


def record(state: State, stack: str, now: float, new_id: NewId, *, is_needed: bool) -> Decision:
    """Ends, begins or drops a period. One begins only at rest, unless it ``is_needed`` for the point of a release."""
    seconds, current = points_seconds(state, stack), open_period(state, stack)
    # A rewind would start the others on data that lacks their migration.
    started = (item for item in services_of(state, stack) if not before_first_start(state, item))
    services = sorted(started if seconds else (), key=lambda item: item.id)
    digest = derived_id(*map(_mark, services))
    if current and current.digest != digest:
        # A new leader may see the change late.
        later = (at for service in services for at in _changed_at(service) if at > current.began_at)
        return Decision(changes=(Update(object=replace(current, ended_at=min([now, *later]))),))
    if current is None and services and (is_needed or _is_at_rest(state, stack)):
        period = StackPeriod(id=new_id(), stack=stack, began_at=now, digest=digest)
        return Decision(changes=(Create(object=_with_services(state, period, services)),))
    return _trim(state, stack, seconds, now)


def _mark(service: Service) -> str:
    run = last_run(service) if is_migration(service) else None
    of_run = run and (run.number, run.outcome.value)
    return f"{service.id} {service.spec_version} {best_revision(service).number} {of_run}"


def _changed_at(service: Service) -> Iterator[float]:
    yield from (revision.created_at for revision in revisions_of(service))
    if service.job_status and is_migration(service):
        yield from (run.started_at for run in service.job_status.runs)


def _is_at_rest(state: State, stack: str) -> bool:
    """An update may wait for days: for its promotion, or for a migration that has failed."""
    release = pending_release(state, stack)
    if release and (release.is_applying or release.locks_stack or not release.is_submitted):
        return False
    return not any(
        (is_migration(service) and pending_run(service))
        or (is_under_way(service) and not (awaits_promotion(service) or waits_for(service, state)))
        for service in services_of(state, stack)
    )


def _with_services(state: State, period: StackPeriod, services: list[Service]) -> StackPeriod:
    members = saved(state, services)
    used = {key for member in members if member.spec for _, key, _ in objects_of(member.spec)}
    numbers = (release.number for release in history_of(state, period.stack) if release.members)
    return replace(
        period,
        release=max(numbers, default=0),
        members=members,
        completed=tuple(member.name for member in members if has_run_to_end(state, member)),
        migrations={
            service.spec.name: service.job_status
            for service in services
            if service.job_status and is_migration(service)
        },
        networks={
            key: state.networks[key].spec.name for key in sorted(used) if key in state.networks
        },
    )


def _trim(state: State, stack: str, seconds: float, now: float) -> Decision:
    release = pending_release(state, stack)
    if release and release.locks_stack:
        return Decision()
    ended = [period for period in periods_of(state, stack) if period.ended_at]
    dropped = [period for period in ended if period.ended_at + seconds <= now]
    if not dropped and len(ended) > PERIODS_MAX:
        dropped = [min(ended, key=lambda period: _worth(state, period))]
    return Decision(
        changes=tuple(Delete(table="stack_period", id=period.id) for period in dropped),
        look_again_at=ended[0].ended_at + seconds if ended else None,
    )


def _worth(state: State, period: StackPeriod) -> tuple[bool, bool]:
    standbys, history = state.standbys_by_stack.of(period.stack), history_of(state, period.stack)
    return (
        any(release.point and release.point.period_id == period.id for release in history),
        any(
            fits(standby, point, period) for standby in standbys for point in standby.target.points
        ),
    )
