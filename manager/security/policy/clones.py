"""Admission of the changes that start, renew and end a clone. Pure.

A credential may clone a stack whose volumes and secrets it could mount itself, so it needs no ``exec``.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from common.access.caller import needs_admin, needs_grant, needs_stack
from common.access.grants import Grant
from common.access.needed_grants import looks_like_rehearsal
from common.access.refusals import collected, raise_combined
from common.errors import ForbiddenError, NotFoundError
from common.model.clone import Capture, Clone, ClonePhase, Rehearsal
from common.model.container_spec import ContainerSpec
from common.model.restore import Restore, VolumeRestore
from common.model.service import Outcome
from common.model.stack import STACK_LABEL
from common.privileges import Privilege
from manager.security.policy.ownership import Ownership, owner_of
from manager.security.policy.rules import Subject
from manager.security.policy.specs import check_spec
from manager.services.stacks.history import saved, services_of
from manager.store.changes import Change, Create, Update

_ENDS: Final = (ClonePhase.FAILED, ClonePhase.REMOVING)


def check_stacks(ownership: Ownership, source: str, name: str) -> None:
    """Refuses a request before its errors can reveal another stack. ``name`` is "" for a rehearsal."""
    for stack in filter(None, (source, name)):
        if stack not in ownership.caller.lasting_stacks:
            raise needs_stack(ownership.caller, stack)
    if replaced := ownership.state.clone_named(name):
        _check_source(ownership, replaced)


def admit_start(ownership: Ownership, changes: Sequence[Change]) -> Ownership:
    """Checks the clones that the changes create, and returns the ownership that includes them."""
    for clone in _created(changes):
        check_stacks(ownership, clone.source, "" if clone.rehearsal else clone.name)
        if clone.rehearsal and not _is_new_rehearsal(ownership, clone, clone.rehearsal):
            raise needs_admin(ownership.caller, f"the rehearsal {clone.name}")
        _check_replaced(ownership, clone)
        if clone.allows_outbound:
            _check_outbound(ownership, clone)
        if clone.capture and clone.capture.is_earlier:
            _check_earlier_release(ownership, clone, clone.capture)
        else:
            _check_services(ownership, clone)
        _check_backup_secrets(ownership, clone)
        ownership = ownership.including(clone.name)
    return ownership


def admits(ownership: Ownership, change: Change, changes: Sequence[Change]) -> bool:
    """Checks a change of a clone or of its restore; False for any other change. ``admit_start`` has run."""
    state = ownership.state
    match change:
        case Create(object=Clone()):
            pass
        case Update(object=Clone() as new):
            _check_update(ownership, _stored(ownership, new.id), new)
        case Create(object=Restore(is_swarm=False, recovery_id="") as restore):
            return any(one.restore_id == restore.id for one in _created(changes))
        case Create(object=VolumeRestore() as volume):
            clone = next((c for c in _created(changes) if c.restore_id == volume.restore_id), None)
            if clone is None or volume.restore_id in state.restores:
                return False
            _check_volume(ownership, clone, volume)
        case Update(object=item) if item is state.cluster():  # it orders concurrent requests
            return any(_created(changes))
        case _:
            return False
    return True


def _created(changes: Sequence[Change]) -> Iterator[Clone]:
    for change in changes:
        if isinstance(change, Create) and isinstance(change.object, Clone):
            yield change.object


def _stored(ownership: Ownership, clone_id: str) -> Clone:
    found = ownership.state.clones.get(clone_id)
    if found is None or not ownership.sees(found):
        raise NotFoundError(f"clone {clone_id} not found")
    return found


def _check_source(ownership: Ownership, clone: Clone) -> None:
    """A credential for only the clone works on its data, but does not decide what it holds or reaches."""
    if clone.source not in ownership.stacks:
        raise needs_stack(ownership.caller, clone.source)


def _check_replaced(ownership: Ownership, clone: Clone) -> None:
    """It takes over only the clone of its name, and that one's volumes."""
    old = ownership.state.clone_named(clone.name)
    known = (old.id, *old.replaced_ids) if old else ()
    if clone.replaces_id != (old.id if old else "") or not set(clone.replaced_ids).issubset(known):
        raise needs_admin(ownership.caller, f"the place of another clone for {clone.name}")


def _check_outbound(ownership: Ownership, clone: Clone) -> None:
    """The clone of a clone is no way out of its confinement."""
    state = ownership.state
    for _ in state.clones:  # a removed source's name can be taken by a clone of its clone
        source = state.clone_named(clone.source)
        if source is None or source.allows_outbound:
            return
        _check_source(ownership, source)
        clone = source


