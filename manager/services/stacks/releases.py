"""The transitions of a release: start, write, submit, end. Pure; each returns the changes of one entry."""

from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Final

from common.error_codes import ErrorCode
from common.errors import ConflictError, InvalidInputError, NotFoundError
from common.features import PROTECTION, RELEASES, is_enabled
from common.labels.validation import settings_in
from common.model.service import Outcome, Service
from common.model.stack import COPIED_LABEL, STACK_LABEL, Member, Release, ReleasePoint, Stack
from common.releases.latest import pending_release
from common.routes.labels import protected_names
from common.services.revisions import current_revision, revision_numbered
from manager.orchestrator.convergence import Convergence
from manager.services.stacks.history import (
    History,
    history_of,
    is_good,
    is_same,
    last_good,
    member_of,
    numbered,
    rollback_target,
    saved,
    saved_spec,
    services_of,
    trimmed,
)
from manager.services.stacks.outcome import judge
from manager.store.changes import Change, Create, Delete, Update
from manager.store.decision import NewId
from manager.store.state import State

_NO_POINT: Final = "it is from an older swarmctl, or has more than 1 MiB of specs"
_KEPT_WARNING: Final = (
    "until every manager is upgraded, the swarm may forget which settings are in the files: "
    "the next deploy may keep one that they drop"
)
"""Only stored while a manager runs 0.3.0. Managers of 0.4.0 compare its text; later ones do not."""
TEXT_LENGTH_MAX: Final = 500
"""Of a message or a reason."""
BASELINE: Final = "found running: not deployed by swarmctl stack deploy"


class ReleaseEndedError(ConflictError):
    """A write belongs to a release that is no longer active."""

    code = ErrorCode.RELEASE_ENDED


def started(
    state: State, draft: Release, now: float, new_id: NewId, *, to: int = 0
) -> list[Change]:
    """Starts a deploy or a rollback, which supersedes a pending release.

    Args:
        state: The present state.
        draft: The id, stack, message and kind of the release.
        now: The time.
        new_id: For a baseline.
        to: The target of a rollback; 0: the previous good release.

    Raises:
        NotFoundError: there is no stack to roll back.
        InvalidInputError: a rollback has nothing to return to.
        ConflictError: the stack is being rewound.
    """
    refuse_during_rewind(state, draft.stack)
    services = services_of(state, draft.stack)
    before = _settled(state, history_of(state, draft.stack), now)
    pending = before[-1] if before and before[-1].outcome is Outcome.PENDING else None
    is_unwinding = pending is not None and (pending.is_atomic or pending.is_rollback)
    history = before
    if services and not is_unwinding:
        history = _with_baseline(state, draft.stack, before, now, new_id)
    number = history[-1].number + 1 if history else 1
    if draft.rewind:
        draft = replace(draft, previous=good.number if (good := last_good(history)) else 0)
    elif draft.is_rollback:
        draft = _as_rollback(state, draft, history, to)
        history = _for_any_leader(state, history, draft.previous)
    elif pending is not None and is_unwinding:
        # Half of an atomic release must not stay behind if its successor fails, too.
        draft = replace(
            draft, previous=pending.previous, is_atomic=draft.is_atomic or pending.is_atomic
        )
    elif not services and pending is None:
        history = []  # another client has removed the stack
    elif good := last_good(history):
        draft = replace(draft, previous=good.number)
    elif services:
        # No release has succeeded, but a failure must not remove what the last one has left running.
        history = [*history[:-1], replace(history[-1], members=saved(state, services))]
        draft = replace(draft, previous=history[-1].number)
    if pending is not None:
        reason = f"superseded by release {number}"
        history = [
            replace(one, outcome=Outcome.SUPERSEDED, reason=reason) if one.id == pending.id else one
            for one in history
        ]
    new = replace(draft, number=number, message=draft.message[:TEXT_LENGTH_MAX])
    return _stored(state, [*history, _still_holding(new, before)])


def refuse_during_rewind(state: State, name: str) -> None:
    """Raises ``ConflictError`` while a rewind locks the stack: nothing can supersede that."""
    if (release := pending_release(state, name)) and release.locks_stack:
        raise ConflictError(
            f"stack {name} is being rewound by release {release.number}",
            hint="try again afterwards; `swarmctl status` shows what it waits for",
        )


