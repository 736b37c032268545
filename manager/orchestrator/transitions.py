"""The transitions of a service: create, update (which includes scaling), roll back, pause, promote, fail, succeed.

Each takes a service and returns the one to store. The API, the control loops and the simulation all call these; nothing
else writes ``spec``, ``revisions`` or ``rollout``, except ``runs``, which records the outcomes of jobs.
"""

from collections.abc import Collection
from dataclasses import replace
from typing import Final

from common.error_codes import ErrorCode
from common.errors import ConflictError, InvalidInputError, NotImplementedHereError
from common.labels.table import UPDATE_MESSAGE
from common.model.copy import changed
from common.model.service import (
    Outcome,
    PinnedImage,
    Revision,
    Rollout,
    Service,
    ServiceSpec,
    UpdateState,
    UpdateStatus,
)
from common.model.stack import STACK_LABEL
from common.model.task import Task, TaskState
from common.services.jobs import is_labelled_migration
from common.services.revisions import (
    awaits_promotion,
    current_revision,
    is_paused,
    is_rollback,
    is_under_way,
    is_unfinished,
    last_good_revision,
    revision_numbered,
    revisions_of,
    spec_of,
)
from common.services.rollout_labels import canary_count, promote_after_seconds
from common.services.scaling import is_asleep
from common.services.service_volumes import volumes_of_service
from manager.autoscaling.transitions import scaling_after_update
from manager.orchestrator import runs
from manager.orchestrator.history import amended, closed, digest_of, rolled_back_digest, trimmed
from manager.orchestrator.label_rollback import restored, with_suspension
from manager.orchestrator.schedules import must_await_dependencies
from manager.orchestrator.slots import has_failed, is_wanted
from manager.orchestrator.spec_changes import (
    Difference,
    auth_of,
    changes_update_config,
    difference,
    does_same_work,
    normalized,
    summary,
)
from manager.orchestrator.tasks import has_image

IN_PROGRESS: Final = "update in progress"
MANUAL_ROLLBACK: Final = "manually requested rollback"
MESSAGE_LENGTH_MAX: Final = 500
GRANTED_VOLUMES_MAX: Final = 512
_UNKNOWN: Final = PinnedImage()
_FIRST_REVISION: Final = Revision(number=1)
_NEW_SERVICE: Final = Service(id="", spec=ServiceSpec())
Tasks = Collection[Task]


def created(
    service_id: str,
    spec: ServiceSpec,
    now: float,
    image: PinnedImage = _UNKNOWN,
    by: tuple[str, str] = ("", ""),
) -> Service:
    """A new service with its first revision. ``by`` are the author and the commit, as in ``authored``."""
    message = spec.labels.get(UPDATE_MESSAGE.name, "created")[:MESSAGE_LENGTH_MAX]
    first = changed(
        _FIRST_REVISION, image=image, created_at=now, message=message, author=by[0], commit=by[1]
    )
    first = changed(first, awaits_dependencies=True) if must_await_dependencies(spec) else first
    rollout = changed(_NEW_SERVICE.rollout, started_at=now)
    service = changed(_NEW_SERVICE, id=service_id, spec=spec, revisions=(first,), rollout=rollout)
    return runs.created(_sent(service, now), now)


def _sent(service: Service, now: float) -> Service:
    return changed(service, sent_at=now) if STACK_LABEL in service.spec.labels else service


def resolves_image(service: Service, spec: ServiceSpec, *, redeploys: bool = False) -> bool:
    """Whether ``updated`` needs to know what the image's tag means now: not for replicas, labels or placement."""
    return redeploys or difference(service.spec, spec) in (Difference.NONE, Difference.TASKS)


