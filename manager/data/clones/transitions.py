"""The leader's decisions about a clone: from its copy to its release, a rehearsal's outcome, and the removal. Pure."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from common.errors import SwarmdError
from common.labels.table import REHEARSE_CHECK
from common.model.clone import Capture, Clone, ClonePhase, Migration, Rehearsal
from common.model.service import Outcome, Service
from common.model.stack import Release
from common.model.task import TaskState
from common.releases.latest import pending_release
from common.services.jobs import Kind, kind_of, last_run, stack_of
from common.services.revisions import current_revision
from manager.data.clones import objects, volumes
from manager.orchestrator.convergence import tasks_of_last_run
from manager.orchestrator.history import digest_of
from manager.services.stacks import releases
from manager.services.stacks.history import RELEASES_MAX, services_of
from manager.services.stacks.loop import EMPTY_STACK_SECONDS
from manager.store.changes import Change, Delete, Update
from manager.store.decision import Decision, NewId, soonest
from manager.store.state import State

DEADLINE_SECONDS: Final = 12 * 3600.0
"""For a copy, and for a whole rehearsal, however often its client renews it."""
KEPT_SECONDS: Final = 24 * 3600.0
STOP_SECONDS: Final = 60.0
"""How long a removal waits for tasks to stop before it deletes their networks."""
RECHECK_SECONDS: Final = 5.0
"""How often a removal looks at objects that others still use."""
STACK_REMOVED: Final = "its stack was removed"


def advance(
    state: State, clone: Clone, lease_ends_at: float, now: float, new_id: NewId
) -> Decision:
    """The next step of a clone."""
    if clone.phase is ClonePhase.REMOVED:
        return _forget(state, clone, now)
    if is_being_removed(clone):
        return _remove(state, clone, now)
    is_copying, deadline = clone.phase is ClonePhase.COPYING, clone.created_at + DEADLINE_SECONDS
    if is_leased(clone) and now >= min(lease_ends_at, deadline):
        reason = "its client stopped responding" if now < deadline else _overdue("the rehearsal")
        return _written(released(state, clone, reason, now))
    if is_copying and now >= deadline:
        return _fail_copy(state, clone, _overdue("the copy"), now)
    if is_copying:
        decision = _copy(state, clone, now, new_id)
    elif clone.rehearsal is not None:
        decision = _rehearse(state, clone, clone.rehearsal, now)
    else:
        return _end_if_empty(state, clone, now)
    limits = (lease_ends_at, deadline) if is_leased(clone) else (deadline,) * is_copying
    return replace(decision, look_again_at=soonest(decision.look_again_at, *limits))


def is_being_removed(clone: Clone) -> bool:
    """That includes one whose copy has failed, unless it has something of an earlier clone that is worth keeping."""
    is_discarded = clone.phase is ClonePhase.FAILED and not clone.replaced_ids
    return is_discarded or clone.phase is ClonePhase.REMOVING


def successor(state: State, clone: Clone) -> Clone | None:
    """The clone that is being copied to replace it."""
    others = state.clones_by_source.of(clone.source)
    return next(
        (c for c in others if c.replaces_id == clone.id and c.phase is ClonePhase.COPYING), None
    )


def expires_at(clone: Clone) -> float:
    """When a failed rehearsal that is kept is removed; 0.0 for any other clone."""
    rehearsal = clone.rehearsal
    if rehearsal is None or clone.phase is not ClonePhase.READY:
        return 0.0
    is_kept = rehearsal.keeps_failed and rehearsal.outcome is Outcome.FAILED
    return rehearsal.ended_at + KEPT_SECONDS if is_kept else 0.0


def is_leased(clone: Clone) -> bool:
    """Whether it is a rehearsal that lasts only as long as its client."""
    is_active = clone.phase in (ClonePhase.COPYING, ClonePhase.READY)
    return clone.rehearsal is not None and is_active and not expires_at(clone)


def image_of_service(service: Service) -> str:
    """The digest of its current revision; "" if it is unknown."""
    return digest_of(service.spec, current_revision(service).image)


def _overdue(what: str) -> str:
    return f"{what} has not ended after {DEADLINE_SECONDS / 3600:g} hours"


def _written(clone: Clone, *others: Change) -> Decision:
    return Decision(changes=(Update(object=clone), *others))


# ---------------------------------------------------------------------------------------- the copy


def _copy(state: State, clone: Clone, now: float, new_id: NewId) -> Decision:
    """The data first, so that a failure leaves a replaced clone whole; then the objects, then the services."""
    capture = clone.capture
    if capture is None:
        # A deploy that came earlier would supersede the release, and run the completed migrations again.
        release = state.releases.get(clone.release_id)
        is_writing = release and release.outcome is Outcome.PENDING and not release.is_submitted
        return Decision() if is_writing else _written(replace(clone, phase=ClonePhase.READY))
    progress = volumes.progress(state, clone)
    error = progress.error
    follows_source = not (capture.has_data or capture.is_earlier)
    if follows_source and objects.source_digest(state, clone.source) != clone.source_digest:
        error = f"stack {clone.source} was deployed or changed during the copy: try again"
    if error:
        return _fail_copy(state, clone, error, now)
    if not capture.has_data:
        is_read = progress.is_done or (bool(clone.replaces_id) and _is_installing(state, clone))
        return _take_over(state, clone, capture) if is_read else Decision()
    if changes := _of_predecessor(state, clone, capture):
        return Decision(changes=changes)
    clone = replace(clone, data_at=progress.data_at)
    return _write_stack(state, clone, capture, now, new_id) if progress.is_done else Decision()


def _write_stack(
    state: State, clone: Clone, capture: Capture, now: float, new_id: NewId
) -> Decision:
    try:
        changes = objects.creations(state, clone, capture.object_ids)
    except SwarmdError as refusal:
        return _fail_copy(state, clone, refusal.message, now)
    return _written(clone, *changes) if changes else _start_release(state, clone, capture, new_id)


def _is_installing(state: State, clone: Clone) -> bool:
    return any(one.may_be_installed for one in state.restore.volumes_of(clone.restore_id))


def _take_over(state: State, clone: Clone, capture: Capture) -> Decision:
    """The data and the release belong together. From here on there is no return to a replaced clone."""
    lacking = () if capture.is_earlier else objects.lacking_migrations(state, clone)
    completed = tuple(name for name in capture.completed if name not in lacking)
    capture = replace(capture, completed=completed, has_data=True)
    clone, old = replace(clone, capture=capture, replaces_id=""), clone.replaces_id
    return _written(clone, *_without_predecessor(state, clone.name, old))


def _without_predecessor(state: State, name: str, key: str) -> list[Change]:
    """Its releases need objects that go with it."""
    return [Delete(table="clone", id=key), *releases.removed(state, name)] if key else []


def _of_predecessor(state: State, clone: Clone, capture: Capture) -> tuple[Change, ...]:
    """Its services go while the restore holds their tasks, so that they do not start on the new data."""
    if not clone.replaced_ids:
        return ()
    new = set(capture.object_ids.values())
    old = (one for one in objects.objects_of_stack(state, clone.name) if one.id not in new)
    unused = [one for one in old if not objects.is_in_use(state, one)]
    return objects.deletions(_services(state, clone) or unused)


def _services(state: State, clone: Clone) -> list[Service]:
    """With one-off commands, which have no label."""
    return [one for one in state.services.values() if stack_of(one) == clone.name]


def _start_release(state: State, clone: Clone, capture: Capture, new_id: NewId) -> Decision:
    origin = f"release {clone.source_release} of " if clone.source_release else ""
    baseline = Release(
        id=new_id(),
        stack=clone.name,
        number=1,
        message=f"copy of {origin}stack {clone.source}",
        outcome=Outcome.UNTESTED,
        members=capture.members,
        is_submitted=True,
        author=clone.author,
        commit=clone.commit,
    )
    release_id = new_id()
    clone = replace(clone, capture=None, completed=capture.completed, release_id=release_id)
    return _written(clone, *releases.seeded(state, baseline, release_id))


def _fail_copy(state: State, clone: Clone, error: str, now: float) -> Decision:
    after = replace(failed(state, clone, error, now), phase=ClonePhase.FAILED, capture=None)
    after = replace(after, error=error[: releases.TEXT_LENGTH_MAX])
    if clone.replaces_id and not _is_installing(state, clone):
        # The same entry ends the restore: it must not begin to install over the old clone's volumes.
        after = replace(after, replaced_ids=())
        return _written(after, *volumes.removal(state, after, now).changes)
    others = _without_predecessor(state, clone.name, clone.replaces_id)
    return _written(replace(after, replaces_id=""), *others)


# ----------------------------------------------------------------------------------- the rehearsal


def _rehearse(state: State, clone: Clone, rehearsal: Rehearsal, now: float) -> Decision:
    expiry = expires_at(clone)
    is_empty = not services_of(state, clone.name) and not pending_release(state, clone.name)
    if is_empty or 0 < expiry <= now:
        return _written(
            replace(failed(state, clone, STACK_REMOVED, now), phase=ClonePhase.REMOVING)
        )
    after = _judged(state, clone, now)
    if after is clone and rehearsal.outcome is Outcome.PENDING:
        if rehearsal.deploys and objects.source_digest(state, clone.source) != clone.source_digest:
            reason = (
                f"stack {clone.source} has changed since it was copied: rehearse the release again"
            )
            return _written(replace(failed(state, clone, reason, now), phase=ClonePhase.REMOVING))
        if reason := volumes.why_unavailable(state, clone):
            return _written(failed(state, clone, reason, now))
        after = replace(clone, rehearsal=_with_starts(state, rehearsal))
    return Decision(look_again_at=expiry or None) if after == clone else _written(after)


def _judged(state: State, clone: Clone, now: float) -> Clone:
    """The rehearsal with the outcome of its release, if that has one. Nothing else makes it succeed."""
    rehearsal = clone.rehearsal
    if rehearsal is None or rehearsal.outcome is not Outcome.PENDING or not rehearsal.release_id:
        return clone
    release = state.releases.get(rehearsal.release_id)
    if release is not None and release.outcome is Outcome.PENDING:
        return clone
    if release is None or release.outcome is not Outcome.SUCCEEDED:
        return _ended(state, clone, release.reason if release else STACK_REMOVED, now)
    members = _members(state, rehearsal)
    idle = (
        one.spec.name for one in members if _is_check(one) and not _has_completed_a_task(state, one)
    )
    failure = next((f"the check {name} has not run" for name in idle), "")
    if rehearsal.needs_confirmation and not failure:
        return clone
    images = {one.spec.name: image_of_service(one) for one in members}
    return _ended(state, replace(clone, rehearsal=replace(rehearsal, images=images)), failure, now)


def confirmed(clone: Clone) -> list[Change]:
    """Lets a rehearsal succeed with its release, because the checks of its client have passed."""
    rehearsal = clone.rehearsal
    if rehearsal is None or not rehearsal.needs_confirmation:
        return []
    return [Update(object=replace(clone, rehearsal=replace(rehearsal, needs_confirmation=False)))]


def _has_completed_a_task(state: State, job: Service) -> bool:
    """A job without replicas succeeds, too."""
    return any(one.status.state is TaskState.COMPLETE for one in tasks_of_last_run(state, job))


def failed(state: State, clone: Clone, reason: str, now: float) -> Clone:
    """Fails a pending rehearsal, for the reason of its release if that has failed."""
    judged = _judged(state, clone, now)
    if judged.rehearsal is not None and judged.rehearsal.outcome is Outcome.PENDING:
        return _ended(state, clone, reason, now)
    return judged


def released(state: State, clone: Clone, reason: str, now: float) -> Clone:
    """A rehearsal without its client: it fails unless its release has succeeded, and is removed unless it is kept."""
    if not is_leased(clone):
        return clone
    after = failed(state, clone, reason, now)
    return after if expires_at(after) else replace(after, phase=ClonePhase.REMOVING)


def _ended(state: State, clone: Clone, failure: str, now: float) -> Clone:
    assert clone.rehearsal  # noqa: S101 - the callers have checked it
    rehearsal = replace(
        clone.rehearsal,
        outcome=Outcome.FAILED if failure else Outcome.SUCCEEDED,
        reason=failure[: releases.TEXT_LENGTH_MAX],
        migrations=tuple(_migrations(state, clone.rehearsal)),
        ended_at=now,
        task_starts={},
    )
    return replace(clone, rehearsal=rehearsal)


def _members(state: State, rehearsal: Rehearsal) -> list[Service]:
    release = state.releases.get(rehearsal.release_id)
    found = (state.services.get(one.service_id) for one in (release.members if release else ()))
    return [*filter(None, found)]


def _is_check(service: Service) -> bool:
    value = service.spec.labels.get(REHEARSE_CHECK.name)
    return value is not None and bool(REHEARSE_CHECK.type.parse(value))


def _timed(state: State, rehearsal: Rehearsal) -> list[Service]:
    """Its migrations and checks that have run, or do."""
    jobs = (one for one in _members(state, rehearsal) if last_run(one))
    return [one for one in jobs if _is_check(one) or kind_of(one) is Kind.MIGRATION]


def _with_starts(state: State, rehearsal: Rehearsal) -> Rehearsal:
    """A task with the healthcheck of a server's image stays STARTING, and keeps no record of when it began."""
    starts = dict(rehearsal.task_starts)
    for service in _timed(state, rehearsal):
        for task in tasks_of_last_run(state, service):
            if task.status.state is TaskState.STARTING:
                starts.setdefault(service.id, task.progress_at)
    return replace(rehearsal, task_starts=starts)