def _still_holding(release: Release, earlier: History) -> Release:
    """Tasks that wait for a service to stop keep waiting in the next release."""
    if not earlier or not earlier[-1].stopping:
        return release
    return replace(release, held=earlier[-1].held, stopping=earlier[-1].stopping)


def seeded(state: State, baseline: Release, release_id: str) -> list[Change]:
    """Begins the history of a stack without services: a baseline with saved specs, and a rollback that starts them."""
    rollback = Release(
        id=release_id,
        stack=baseline.stack,
        number=baseline.number + 1,
        message=f"start of the {baseline.message}",
        previous=baseline.number,
        is_rollback=True,
        author=baseline.author,
        commit=baseline.commit,
    )
    return _stored(state, [baseline, rollback])


def _as_rollback(state: State, draft: Release, history: History, to: int) -> Release:
    if not history:
        raise NotFoundError(f"nothing found in stack: {draft.stack}")
    target = rollback_target(state, draft.stack, history, to)
    draft = replace(draft, previous=target.number, message=f"rollback to {target.number}")
    return _returning_to(state, draft, target)


def _for_any_leader(state: State, history: list[Release], target: int) -> list[Release]:
    if is_enabled(state.cluster(), PROTECTION):
        return history
    from manager.services.stacks import restore  # noqa: PLC0415 - loaded on first use

    return [
        restore.with_present_settings(state, one) if one.number == target else one
        for one in history
    ]


def _returning_to(state: State, rollback: Release, target: Release | None) -> Release:
    """The rollback with its warnings, and the protected routes that it will write."""
    from manager.services.stacks import restore  # noqa: PLC0415 - loaded on first use

    specs = (saved_spec(state, one) for one in (target.members if target else ()))
    names = protected_names(spec.labels for spec in specs if spec is not None)
    return replace(rollback, warnings=restore.warnings_of(state, target), protected_routes=names)


def _settled(state: State, history: list[Release], now: float) -> list[Release]:
    """The history with a success that the leader has not recorded yet, or the services of an unfinished rewind."""
    if history and history[-1].outcome is Outcome.PENDING and _is_complete(state, history[-1], now):
        return [*history[:-1], _succeeded(state, history)]
    if history and (latest := history[-1]).has_rewound and latest.outcome is not Outcome.SUCCEEDED:
        if latest.outcome is Outcome.PENDING:
            latest = replace(
                latest, outcome=Outcome.SUPERSEDED, reason="superseded by the next release"
            )
        return [
            *history[:-1],
            replace(latest, members=saved(state, services_of(state, latest.stack))),
        ]
    return history


def _is_complete(state: State, release: Release, now: float) -> bool:
    is_written = release.is_submitted and not release.pending
    return is_written and judge(state, release, now).outcome is Outcome.SUCCEEDED


def _with_baseline(
    state: State, name: str, history: list[Release], now: float, new_id: NewId
) -> list[Release]:
    """The history with what other clients have done to the stack, so that a rollback does not undo that."""
    services, good = services_of(state, name), last_good(history)
    earlier = {member.service_id: member for member in good.members} if good else {}
    # A stop for copying data belongs to the next release: a rollback of that must start the service again.
    members = tuple(
        earlier.get(member.service_id, member) if _is_stopped_for_copy(state, member) else member
        for member in saved(state, services)
    )
    if good is not None and good is history[-1]:
        if _revisions(members) == _revisions(good.members) or is_same(members, good.members):
            return [*history[:-1], replace(good, members=members)]  # with replicas and labels
    elif history:
        latest = history[-1]
        if good and (latest.outcome is Outcome.PENDING or is_same(members, good.members)):
            return history
        if not _has_foreign_revision(services, history):
            if latest.outcome is Outcome.FAILED and _is_complete(state, latest, now):
                return [*history[:-1], replace(latest, has_recovered=True, members=members)]
            return history
    revisions = (revision_numbered(state.services[one.service_id], one.revision) for one in members)
    is_proven = all(one is not None and one.outcome is Outcome.SUCCEEDED for one in revisions)
    baseline = Release(
        id=new_id(),
        stack=name,
        number=history[-1].number + 1 if history else 1,
        message=BASELINE,
        outcome=Outcome.SUCCEEDED if is_proven else Outcome.UNTESTED,
        members=members,
        is_submitted=True,
    )
    return [*history, baseline]