def updated(
    service: Service,
    spec: ServiceSpec,
    tasks: Tasks,
    now: float,
    *,
    image: PinnedImage | None = None,
    redeploys: bool = False,
) -> Service:
    """The service after a client has sent a spec.

    Args:
        service: As it is stored.
        spec: The new spec.
        tasks: The service's tasks.
        now: The time.
        image: What the tag means now, if ``resolves_image``; None keeps the revision's image.
        redeploys: Treat it like the same spec sent again, although replicas or labels change.

    Raises:
        NotImplementedHereError: the name or the mode changes.
    """
    check_same_kind(service.spec, spec)
    spec = normalized(spec, service.spec)
    if service.job_status is None and is_labelled_migration(spec.labels):
        service = runs.adopted(service, tasks, now)
    after = _sent(_with_update(service, spec, tasks, now, image, redeploys=redeploys), now)
    if after.job_status is None:
        return after
    retries = redeploys or difference(service.spec, spec) is Difference.NONE
    return runs.deployed(service, after, now, retries=retries)


def check_same_kind(old: ServiceSpec, new: ServiceSpec) -> None:
    """Refuses a change of the mode or the name with ``NotImplementedHereError``."""
    if type(new.mode) is not type(old.mode):
        raise NotImplementedHereError(
            "service mode change is not allowed", code=ErrorCode.MODE_CHANGE
        )
    if new.name != old.name:
        raise NotImplementedHereError("renaming services is not supported")


def _with_update(
    service: Service,
    spec: ServiceSpec,
    tasks: Tasks,
    now: float,
    image: PinnedImage | None,
    *,
    redeploys: bool,
) -> Service:
    changes, current = difference(service.spec, spec), current_revision(service)
    if changes is Difference.TASKS:
        return _released(service, spec, tasks, now, image or _UNKNOWN)
    if image is not None and _is_another(image, current, tasks):
        return _released(service, spec, tasks, now, image)
    if changes is Difference.PLACEMENT:
        return _released(service, spec, tasks, now, current.image)
    after = _within_revision(service, spec, now)
    if image is not None and not current.image.digest:
        after = _with_current(after, image=image)
    # Another failure action or ratio is an answer to a failure, as it is with Docker.
    is_answer = current.outcome is Outcome.FAILED and changes_update_config(service.spec, spec)
    if (redeploys or is_answer or changes is Difference.NONE) and _can_be_retried(service, tasks):
        return _retried(after, now)
    lacks_image = any(is_wanted(task) and not has_image(task) for task in tasks)
    if auth_of(spec) != auth_of(service.spec) and lacks_image:
        return _with_current(after, version=0)  # such tasks are replaced, to pull with these
    return after


def restarted(service: Service, tasks: Tasks, now: float) -> Service:
    """A new revision that replaces all tasks by equal ones, with the same image.

    Raises:
        ConflictError: that would roll out an update that waits for the user.
    """
    if is_paused(service) or awaits_promotion(service):
        state, command = (
            ("is paused", "resume") if is_paused(service) else ("has canaries", "promote")
        )
        raise ConflictError(
            f"the update of service {service.spec.name} {state}",
            hint=f"{command} it or roll it back first",
        )
    return restarted_after(service, tasks, now, "")


def restarted_after(service: Service, tasks: Tasks, now: float, dependency: str) -> Service:
    """Restarts a service because one that it depends on has a new revision. Its pause and its canaries stay."""
    template = service.spec.task_template
    forced = replace(template, force_update=template.force_update + 1)
    spec = replace(service.spec, task_template=forced)
    after = _released(service, spec, tasks, now, current_revision(service).image)
    if not awaits_promotion(service):
        after = replace(after, rollout=Rollout(started_at=now))
    if is_paused(service):
        after = replace(after, update_status=service.update_status)
    after = _with_current(after, message=f"restart after {dependency}" if dependency else "restart")
    return runs.deployed(service, after, now)


