"""Admission control: checks the changes that a request of a restricted credential would store. Pure."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from common.access.caller import Caller, needs_admin, needs_grant
from common.access.grants import Grant
from common.access.refusals import collected, raise_combined
from common.errors import ForbiddenError, InvalidInputError, NotFoundError
from common.model.config import Config
from common.model.network import NODE_NETWORKS, Network
from common.model.routes import RouteHost
from common.model.secret import Secret
from common.model.service import Outcome, PinnedImage, Service, ServiceSpec
from common.model.stack import STACK_LABEL, Member, Release, Rewind, Stack
from common.model.standby import Standby
from common.model.task import Task
from common.model.volume import VolumeCopy, VolumeGuard, VolumeMove
from common.privileges import Privilege
from common.services.depends_on import known_dependencies
from common.services.jobs import stack_of
from common.services.revisions import current_revision, last_good_revision, spec_of
from common.services.service_volumes import mounts_volumes
from common.services.volume_labels import keeps_anonymous_volumes
from manager.orchestrator.spec_changes import Difference, auth_of, difference, image_of
from manager.security.policy import clones
from manager.security.policy.images import ImageClaim, follows_own_tag, image_claims
from manager.security.policy.ownership import GRANT_OF, Ownership, owner_of
from manager.security.policy.rules import Subject, subject_of
from manager.security.policy.scope import controls
from manager.security.policy.specs import check_spec, is_allowed, refusals_of
from manager.services.stacks.history import history_of, numbered, saved_spec, services_of
from manager.services.stacks.rewound import members_of
from manager.store.changes import Change, Create, Delete, Update
from manager.store.kinds import KINDS, StoredObject
from manager.store.state import State
from manager.volumes.standbys import source_copies

_Named = Service | Secret | Config | Network
_WRITABLE: Final = (Service, Task, Secret, Config, Network, Stack, Release, VolumeCopy, VolumeMove)
"""The kinds of objects that the role ``deploy`` can write, beside those of ``clones``."""


@dataclass(frozen=True, slots=True)
class Admitted:
    """The changes to propose, once the images are confirmed."""

    changes: Sequence[Change]
    images: Sequence[ImageClaim]


def admit(state: State, caller: Caller, changes: Sequence[Change]) -> Admitted:
    """Checks the changes of one proposal by a caller that is not an administrator.

    Raises:
        ForbiddenError: one is not allowed.
        NotFoundError: its object is gone.
        InvalidInputError: it removes an object that another stack uses.
    """
    if not caller.is_confined:
        raise needs_admin(caller, "requests that change the swarm")
    ownership = clones.admit_start(Ownership(state, caller), changes)
    admitted: list[Change] = []
    images: list[ImageClaim] = []
    for change in changes:
        is_of_route = bool(admitted) and _opens_own_paths(ownership, change)
        if (
            is_of_route
            or _deletes_own_standby(change, admitted)
            or clones.admits(ownership, change, changes)
        ):
            admitted.append(change)
            continue
        old, new = _effect(ownership, change)
        is_rewind = any(isinstance(item, Release) and item.locks_stack for item in (old, new))
        if is_rewind and not ownership.has(Grant.PRIVILEGE, Privilege.REWIND):
            raise needs_grant(caller, "stack rewind", Grant.PRIVILEGE, Privilege.REWIND)
        if isinstance(new, Release) and old is None:
            _check_rollback(ownership, new, changes)
        if not (admitted and _is_requested_restart(old, new, changes[0])):
            images += check_write(ownership, old, new)
        if isinstance(new, Service) and isinstance(change, (Create, Update)):
            guarded = _guarded(ownership, old, new)
            admitted.append(change if guarded is new else replace(change, object=guarded))
        else:
            admitted.append(change)
    return Admitted(admitted, images)


def _opens_own_paths(ownership: Ownership, change: Change) -> bool:
    """Whether it only forgets or expires protected paths of the caller's stack, as the removal of a route does."""
    if not (isinstance(change, Update) and isinstance(new := change.object, RouteHost)):
        return False
    old = ownership.state.route_hosts.get(new.id)
    if old is None or old.stack not in ownership.stacks:
        return False
    known = {(path.path, path.digests) for path in old.protected_paths}
    kept = tuple(path for path in new.protected_paths if (path.path, path.digests) in known)
    # An outdated change is refused by the store, and then decided again.
    return 0 < new.version < old.version or new == replace(old, protected_paths=kept)