def _is_stopped_for_copy(state: State, member: Member) -> bool:
    labels = state.services[member.service_id].spec.labels
    return any(label.startswith(COPIED_LABEL) for label in labels)


def _revisions(members: Sequence[Member]) -> set[tuple[str, int]]:
    return {(one.service_id, one.revision) for one in members}


def _has_foreign_revision(services: Collection[Service], history: History) -> bool:
    """Whether a service runs a revision that is neither of a release nor a rollback of one."""
    known = {key for release in history for key in _revisions(release.members)}
    revisions = ((service.id, current_revision(service)) for service in services)
    return any((key, one.number) not in known and not one.restores for key, one in revisions)


def _stored(state: State, history: History) -> list[Change]:
    """The changes that make this the history of its stack."""
    name, kept = history[-1].stack, [_without_specs(state, one) for one in trimmed(history)]
    ids, stack = tuple(one.id for one in kept), state.stacks.get(name)
    changes: list[Change] = [
        Update(object=replace(stack, release_ids=ids))
        if stack
        else Create(object=Stack(id=name, release_ids=ids))
    ]
    for release in kept:
        if release.id not in state.releases:
            changes.append(Create(object=release))
        elif release != state.releases[release.id]:
            changes.append(Update(object=release))
    dropped = (one for one in (stack.release_ids if stack else ()) if one not in ids)
    return [*changes, *(Delete(table="release", id=one) for one in dropped)]


def _without_specs(state: State, release: Release) -> Release:
    """A release that has ended keeps only the names of what it has left undone."""
    if release.outcome is Outcome.PENDING or not release.pending:
        return release
    left = release.pending if is_enabled(state.cluster(), RELEASES) else ()
    return replace(release, pending=tuple(replace(write, spec=None) for write in left))


def removed(state: State, name: str) -> list[Change]:
    """Removes the record of a stack, which also stops the writes of a pending release.

    Its protection stays, like its volumes.
    """
    stack = state.stacks.get(name)
    if stack is None:
        return []
    releases = (Delete(table="release", id=one) for one in stack.release_ids)
    if stack.protection is not None:
        return [Update(object=replace(stack, release_ids=(), removed=())), *releases]
    return [Delete(table="stack", id=name, basis=stack.version), *releases]


# ------------------------------------------------------------------------------- a client's writes


def _latest(state: State, release_id: str) -> Release:
    release = state.releases.get(release_id)
    if release is None:
        raise ReleaseEndedError(
            "the release is no longer active: its stack was removed or deployed again"
        )
    if state.stacks[release.stack].release_ids[-1] != release_id:
        raise _has_ended(release, release.reason or "a newer release has started")
    return release


def _has_ended(release: Release, reason: str) -> ReleaseEndedError:
    return ReleaseEndedError(
        f"release {release.number} of stack {release.stack} is no longer active: {reason}"
    )


def open_release(state: State, release_id: str) -> Release:
    """The release, if its client may write services.

    Raises:
        ReleaseEndedError: it may not.
    """
    release = _latest(state, release_id)
    if release.outcome is not Outcome.PENDING or release.is_submitted or release.is_applying:
        raise _has_ended(release, release.reason or "all of its services have been submitted")
    return release


def fence(state: State, release_id: str) -> Change:
    """A change that makes the store refuse its entry if a newer release has started meanwhile.

    Raises:
        ReleaseEndedError: one has started already.
    """
    return Update(object=state.stacks[_latest(state, release_id).stack])


def recorded(state: State, release_id: str, changes: Sequence[Change], now: float) -> list[Change]:
    """Changes of services, with the update of their release that records and fences them.

    A service that a deploy sends again without any effect is recorded, but not written.

    Raises:
        ReleaseEndedError: the release is no longer active.
        InvalidInputError: the first service belongs to another stack.
    """
    release = open_release(state, release_id)
    members = {one.name: one for one in release.members}
    changes = [_in_release(change) for change in changes]
    for change in changes:
        service = _service_of(state, change)
        name = service.spec.name
        if service.spec.labels.get(STACK_LABEL) != release.stack:
            if change is changes[0]:
                raise InvalidInputError(f"service {name} is not part of stack {release.stack}")
        elif isinstance(change, Delete):
            members.pop(name, None)
        else:
            members[name] = member_of(service, current_revision(service), now)
            if _has_kept_unrecorded(state, service):
                release = replace(release, warnings=(_KEPT_WARNING,))
    effects = [*filter(None, (effect(state, change) for change in changes))]
    standbys = state.standbys_by_stack.of(release.stack)
    if effects and release.point is None and any(standby.target.points for standby in standbys):
        release = replace(release, point=ReleasePoint(requested_at=now, at=now, error=_NO_POINT))
    return [*effects, Update(object=replace(release, members=tuple(members.values())))]