def rolled_back(
    service: Service, tasks: Tasks, now: float, *, to: int = 0, cause: str = MANUAL_ROLLBACK
) -> Service:
    """The service after a rollback that a user or a stack has asked for.

    Without ``to`` it returns to the last good revision. If the current revision is good and the last change created no
    revision, that change is undone instead, as Docker does. The label table says which labels stay. Settings are undone
    only without ``to``, and if the last update has changed nothing else.

    Raises:
        InvalidInputError: there is nothing to return to.
    """
    if not to and (undone := _undone_change(service)) is not None:
        after = _within_revision(service, undone, now)
        status = UpdateStatus(
            state=UpdateState.ROLLBACK_COMPLETED,
            started_at=now,
            completed_at=now,
            message="rollback completed",
        )
        shown = status if service.job_status is None else None
        return runs.rolled_back(service, replace(after, update_status=shown), now)
    target = _numbered(service, to) if to else _rollback_target(service)
    earlier = spec_of(service, target)
    is_undo = not to and _is_before_last_update(service, target)
    spec = _undone(earlier, service.spec) if is_undo else restored(earlier, service.spec).spec
    return runs.rolled_back(service, _restored(service, target, spec, tasks, now, cause), now)


def _is_before_last_update(service: Service, target: Revision) -> bool:
    """Whether a single update, with the same image, has led from the target to the present spec."""
    current = current_revision(service)
    is_next = current.number == target.number + 1 and not current.restores
    return is_next and service.undo_spec is None and current.image.digest == target.image.digest


def _undone(earlier: ServiceSpec, present: ServiceSpec) -> ServiceSpec:
    """The spec before an update. It gets the present settings, unless they are all that the update has changed."""
    spec = restored(earlier, present).spec
    is_only_settings = difference(spec, present) is Difference.NONE
    return with_suspension(earlier, present) if is_only_settings else spec


def _undone_change(service: Service) -> ServiceSpec | None:
    """The spec to return to, if a rollback only undoes a change of replicas, labels or update settings."""
    if service.undo_spec is None or is_unfinished(service):
        return None
    spec = _undone(service.undo_spec, service.spec)
    if spec != service.undo_spec and difference(spec, service.spec) is Difference.NONE:
        return None
    outcome = current_revision(service).outcome
    is_only_choice = outcome is Outcome.PENDING and last_good_revision(service) is None
    return spec if outcome is Outcome.SUCCEEDED or is_only_choice else None


def released_to_schedule(service: Service) -> Service:
    """The dependencies of a scheduled job's waiting revision are met: the next runs get it."""
    return _with_current(service, awaits_dependencies=False)


def paused(service: Service) -> Service:
    """Pauses the rollout at a user's request; pausing it again changes nothing.

    Raises:
        ConflictError: none is in progress.
    """
    if is_paused(service):
        return service
    if not is_under_way(service):
        raise ConflictError(f"service {service.spec.name} has no update in progress")
    return _paused(service, "by the user")


def resumed(service: Service, now: float) -> Service:
    """Resumes a paused rollout; earlier failures no longer count. Resuming it again changes nothing.

    Raises:
        ConflictError: it has failed or was rolled back, or there was none.
    """
    status = service.update_status
    has_completed = status is not None and status.state is UpdateState.COMPLETED
    if is_under_way(service) or (has_completed and _has_succeeded(service)):
        return service
    if not is_paused(service):
        raise ConflictError(f"service {service.spec.name} has no paused update")
    return _with_current(_retried(service, now), must_pass=False)


def promoted(service: Service, now: float) -> Service:
    """Lets the rollout go beyond its canaries; promoting it again changes nothing.

    Raises:
        ConflictError: it has no canaries, or they are not ready.
    """
    name, rollout = service.spec.name, service.rollout
    if rollout.promoted_at and (is_under_way(service) or _has_succeeded(service)):
        return service
    if is_paused(service):
        raise ConflictError(
            f"the update of service {name} is paused", hint="resume it or roll it back"
        )
    if not awaits_promotion(service):
        raise ConflictError(f"service {name} has no canaries to promote")
    if not rollout.canaries_ready_at:
        raise ConflictError(
            f"the canaries of service {name} are not ready yet",
            hint="they must be healthy for the monitor period",
        )
    return replace(service, rollout=replace(rollout, promoted_at=now))