def _deletes_own_standby(change: Change, admitted: Sequence[Change]) -> bool:
    """Whether it deletes a standby, after the caller was allowed to write a copy of each of its volumes."""
    if not (isinstance(change, Update) and isinstance(standby := change.object, Standby)):
        return False
    written = (earlier.object for earlier in admitted if isinstance(earlier, Update))
    names = {copy.name for copy in written if isinstance(copy, VolumeCopy)}
    deleted = {volume.name for volume in standby.deleting}
    return standby.is_deleted_by_user and bool(deleted) and deleted <= names


def _effect(
    ownership: Ownership, change: Change
) -> tuple[StoredObject | None, StoredObject | None]:
    """The object before and after a change."""
    new: StoredObject | None
    match change:
        case Create(object=new) if type(new) in _WRITABLE:
            return None, new
        case Update(object=new) if type(new) in _WRITABLE:
            kind, key = type(new), change.object.id
        case Delete(table=table, id=key) if table in KINDS and KINDS[table].model in _WRITABLE:
            kind, new = KINDS[table].model, None
        case _:
            raise needs_admin(ownership.caller, "this kind of change")
    old = ownership.state.table(kind).get(key)
    if old is None:
        raise NotFoundError(f"{kind.__name__.lower()} {key} not found")
    return old, new


def check_write(
    ownership: Ownership, old: StoredObject | None, new: StoredObject | None
) -> list[ImageClaim]:
    """Checks that the caller may create, update or delete one object; raises as ``admit``."""
    if old is not None and not ownership.owns(old):
        raise _not_its_own(ownership, old)
    if isinstance(new, Secret | Config | Network) and ownership.owns(new):
        refusals: list[ForbiddenError] = []
        with collected(refusals):
            _check_identity(ownership, old, new)
        with collected(refusals):
            check_spec(Subject(ownership, new.spec.name, owner_of(new) or ""), new.spec)
        raise_combined(refusals)
    elif isinstance(new, _Named):
        _check_identity(ownership, old, new)
    elif new is not None and not ownership.owns(new):
        raise _not_its_own(ownership, new)
    if isinstance(old, Service) and not (isinstance(new, Service) and _only_scales(old, new)):
        _check_replaceable(ownership, old)
    match new:
        case Service():
            _check_backup_secrets(ownership, new)
            return [*_check_service(ownership, old, new)]
        case VolumeCopy() | VolumeMove():
            _check_volume_users(ownership, new)
        case None if old is not None:
            _check_unused(ownership, old)
        case _:
            pass
    return []


def check_network_references(state: State, caller: Caller, spec: ServiceSpec) -> None:
    """Refuses networks by the names that the client gave, whether they exist or not."""
    ownership = Ownership(state, caller)
    visible = ownership.visible_state()
    refusals: list[ForbiddenError] = []
    for one in spec.task_template.networks or spec.networks:
        target = one.target
        if target in NODE_NETWORKS or ownership.owns_name(target):
            continue
        try:
            visible.find_network(target)
        except NotFoundError:
            if not ownership.has(Grant.NETWORK, target):
                subject = Subject(ownership, spec.name, "")
                what = f"the network {target} (TaskSpec.Networks)"
                refusals.append(subject.refusal(Grant.NETWORK, target, what))
    raise_combined(refusals)


# --------------------------------------------------------------------------------------- ownership


def _not_its_own(ownership: Ownership, item: StoredObject) -> ForbiddenError:
    name = f" {item.spec.name}" if isinstance(item, _Named) and ownership.sees(item) else ""
    kind = "volume" if isinstance(item, VolumeCopy | VolumeMove) else type(item).__name__.lower()
    return ForbiddenError(
        f"credential {ownership.caller.name} is not allowed to change the {kind}{name}: it is outside of its stacks",
        hint=f"its stacks are {', '.join(ownership.stacks)}",
    )