def _migrations(state: State, rehearsal: Rehearsal) -> Iterator[Migration]:
    """Those whose run has ended, in that order: from the start of its first task to the end of the last."""
    runs = ((last_run(one), one) for one in _timed(state, rehearsal))
    ended = [(run.ended_at, one) for run, one in runs if run and run.ended_at]
    for _, service in sorted(ended, key=lambda pair: pair[0]):
        tasks = tasks_of_last_run(state, service)
        ends = [one.status.applied_at for one in tasks if one.status.state > TaskState.RUNNING]
        starts = [one.running_at for one in tasks] + [rehearsal.task_starts.get(service.id, 0.0)]
        if ends:
            seconds = max(ends) - min(filter(None, starts), default=max(ends))
            yield Migration(
                service=service.spec.name, seconds=max(seconds, 0.0), is_check=_is_check(service)
            )


# ----------------------------------------------------------------------------------------- the end


def _end_if_empty(state: State, clone: Clone, now: float) -> Decision:
    """The record confines the stack, so it outlasts all that was copied: a new service could read any of it.

    Users remove everything but the generated secrets, which go last.
    """
    services = _services(state, clone)
    if services and clone.phase is ClonePhase.FAILED:
        # They are its predecessor's, which the data may not fit.
        return Decision(changes=objects.deletions(services))
    if (
        successor(state, clone)
        or services
        or volumes.remaining(state, clone)
        or pending_release(state, clone.name)
    ):
        return Decision()
    left = objects.objects_of_stack(state, clone.name)
    if not all(map(objects.is_generated, left)):
        return Decision()
    if left:
        unused = [secret for secret in left if not objects.is_in_use(state, secret)]
        again = now if unused else now + RECHECK_SECONDS
        return Decision(changes=objects.deletions(unused), look_again_at=again)
    last = replace(clone, phase=ClonePhase.REMOVED)
    return _written(last, *releases.removed(state, clone.name))