def pinned(service: Service, number: int, image: PinnedImage) -> Service:
    """Records the image of a revision that had none when it was created; an existing digest is kept."""
    revisions = tuple(
        replace(one, image=replace(image, is_late=True))
        if one.number == number and not one.image.digest
        else one
        for one in revisions_of(service)
    )
    return replace(service, revisions=revisions)


def authored(before: Service | None, after: Service, author: str, commit: str) -> Service:
    """Records who has deployed the current revision, if it is a new one."""
    current = current_revision(after)
    if not after.revisions or (before and current_revision(before).number == current.number):
        return after
    if (current.author, current.commit) == (author, commit):
        return after
    current = changed(current, author=author, commit=commit)
    return changed(after, revisions=(*after.revisions[:-1], current))


def with_handovers(service: Service, routes: Collection[str]) -> Service:
    """Records the routes that a release has taken from the service for another one."""
    if not routes:
        return service
    return replace(service, rollout=replace(service.rollout, handed_over=tuple(routes)))


def with_added_volumes_granted(before: Service, after: Service) -> Service:
    """After an administrator's update: the volume guard does not apply to the volumes that it adds."""
    guard = after.volume_guard
    if guard is None:
        return after
    known = {*guard.granted, *(volume.name for volume in volumes_of_service(before, 1))}
    added = [one.name for one in volumes_of_service(after, 1) if one.name not in known]
    granted = (*guard.granted, *added)[-GRANTED_VOLUMES_MAX:]
    return replace(after, volume_guard=replace(guard, granted=granted))


# -------------------------------------------------------------------------- decided by the rollout


def started(service: Service, now: float) -> Service:
    """The current revision has tasks to replace."""
    status = UpdateStatus(state=UpdateState.UPDATING, started_at=now, message=IN_PROGRESS)
    rollout = replace(service.rollout, started_at=now)
    return replace(service, update_status=status, rollout=rollout)


def with_excess_errors(service: Service) -> Service:
    """Otherwise a pipeline that is run again in a quiet hour would roll the same release out."""
    return _with_current(service, must_pass=True)


def better_than_old(service: Service) -> Service:
    """Also keeps an atomic release of its stack from being rolled back."""
    return replace(service, rollout=replace(service.rollout, is_better_than_old=True))


def failed(service: Service, tasks: Tasks, now: float, cause: str, *, rolls_back: bool) -> Service:
    """The rollout has failed: it is rolled back if possible and wanted, else paused. A rollback is only paused."""
    after = _with_current(service, outcome=Outcome.FAILED, reason=_short(_reason(cause)))
    target = last_good_revision(after)
    is_kept = is_rollback(service) or service.rollout.is_better_than_old
    if not rolls_back or is_kept or target is None:
        return _paused(after, cause)
    spec = restored(spec_of(after, target), after.spec).spec
    if handed_over := service.rollout.handed_over:
        from manager.orchestrator.kept_routes import with_returned_routes  # noqa: PLC0415 - rarely needed

        spec = with_returned_routes(spec, spec_of(after, target), handed_over)
    back = _restored(after, target, spec, tasks, now, f"update rolled back {_short(cause)}")
    return replace(back, previous_spec=None, previous_spec_version=0)


def completed(service: Service, now: float, failure: str = "", *, has_run: bool = True) -> Service:
    """The rollout has reached every slot.

    ``failure`` is the cause that the failure action ``continue`` has ignored. Unless a task ``has_run``, the outcome
    stays pending.
    """
    state, message = UpdateState.COMPLETED, "update completed"
    if is_rollback(service):
        state, message = UpdateState.ROLLBACK_COMPLETED, "rollback completed"
    status = replace(
        service.update_status or UpdateStatus(), state=state, message=message, completed_at=now
    )
    after = replace(service, update_status=status, rollout=replace(service.rollout, waits_for=""))
    if failure:
        return _with_current(after, outcome=Outcome.FAILED, reason=_short(_reason(failure)))
    return succeeded(after) if has_run else after


def succeeded(service: Service) -> Service:
    """Every replica has run the current revision for the monitor period."""
    return _with_current(service, outcome=Outcome.SUCCEEDED, reason="", must_pass=False)