def _is_new_rehearsal(ownership: Ownership, clone: Clone, rehearsal: Rehearsal) -> bool:
    """Its stack becomes the caller's, so it must be nobody else's."""
    state, name = ownership.state, clone.name
    is_used = name in state.stacks or services_of(state, name) or state.clone_named(name)
    return looks_like_rehearsal(name) and not is_used and rehearsal.outcome is Outcome.PENDING


def _check_services(ownership: Ownership, clone: Clone) -> None:
    """The leader writes them later. A clone has no ports or routes, so only the tasks' specs count."""
    members = saved(ownership.state, services_of(ownership.state, clone.source))
    refusals: list[ForbiddenError] = []
    for spec in filter(None, (one.spec for one in members)):
        with collected(refusals):
            check_spec(Subject(ownership, spec.name, clone.source), spec.task_template)
    raise_combined(refusals)


def _check_earlier_release(ownership: Ownership, clone: Clone, capture: Capture) -> None:
    """Today's grants apply to it. A secret may have been removed to keep it from the caller, so it stays removed."""
    state, copies = ownership.state, set(capture.object_ids.values())
    present = (
        state.secrets.get(key) or state.configs.get(key) or state.networks.get(key)
        for key in capture.object_ids
    )
    originals = (*filter(None, present), *capture.removed_originals)
    if capture.secrets or any(owner_of(item) != clone.source for item in originals):
        raise needs_admin(
            ownership.caller, f"a secret or config that stack {clone.source} no longer has"
        )
    for spec in filter(None, (member.spec for member in capture.members)):
        # The copies do not exist yet, and all its networks are copies.
        container = spec.task_template.container_spec or ContainerSpec()
        container = replace(
            container,
            secrets=tuple(ref for ref in container.secrets if ref.secret_id not in copies),
            configs=tuple(ref for ref in container.configs if ref.config_id not in copies),
        )
        networks = tuple(replace(ref, target="none") for ref in spec.task_template.networks)
        template = replace(spec.task_template, container_spec=container, networks=networks)
        check_spec(Subject(ownership, spec.name, clone.name), template)


def _check_backup_secrets(ownership: Ownership, clone: Clone) -> None:
    """The copy of such a secret could be mounted."""
    state = ownership.state
    config = state.backup.config()
    for secret in filter(None, map(state.secrets.get, config.spec.secret_ids if config else ())):
        if owner_of(secret) == clone.source:
            what = f"a copy of the secret {secret.spec.name}, which backups use"
            raise needs_admin(ownership.caller, what)


def _check_volume(ownership: Ownership, clone: Clone, volume: VolumeRestore) -> None:
    """The caller could mount the original, and the copy is the clone's."""
    caller, source = ownership.caller, volume.source
    is_for_clone = source and source.clone and source.clone.id == clone.id
    is_named = volume.name.startswith(f"{clone.name}_") and ownership.owns_volume(volume.name)
    if source is None or not (is_for_clone and is_named):
        raise needs_admin(caller, f"the volume {volume.name} for a clone")
    if ownership.has(Grant.VOLUME, source.volume):
        return
    state = ownership.state
    backup = state.backups.get(source.backup_id)
    saved = [one for one in (backup.volumes if backup else ()) if one.name == source.volume]
    stacks = {one.labels.get(STACK_LABEL, clone.source) for one in saved}
    copies = state.volumes.named(source.volume)
    stacks.update(one.facts.stack for one in copies if one.facts and one.facts.stack)
    has_options = any(one.facts and one.facts.options_digest for one in copies)
    if (
        not ownership.owns_volume(source.volume)
        or not stacks.issubset(ownership.stacks)
        or (has_options and not ownership.has(Grant.PRIVILEGE, Privilege.VOLUME_OPTIONS))
    ):
        raise needs_grant(
            caller, f"the data of volume {source.volume}", Grant.VOLUME, source.volume
        )


def _check_update(ownership: Ownership, old: Clone, new: Clone) -> None:
    """A client renews or ends a clone, and names the releases of a rehearsal. Only a release makes that succeed."""
    if 0 < new.version < old.version:
        return  # the store refuses an outdated change, and the handler decides again
    allowed = old
    if new.phase in _ENDS and old.phase is not ClonePhase.REMOVED:
        allowed = replace(
            old, phase=new.phase, error=new.error, capture=new.capture and old.capture
        )
    if old.rehearsal and new.rehearsal:
        release = ownership.state.releases.get(old.rehearsal.release_id)
        outcomes = (old.rehearsal.outcome, Outcome.FAILED, release and release.outcome)
        if new.rehearsal.outcome in outcomes:
            allowed = replace(allowed, rehearsal=new.rehearsal)
    if new != allowed:
        raise needs_admin(ownership.caller, f"this change of the clone {old.name}")
