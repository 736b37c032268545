"""What clients do to clones: request one, deploy to it or after it, and end it. Pure."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

from common.errors import ConflictError, InvalidInputError, NotFoundError
from common.features import GUARDS, is_enabled
from common.model.clone import Clone, ClonePhase
from common.model.service import Outcome, Service
from common.model.stack import Member, Release, check_stack_name
from common.releases.latest import pending_release
from common.services.clones import Naming
from common.services.jobs import stack_of
from common.services.revisions import current_revision
from common.specs.annotations import NAME_MAX_CHARACTERS
from common.text.warning_lists import first_warnings
from common.text.wording import and_more
from manager.data.clones import objects, transitions, volumes
from manager.services.stacks.history import history_of, services_of
from manager.store.changes import Change, Create, Update
from manager.store.decision import NewId
from manager.store.state import State
from manager.volumes.claims import is_node_lost, name_of_node

CLONES_MAX: Final = 64
"""In a swarm, with rehearsals."""
REHEARSALS_MAX: Final = 8
"""Of one stack at a time, with kept ones."""
UNREMOVED_MAX: Final = 256
"""Removed clones that wait for a node that is down. They count towards neither of the other limits."""
WARNINGS_MAX: Final = 20
_SPARE_CHARACTERS: Final = 12
"""The name of a rehearsal leaves this room for longer names in the new release, if it can."""
_PREFIX_CHARACTERS_MIN: Final = 4


def find(state: State, clone_id: str) -> Clone:
    """A clone by its id; raises ``NotFoundError``."""
    clone = state.clones.get(clone_id)
    if clone is None:
        raise NotFoundError(f"clone {clone_id[:100]} not found")
    return clone


def started(
    state: State,
    draft: Clone,
    origin: volumes.Origin | None,
    now: float,
    new_id: NewId,
    *,
    replaces: bool,
) -> list[Change]:
    """The changes of a request; none if it is repeated. The draft of a rehearsal has no name.

    Raises:
        NotFoundError: the source has no services.
        InvalidInputError: it cannot be copied, or not under that name.
        ConflictError: it is being deployed, the name is taken, or there are too many clones.
    """
    if (known := state.clones.get(draft.id)) is not None:
        if (known.source, known.rehearsal is None) != (draft.source, draft.rehearsal is None):
            raise InvalidInputError(f"clone {draft.id} belongs to another request")
        return []
    release = origin.release if origin else None
    _check_source(state, draft.source, needs_release=release is None)
    release = release or objects.release_of(state, draft.source)
    objects.check_is_confined(state, draft.source, release)
    members = release.members
    clone = _rehearsal(state, draft, members) if draft.rehearsal else _named(state, draft, replaces)
    if not clone.replaces_id:
        _check_limits(state, clone)
    capture, warnings = objects.captured(state, clone, release, new_id)
    data = volumes.start(state, clone, origin, now, new_id)
    age = release.warnings if release.is_earlier else _age_warnings(state, clone, data.data_at)
    warnings = (*draft.warnings, *data.warnings, *age, *warnings)
    clone = replace(
        clone,
        source_release=release.number,
        source_digest=objects.source_digest(state, clone.source),
        capture=capture,
        restore_id=data.restore_id,
        data_at=data.data_at,
        copied_from=data.copied_from,
        backup_id=origin.backup.id if isinstance(origin, volumes.FromBackup) else "",
        warnings=tuple(first_warnings(warnings, WARNINGS_MAX)),
    )
    # No index keeps names unique, so the cluster's version orders concurrent requests.
    order = [Update(object=one) for one in state.clusters.values()]
    return [Create(object=clone), *data.changes, *order]


def _check_source(state: State, source: str, *, needs_release: bool) -> None:
    if needs_release and not services_of(state, source):
        raise NotFoundError(f"nothing found in stack: {source}", hint="deploy it first")
    if clone := state.clone_named(source):
        if clone.rehearsal:
            raise InvalidInputError(f"stack {source} is a rehearsal", hint=f"clone {clone.source}")
        _check_ready(state, clone)
    if needs_release:
        _check_no_release(state, source)


def _check_no_release(state: State, stack: str) -> None:
    for latest in history_of(state, stack)[-1:]:
        if latest.outcome is Outcome.PENDING:
            raise ConflictError(
                f"release {latest.number} of stack {stack} is in progress",
                hint="try again when it has ended",
            )


def _check_ready(state: State, clone: Clone) -> None:
    if clone.phase is ClonePhase.COPYING or transitions.successor(state, clone):
        raise ConflictError(
            f"stack {clone.name} is being copied", hint="try again when it is ready"
        )
    if transitions.is_being_removed(clone):
        raise ConflictError(
            f"stack {clone.name} is being removed", hint="try again when it is gone"
        )


def _check_limits(state: State, clone: Clone) -> None:
    """A dead host must not block the rehearsals of CI, so clones that only wait for one have a limit of their own."""
    present = [one for one in state.clones.values() if one.stack_names]
    awaited = {one.id: nodes for one in present if (nodes := _awaited_nodes(state, one))}
    counted = [one for one in present if one.id not in awaited]
    if len(awaited) >= UNREMOVED_MAX:
        hosts = sorted({name_of_node(state, key) for nodes in awaited.values() for key in nodes})
        raise ConflictError(
            f"{len(awaited)} removed clones have volumes on nodes that are down: {and_more(hosts)}",
            hint="start the nodes, or remove them with `swarmctl node rm`",
        )
    rehearsals = [one for one in counted if one.rehearsal and one.source == clone.source]
    if clone.rehearsal and len(rehearsals) >= REHEARSALS_MAX:
        raise ConflictError(
            f"stack {clone.source} has {REHEARSALS_MAX} rehearsals already",
            hint="wait for one to end, or remove a kept one with `swarmctl stack rm`",
        )
    if len(counted) >= CLONES_MAX:
        raise ConflictError(f"a swarm can have at most {CLONES_MAX} clones", hint="remove one")


def _awaited_nodes(state: State, clone: Clone) -> set[str]:
    """The nodes that have the volumes of a removed clone, if all of them are down."""
    nodes = volumes.remaining(state, clone) if transitions.is_being_removed(clone) else set()
    return nodes if all(is_node_lost(state, one) for one in nodes) else set()


def _age_warnings(state: State, clone: Clone, data_at: float) -> Iterator[str]:
    deployed_at = max(current_revision(one).created_at for one in services_of(state, clone.source))
    if 0 < data_at < deployed_at:
        yield (
            f"the data is older than the last deploy of stack {clone.source}: "
            "the copy gets the current release, and runs the migrations that the data lacks"
        )


# ------------------------------------------------------------------------------------------- names


def _named(state: State, draft: Clone, replaces: bool) -> Clone:  # noqa: FBT001 - of the request
    check_stack_name(name := draft.name)
    old = state.clone_named(name)
    if old is None:
        if conflict := _conflict(name, _names_in_use(state)):
            raise ConflictError(conflict, hint="choose another name")
        return draft
    if old.source != draft.source or old.rehearsal:
        what = "a rehearsal" if old.rehearsal else "a clone"
        raise ConflictError(f"stack {name} is {what} of {old.source}", hint="choose another name")
    _check_ready(state, old)
    if not replaces:
        raise ConflictError(
            f"stack {name} is a clone of {old.source} already", hint="`--replace` refreshes it"
        )
    if pending_release(state, name) not in (None, state.releases.get(old.release_id)):
        _check_no_release(state, name)
    if is_enabled(state.cluster(), GUARDS):
        draft = replace(draft, first_id=old.log_owner)
    return replace(draft, replaces_id=old.id, replaced_ids=_ids_of_volumes(state, old))


def _ids_of_volumes(state: State, old: Clone) -> tuple[str, ...]:
    """The ids that the volumes of a clone carry."""
    carried = {one.clone_id for one in state.copies.values()}
    carried.update(one.facts.clone_id for one in state.copies.values() if one.facts)
    return (old.id, *(one for one in old.replaced_ids if one in carried))


def _rehearsal(state: State, draft: Clone, members: Sequence[Member]) -> Clone:
    """The draft with the next number whose name is free."""
    assert draft.rehearsal  # noqa: S101 - the caller has checked it
    source = draft.source
    others = state.clones_by_source.of(source)
    longest = max(len(Naming(source, "").of(one.name)) for one in members)
    last = max((one.rehearsal.number for one in others if one.rehearsal), default=0)
    in_use, conflict = _names_in_use(state), ""
    for number in range(last + 1, last + 1 + CLONES_MAX):
        suffix = f"-rehearsal-{number}"
        room = NAME_MAX_CHARACTERS - longest - len(suffix)
        length = max(room - _SPARE_CHARACTERS, min(room, _PREFIX_CHARACTERS_MIN), 1)
        # With an underscore, the names of `shop_eu-rehearsal-1` would be among those of `shop`.
        name = source[:length].replace("_", "-") + suffix
        if not (conflict := _conflict(name, in_use)):
            return replace(draft, name=name, rehearsal=replace(draft.rehearsal, number=number))
    raise ConflictError(f"no name is free for a rehearsal of stack {source}: {conflict}")


def _names_in_use(state: State) -> tuple[set[str], set[str]]:
    """The names of all stacks, and of all services and volumes."""
    stacks = {*state.stacks, *state.clones_by_name.keys(), *map(stack_of, state.services.values())}
    stacks.update(map(objects.owner_of, objects.all_objects(state)))
    copies = [one for one in state.copies.values() if not (one.facts and one.facts.is_missing)]
    stacks.update(one.facts.stack for one in copies if one.facts)
    names = {one.name for one in copies} | {one.spec.name for one in state.services.values()}
    return stacks - {""}, names


def _conflict(name: str, in_use: tuple[set[str], set[str]]) -> str:
    """Why a new stack cannot have a name; "" if it can. Names of services conflict regardless of case."""
    own, (stacks, names) = f"{name.casefold()}_", in_use
    for stack in sorted(stacks):
        other = f"{stack.casefold()}_"
        if own == other:
            return f"stack {stack} already exists, or has left volumes, secrets or its protection"
        if own.startswith(other) or other.startswith(own):
            return f"the names in stack {name} could not be told from those in stack {stack}"
    taken = min((one for one in names if one.casefold().startswith(own)), default="")
    return taken and f"stack {name} would take over the service or volume {taken}"


# ---------------------------------------------------------------------------------------- releases


def on_release(state: State, clone: Clone, draft: Release) -> tuple[Release, list[Change]]:
    """A release that a client starts on a clone. The first one of a rehearsal decides its outcome.

    Raises:
        ConflictError: the clone is not ready, or rehearses another release.
    """
    _check_ready(state, clone)
    rehearsal = clone.rehearsal
    if rehearsal is None or rehearsal.outcome is not Outcome.PENDING:
        return draft, [Update(object=clone)]  # it is not removed meanwhile
    if rehearsal.release_id or draft.is_rollback:
        raise ConflictError(
            f"stack {clone.name} is a rehearsal in progress, which tries one deploy"
        )
    tried = replace(clone, rehearsal=replace(rehearsal, release_id=draft.id))
    # A rollback would remove the new services that have failed, and their logs with them.
    return replace(draft, is_atomic=False), [Update(object=tried)]


def deployed(state: State, clone_id: str, release_id: str, start: Sequence[Change]) -> Change:
    """Records that the release which ``start`` creates follows a rehearsal.

    Raises:
        NotFoundError: there is no such rehearsal.
        ConflictError: it has not succeeded, or the source has changed since.
    """
    created = (one.object for one in start if isinstance(one, Create))
    release = next(one for one in created if isinstance(one, Release) and one.id == release_id)
    clone = find(state, clone_id)
    rehearsal = clone.rehearsal
    if rehearsal is None or clone.source != release.stack:
        raise NotFoundError(f"stack {release.stack} has no rehearsal {clone_id}")
    if rehearsal.outcome is not Outcome.SUCCEEDED:
        raise ConflictError(f"rehearsal {clone.name} has not succeeded")
    if objects.source_digest(state, clone.source) != clone.source_digest:
        raise ConflictError(
            f"stack {clone.source} has changed since rehearsal {clone.name} copied it",
            hint="rehearse the release again",
        )
    rehearsal = replace(rehearsal, deployed_as=release.number, deployed_id=release.id)
    return Update(object=replace(clone, rehearsal=rehearsal))


def check_images(state: State, release_id: str, changes: Sequence[Change]) -> None:
    """Refuses a write of a rehearsed release that gives a service another image than the rehearsed one.

    Raises:
        ConflictError: it does.
    """
    release = state.releases.get(release_id)
    for clone in state.clones_by_source.of(release.stack) if release else ():
        if clone.rehearsal is None or clone.rehearsal.deployed_id != release_id:
            continue
        for change in changes:
            if isinstance(change, Create | Update) and isinstance(change.object, Service):
                _check_image(state, clone, clone.rehearsal.images, change.object)


def _check_image(state: State, clone: Clone, images: Mapping[str, str], service: Service) -> None:
    name, before = service.spec.name, state.services.get(service.id)
    image = transitions.image_of_service(service)
    if stack_of(service) != clone.source or (
        before and transitions.image_of_service(before) == image
    ):
        return
    rehearsed = images.get(Naming(clone.source, clone.name).of(name))
    if rehearsed is None or (rehearsed and image and image != rehearsed):
        raise ConflictError(
            f"service {name} would get an image that rehearsal {clone.name} has not run",
            hint="rehearse the release again",
        )


# ----------------------------------------------------------------------------------------- the end


def renewed(clone: Clone) -> list[Change]:
    """Renews the lease of a rehearsal that still needs its client."""
    return [Update(object=clone)] if transitions.is_leased(clone) else []


def ended(state: State, clone: Clone, reason: str, now: float) -> list[Change]:
    """The client of a rehearsal is done with it.

    Raises:
        InvalidInputError: it is no rehearsal.
    """
    if clone.rehearsal is None:
        raise InvalidInputError(
            f"stack {clone.name} is no rehearsal", hint="use `swarmctl stack rm`"
        )
    after = transitions.released(state, clone, reason or "ended by its client", now)
    return [] if after == clone else [Update(object=after)]


def on_stack_removal(state: State, clone: Clone, now: float) -> list[Change]:
    """``stack rm`` ends a rehearsal, also a kept one, and cancels a first copy. Both lose their volumes.

    Raises:
        ConflictError: the clone is being replaced.
    """
    is_copying = clone.phase is ClonePhase.COPYING
    if transitions.successor(state, clone) or (is_copying and clone.replaced_ids):
        _check_ready(state, clone)
    if not (is_copying or (clone.rehearsal and clone.phase is ClonePhase.READY)):
        return []
    after = transitions.failed(state, clone, transitions.STACK_REMOVED, now)
    return [Update(object=replace(after, phase=ClonePhase.REMOVING))]