def _check_identity(ownership: Ownership, old: StoredObject | None, new: _Named) -> None:
    """A new object has the label and the name of one of the caller's stacks, and keeps its stack."""
    caller, name = ownership.caller, new.spec.name
    what = f"the {type(new).__name__.lower()} {name}"
    if not ownership.owns(new):
        raise ForbiddenError(
            f"credential {caller.name} is not allowed to write {what} outside of its stacks",
            hint=f"set the label {STACK_LABEL}={ownership.example_stack}",
        )
    if isinstance(old, _Named):
        if owner_of(old) != owner_of(new):
            raise needs_admin(caller, f"another value of the label {STACK_LABEL} on {what}")
    elif not ownership.may_take_name(name) and _source_of(ownership, new) is None:
        grant = GRANT_OF.get(type(new))
        if grant is None:
            raise ForbiddenError(
                f"credential {caller.name} is not allowed to use the name of {what}",
                hint=f"it must begin with {ownership.example_stack}_, and not with the name of a longer stack",
            )
        if not ownership.has(grant, name):
            raise needs_grant(caller, f"the name of {what}", grant, name)


def _source_of(ownership: Ownership, item: StoredObject) -> Service | None:
    """The caller's service that a one-off command was derived from."""
    status = item.job_status if isinstance(item, Service) else None
    if status is None or status.one_off is None:
        return None
    source = ownership.state.services.get(status.one_off.service_id)
    return source if source is not None and ownership.owns(source) else None


def _check_unused(ownership: Ownership, item: StoredObject) -> None:
    """The store's own refusal would name the services."""
    state = ownership.state
    if isinstance(item, Secret | Config | Network):
        uses = (
            state.services_using_secret,
            state.services_using_config,
            state.services_using_network,
        )
        if not all(ownership.owns(user) for users_of in uses for user in users_of(item.id)):
            kind = type(item).__name__.lower()
            raise InvalidInputError(f"{kind} {item.spec.name} is in use by another stack")


def _check_backup_secrets(ownership: Ownership, service: Service) -> None:
    """They open the backups of all stacks, so no grant covers them."""
    config, container = ownership.state.backup.config(), service.spec.task_template.container_spec
    for one in container.secrets if config and container else ():
        if config is not None and one.secret_id in config.spec.secret_ids:
            raise needs_admin(ownership.caller, f"the secret {one.secret_name}, which backups use")


def _check_volume_users(ownership: Ownership, item: VolumeCopy | VolumeMove) -> None:
    """A move, or the choice of a copy, restarts the services that mount the volume."""
    for name in (item.name,) if isinstance(item, VolumeCopy) else item.volumes:
        if not all(map(ownership.owns, ownership.state.volumes.services_mounting(name))):
            raise needs_admin(ownership.caller, f"the volume {name}, which another stack mounts")


# ---------------------------------------------------------------------------------------- services


def _check_service(
    ownership: Ownership, old: StoredObject | None, new: Service
) -> Iterator[ImageClaim]:
    before = old if isinstance(old, Service) else None
    if before is None or not _only_scales(before, new):
        subject = subject_of(ownership, new)
        refusals = refusals_of(subject, new.spec)
        with collected(refusals):
            yield from image_claims(subject, new, before or _source_of(ownership, new))
        raise_combined(refusals)
    if before is not None and _starts_rollout(before, new):
        _check_last_good(ownership, new)


def _starts_rollout(old: Service, new: Service) -> bool:
    before, after = current_revision(old), current_revision(new)
    is_same = (before.number, before.outcome) == (after.number, after.outcome)
    return after.outcome is Outcome.PENDING and not is_same


def _check_last_good(ownership: Ownership, service: Service) -> None:
    """A rollout that fails or pauses starts tasks of the last good revision."""
    good = last_good_revision(service)
    if good is None:
        return
    spec = spec_of(service, good)
    is_image_locked = image_of(spec) == image_of(service.spec) and not controls(ownership, service)
    if not is_image_locked:
        _check_restorable(subject_of(ownership, service), spec, good.image)


def _only_scales(old: Service, new: Service) -> bool:
    """Whether the tasks stay as they are, apart from their number and a restart: that needs no grant."""
    return _is_same(old, new.spec, current_revision(new).image)