# ------------------------------------------------------------------------------------------- steps


def _released(
    service: Service, spec: ServiceSpec, tasks: Tasks, now: float, image: PinnedImage
) -> Service:
    """The service with a new revision."""
    *earlier, current = revisions_of(service)
    message = spec.labels.get(UPDATE_MESSAGE.name, "")
    if not message or message == service.spec.labels.get(UPDATE_MESSAGE.name):
        message = summary(service.spec, spec)
    new = Revision(number=current.number + 1, image=image, created_at=now, message=_short(message))
    has_same_image = digest_of(spec, image) == digest_of(service.spec, current.image)
    new = replace(
        new,
        rolled_back_digest=rolled_back_digest(service) if has_same_image else "",
        awaits_dependencies=must_await_dependencies(spec),
        must_pass=_must_pass(service, spec, image),
    )
    rollout = Rollout(
        started_at=now,
        canaries=canary_count(spec.labels),
        promote_after_seconds=promote_after_seconds(spec.labels),
    )
    after = replace(
        _with_spec(service, spec, now),
        revisions=(*earlier, closed(service, tasks, now), new),
        rollout=rollout,
        undo_spec=None,
        update_status=None,
    )
    # No outdated task would start the rollout of a sleeping service, and only a rollout has a failure action.
    return trimmed(started(after, now) if is_asleep(service) else after)


def _restored(
    service: Service, target: Revision, spec: ServiceSpec, tasks: Tasks, now: float, cause: str
) -> Service:
    after = _released(service, spec, tasks, now, target.image)
    after = _with_current(
        after,
        restores=target.number,
        message=f"rollback to {target.number}",
        awaits_dependencies=target.awaits_dependencies,
    )
    return replace(
        after, rollout=Rollout(started_at=now), update_status=_rollback_status(now, cause)
    )


def _within_revision(service: Service, spec: ServiceSpec, now: float) -> Service:
    """The service with a spec that needs no other tasks. An unfinished rollout is left as it is."""
    is_scaled = service.rollout.is_scaled or spec.mode != service.spec.mode
    has_changed = difference(service.spec, spec) is not Difference.NONE
    if len(revisions_of(service)) == 1:  # later, a rollback must not stop at renewed credentials
        has_changed |= auth_of(spec) != auth_of(service.spec)
    return replace(
        _with_spec(service, spec, now),
        revisions=amended(service, spec),
        rollout=replace(_with_canary_labels(service, spec), is_scaled=is_scaled),
        undo_spec=service.spec if has_changed else service.undo_spec,
        update_status=service.update_status if is_unfinished(service) else None,
    )


def _with_canary_labels(service: Service, spec: ServiceSpec) -> Rollout:
    """Until the promotion, the canaries follow their labels: with 0 the rollout needs none."""
    rollout, count = service.rollout, canary_count(spec.labels)
    if not rollout.canaries or rollout.promoted_at:
        return rollout
    return replace(
        rollout,
        canaries=count,
        promote_after_seconds=promote_after_seconds(spec.labels),
        canaries_ready_at=rollout.canaries_ready_at if count == rollout.canaries else 0.0,
    )


def _with_spec(service: Service, spec: ServiceSpec, now: float) -> Service:
    """The allocator writes the endpoint's error again if it still applies."""
    endpoint = replace(service.endpoint, err="") if service.endpoint.err else service.endpoint
    return replace(
        service,
        spec=spec,
        endpoint=endpoint,
        previous_spec=service.spec,
        previous_spec_version=service.spec_version,
        scaling=scaling_after_update(service, spec, now),
    )


def _retried(service: Service, now: float) -> Service:
    """A new attempt at the current revision."""
    status = UpdateStatus(state=UpdateState.UPDATING, started_at=now, message=IN_PROGRESS)
    if is_rollback(service):
        status = _rollback_status(now, "rollback in progress")
    rollout = replace(service.rollout, started_at=now, canaries_ready_at=0.0)
    rollout = replace(rollout, unknown_since=0.0, is_better_than_old=False)
    after = replace(service, update_status=status, rollout=rollout, undo_spec=None)
    return _with_current(after, version=0, outcome=Outcome.PENDING, reason="")