def _remove(state: State, clone: Clone, now: float) -> Decision:
    """Services, then their objects, then volumes. One that never had its name owns only its restore."""
    if clone.stack_names and (decision := _remove_stack(state, clone, now)) is not None:
        return decision
    decision = volumes.removal(state, clone, now)
    if decision.changes or volumes.remaining(state, clone):
        return decision
    stack = state.stacks.get(clone.name) if clone.stack_names else None
    records = [Delete(table="release", id=one) for one in (stack.release_ids if stack else ())]
    records += [Delete(table="stack", id=stack.id, basis=stack.version)] if stack else []
    last = replace(clone, phase=ClonePhase.REMOVED, capture=None, completed=(), warnings=())
    return _written(last, *records)


def _remove_stack(state: State, clone: Clone, now: float) -> Decision | None:
    """None once it has neither services nor objects."""
    if release := pending_release(state, clone.name):  # a rollback would bring services back
        ended = replace(release, outcome=Outcome.SUPERSEDED, reason=STACK_REMOVED)
        return Decision(changes=(Update(object=ended),))
    if services := _services(state, clone):
        return Decision(changes=objects.deletions(services))
    if not (found := objects.objects_of_stack(state, clone.name)):
        return None
    # This also lets `docker stack rm` finish: it fails on an object that is gone.
    is_stopping = any(state.task_networks.of(one.id) for one in found)
    if is_stopping and now < clone.updated_at + STOP_SECONDS:
        return Decision(look_again_at=min(now + RECHECK_SECONDS, clone.updated_at + STOP_SECONDS))
    unused = [one for one in found if not objects.is_in_use(state, one)]
    return Decision(changes=objects.deletions(unused), look_again_at=now + RECHECK_SECONDS)


def _forget(state: State, clone: Clone, now: float) -> Decision:
    """A source keeps its last rehearsals. Any record stays a little, so that its client can read the outcome."""
    if clone.rehearsal is not None and services_of(state, clone.source):
        others = (one.rehearsal for one in state.clones_by_source.of(clone.source))
        if sum(one.number > clone.rehearsal.number for one in others if one) < RELEASES_MAX:
            return Decision()
    due = clone.updated_at + EMPTY_STACK_SECONDS
    if now < due:
        return Decision(look_again_at=due)
    return Decision(changes=(Delete(table="clone", id=clone.id, basis=clone.version),))