def _is_same(service: Service, spec: ServiceSpec, image: PinnedImage) -> bool:
    old = service.spec
    if current_revision(service).image.digest != image.digest:
        return False
    if spec is old:
        return True
    template = replace(spec.task_template, force_update=old.task_template.force_update)
    unscaled = replace(spec, mode=old.mode, task_template=template)
    return difference(old, unscaled) is Difference.NONE and auth_of(old) == auth_of(spec)


def _check_replaceable(ownership: Ownership, service: Service) -> None:
    """Once such a service is replaced, the caller could rebuild its image and provoke an automatic rollback."""
    _check_restorable(subject_of(ownership, service), service.spec, current_revision(service).image)


def _check_restorable(subject: Subject, spec: ServiceSpec, image: PinnedImage) -> None:
    """The leader may restore a spec beyond the caller's grants, unless the caller can build its image."""
    if follows_own_tag(subject, spec, image.digest):
        check_spec(subject, spec.task_template)


def _is_requested_restart(
    old: StoredObject | None, new: StoredObject | None, first: Change
) -> bool:
    """Whether a service of any stack is restarted because its own label asks for it when the first one changes."""
    cause = first.object if isinstance(first, Update) else None
    if not (isinstance(old, Service) and isinstance(new, Service) and isinstance(cause, Service)):
        return False
    found = known_dependencies(old.spec.labels)
    is_requested = any(one.restart and one.service == cause.spec.name for one in found)
    return is_requested and old.spec.mode == new.spec.mode and _only_scales(old, new)


def _guarded(ownership: Ownership, old: StoredObject | None, new: Service) -> Service:
    """The service with the caller's present rights to volumes, unless an administrator's spec stays as it is."""
    if not (mounts_volumes(new.spec.task_template) or keeps_anonymous_volumes(new.spec.labels)):
        return new
    if isinstance(old, Service) and _only_scales(old, new):
        is_its_own = ownership.owns(new) and is_allowed(subject_of(ownership, new), new.spec)
        if old.volume_guard is None or not is_its_own:
            return new
    guard = VolumeGuard(
        stacks=tuple(dict.fromkeys((*ownership.caller.lasting_stacks, stack_of(new)))),
        granted=ownership.caller.rights.grants.get(Grant.VOLUME, ()),
        allows_options=ownership.has(Grant.PRIVILEGE, Privilege.VOLUME_OPTIONS),
    )
    return replace(new, volume_guard=guard)


def _rewound(ownership: Ownership, rewind: Rewind) -> Sequence[Member]:
    """The services that a rewind writes, if the caller owns its volumes."""
    state, caller = ownership.state, ownership.caller
    for group in rewind.groups:
        if not all(map(ownership.owns, source_copies(state, state.standbys[group.standby_id]))):
            raise needs_admin(caller, "a rewind of volumes that are not the stack's own")
    return members_of(state, state.periods[rewind.period_id])


def _check_rollback(ownership: Ownership, release: Release, changes: Sequence[Change]) -> None:
    """The leader restores the specs of a stack later, so they are checked when a release that may do so starts."""
    if not (release.is_rollback or release.is_atomic):
        return
    state, is_requested = ownership.state, release.is_rollback and not release.undoes
    written = (one.object for one in changes if isinstance(one, Create | Update))
    history = [one for one in written if isinstance(one, Release)]
    target = numbered([*history, *history_of(state, release.stack)], release.previous)
    unchanged = set()
    refusals: list[ForbiddenError] = []
    members = target.members if target else ()
    for member in _rewound(ownership, release.rewind) if release.rewind else members:
        spec, present = saved_spec(state, member), state.service_named(member.name)
        subject = Subject(ownership, member.name, release.stack)
        if spec is None or (present and _is_same(present, spec, member.image)):
            unchanged.add(member.name)
            continue
        with collected(refusals):
            if is_requested:
                check_spec(subject, spec)
            else:
                _check_restorable(subject, spec, member.image)
    for service in services_of(state, release.stack) if is_requested else ():
        if service.spec.name not in unchanged:
            with collected(refusals):
                _check_replaceable(ownership, service)
    raise_combined(refusals)