def _has_kept_unrecorded(state: State, service: Service) -> bool:
    """Whether it has settings that its files lack, and a manager of release 0.3.0 may drop its ``file_settings``."""
    kept = settings_in(service.spec.labels).keys() - (service.file_settings or ())
    return bool(kept) and not is_enabled(state.cluster(), PROTECTION)


def _in_release(change: Change) -> Change:
    """A release says when it is complete, so nothing waits for a pause after its writes."""
    if isinstance(change, Create | Update) and isinstance(change.object, Service):
        return replace(change, object=replace(change.object, sent_at=0.0))
    return change


def _service_of(state: State, change: Change) -> Service:
    match change:
        case Create(object=Service() as service) | Update(object=Service() as service):
            return service
        case Delete(id=service_id):
            return state.find_service(service_id)
        case _:
            raise AssertionError(f"not a change of a service: {change}")


def effect(state: State, change: Change) -> Change | None:
    """What must be stored of a change. An unchanged service keeps its previous spec and its update status."""
    if not (isinstance(change, Update) and isinstance(after := change.object, Service)):
        return change
    before = state.services[after.id]
    is_same = (before.spec, before.job_status) == (after.spec, after.job_status)
    if not is_same or current_revision(before) != current_revision(after):
        return change
    if before.file_settings == after.file_settings:
        return None
    return Update(object=replace(before, file_settings=after.file_settings))


def submitted(state: State, release_id: str) -> list[Change]:
    """The client has written all services; the release no longer depends on it. Repeating it changes nothing."""
    release = state.releases.get(release_id)
    if release is not None and release.is_submitted:
        return []
    return [Update(object=replace(open_release(state, release_id), is_submitted=True))]


# ---------------------------------------------------------------------------------------- the end


def ended(state: State, release: Release, convergence: Convergence, new_id: NewId) -> list[Change]:
    """Records the outcome of the pending release. The failure of an atomic one starts its rollback."""
    history = history_of(state, release.stack)
    if convergence.outcome is Outcome.SUCCEEDED:
        return _stored(state, [*history[:-1], _succeeded(state, history)])
    history[-1] = replace(
        release,
        outcome=convergence.outcome,
        reason=convergence.reason[:TEXT_LENGTH_MAX],
        failed_service=convergence.service if convergence.outcome is Outcome.FAILED else "",
    )
    is_undone = release.is_atomic and convergence.outcome is Outcome.FAILED
    if is_undone and not _is_better_than_old(state, release):
        target = f"rollback to {release.previous}" if release.previous else "removal"
        rollback = Release(
            id=new_id(),
            stack=release.stack,
            number=release.number + 1,
            message=f"{target} after the failure of {release.number}",
            previous=release.previous,
            is_rollback=True,
            undoes=release.number,
        )
        rollback = _still_holding(rollback, history)
        history.append(_returning_to(state, rollback, numbered(history, release.previous)))
    return _stored(state, history)


def _is_better_than_old(state: State, release: Release) -> bool:
    """Whether a rollback would return a failed service to tasks that fail more requests."""
    services = filter(None, (state.services.get(one.service_id) for one in release.members))
    return any(
        one.rollout.is_better_than_old and current_revision(one).outcome is Outcome.FAILED
        for one in services
    )


def _succeeded(state: State, history: History) -> Release:
    release = history[-1]
    members = saved(state, services_of(state, release.stack), release.members)
    before = numbered(history, release.number - 1)
    is_unchanged = before is not None and is_good(before) and is_same(members, before.members)
    return replace(
        release,
        outcome=Outcome.SUCCEEDED,
        members=members,
        is_unchanged=is_unchanged and not release.rewind,
    )