def _paused(service: Service, cause: str) -> Service:
    state, what = UpdateState.PAUSED, "update"
    if is_rollback(service):
        state, what = UpdateState.ROLLBACK_PAUSED, "rollback"
    status = service.update_status or UpdateStatus()
    status = replace(status, state=state, message=f"{what} paused {_short(cause)}")
    return replace(service, update_status=status, rollout=replace(service.rollout, waits_for=""))


def _with_current(service: Service, **fields: object) -> Service:
    *earlier, current = revisions_of(service)
    return replace(service, revisions=(*earlier, replace(current, **fields)))  # type: ignore[arg-type]


def _rollback_status(now: float, message: str) -> UpdateStatus:
    return UpdateStatus(state=UpdateState.ROLLBACK_STARTED, started_at=now, message=message)


def _reason(cause: str) -> str:
    return cause.removeprefix("due to ").removeprefix("because ")


def _short(text: str) -> str:
    return text if len(text) <= MESSAGE_LENGTH_MAX else f"{text[: MESSAGE_LENGTH_MAX - 1]}…"


# --------------------------------------------------------------------------------------- questions


def _is_another(image: PinnedImage, current: Revision, tasks: Tasks) -> bool:
    """Whether a tag now means an image that the tasks are not known to run."""
    if not image.digest:
        return False
    if image.digest != current.image.digest:
        return True
    return current.image.is_late and any(is_wanted(task) and not task.revision for task in tasks)


def _must_pass(service: Service, spec: ServiceSpec, image: PinnedImage) -> bool:
    """Inherited from the latest revision with the same tasks."""
    revisions = revisions_of(service)
    same = (
        one.must_pass
        for one in reversed(revisions)
        if one.image.digest == image.digest and does_same_work(spec_of(service, one), spec)
    )
    return any(one.must_pass for one in revisions) and next(same, False)


def _can_be_retried(service: Service, tasks: Tasks) -> bool:
    """Whether the rollout is paused or has failed, or the restart policy has given up a slot."""
    if service.job_status is not None:
        return False  # it gets a new run instead
    if is_paused(service) or current_revision(service).outcome is Outcome.FAILED:
        return True
    if is_under_way(service):
        return False
    alive = (task for task in tasks if is_wanted(task) or task.status.state is TaskState.COMPLETE)
    filled = {task.slot or task.node_id for task in alive}
    return any(
        has_failed(task)
        and task.desired_state < TaskState.REMOVE
        and (task.slot or task.node_id) not in filled
        for task in tasks
    )


def _has_succeeded(service: Service) -> bool:
    return current_revision(service).outcome is Outcome.SUCCEEDED


def _numbered(service: Service, number: int) -> Revision:
    found = revision_numbered(service, number)
    if found is None:
        known = ", ".join(str(one.number) for one in revisions_of(service))
        raise InvalidInputError(
            f"service {service.spec.name} has no revision {number}", hint=f"its history has {known}"
        )
    return found


def _rollback_target(service: Service) -> Revision:
    """Repeating a rollback retries it while it is unfinished, and must not undo the release before a failed one."""
    *earlier, current = revisions_of(service)
    refusal = f"service {service.spec.name} does not have a previous spec"
    choose = "choose a revision of `swarmctl service history` with `service rollback --to N`"
    if current.restores and not _has_succeeded(service):
        return revision_numbered(service, current.restores) or current
    if current.restores and earlier[-1].outcome in (Outcome.FAILED, Outcome.SUPERSEDED):
        raise InvalidInputError(
            f"{refusal}: it was already rolled back to revision {current.restores}", hint=choose
        )
    target = last_good_revision(service)
    if target is None:
        failures = ": all earlier revisions have failed" if earlier else ""
        raise InvalidInputError(refusal + failures, hint=choose if earlier else None)
    return target
