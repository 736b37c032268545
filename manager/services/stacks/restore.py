"""Carries out the rollback of a stack: returns its services to those of a good release. Pure."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from common.encoding.codec import encode
from common.model.service import JobStatus, Outcome, Replicated, Service, ServiceSpec
from common.model.stack import STACK_LABEL, Member, Release
from common.model.task import with_registry_auth
from common.routes.labels import plain_routes
from common.services.revisions import current_revision, is_paused, revision_numbered, spec_of
from common.services.scaling import autoscale_of, shown_spec
from common.services.written_data import may_share, written_data
from common.text.warning_lists import first_warnings
from manager.orchestrator import runs, transitions
from manager.orchestrator.schedules import suspension_warnings
from manager.orchestrator.spec_changes import Difference, auth_of, difference
from manager.services.setting_warnings import (
    handover_warnings,
    ineffective_warnings,
    password_warnings,
)
from manager.services.stacks import settings
from manager.services.stacks.history import (
    History,
    file_settings_of,
    member_of,
    numbered,
    saved_spec,
    services_of,
    why_member_not_restorable,
)
from manager.store.changes import Change, Create, Delete, Update
from manager.store.decision import Decision, NewId
from manager.store.state import State
from manager.volumes.protected_services import with_protection

SERVICES_PER_ENTRY_MAX: Final = 50
ENTRY_BYTES: Final = 1024 * 1024
"""The service that reaches this size is the last one in its entry."""
REMOVAL_DELAY_SECONDS: Final = 3.0
"""How long an automatic rollback leaves the services that it removes, so that the client can read their logs."""
WARNINGS_MAX: Final = 20


def warnings_of(state: State, target: Release | None) -> tuple[str, ...]:
    """What a user may not expect of a rollback to the release, with the command that changes it."""
    if target is None:
        return ()
    found = [text for one in target.members for text in _warnings(state, target, one)]
    return tuple(first_warnings(found, WARNINGS_MAX))


def with_present_settings(state: State, target: Release) -> Release:
    """The target for a leader of release 0.3.0, which restores the saved specs as they are."""
    members = (
        replace(one, spec=settings.from_release(state, target, one, one.spec)[0].spec)
        if one.spec
        else one
        for one in target.members
    )
    return replace(target, members=tuple(members))


def _warnings(state: State, target: Release, member: Member) -> Iterator[str]:
    spec, service = saved_spec(state, member), state.service_named(member.name)
    if spec is None:
        return
    merged = settings.from_release(state, target, member, spec)[0]
    hosts = {route.host for route in plain_routes(merged.spec.labels)}
    owners = {one.id: one.spec for host in sorted(hosts) for one in state.services_with_host(host)}
    for owner in owners.values():
        if owner.labels.get(STACK_LABEL) != target.stack:
            continue
        yield from password_warnings(owner, merged.spec)
        if owner.name != spec.name:
            yield from handover_warnings(owner, merged.spec)
    old, new = shown_spec(service).mode if service else None, spec.mode
    if (
        isinstance(old, Replicated)
        and isinstance(new, Replicated)
        and old != new
        and not autoscale_of(spec)
    ):
        yield (
            f"service {spec.name} is scaled from {old.replicas} back to {new.replicas}; "
            f"`swarmctl service scale {spec.name}={old.replicas}` undoes that"
        )
    yield from suspension_warnings(merged.spec)
    yield from merged.warnings
    yield from ineffective_warnings(state.cluster(), merged.spec)


def advance(state: State, history: History, now: float, new_id: NewId) -> Decision:
    """The next writes of the pending rollback. It is submitted when none is left."""
    release = history[-1]
    target = numbered(history, release.previous)
    wanted = target.members if target else ()
    done = {one.name for one in release.members}
    todo = [
        one
        for one in wanted
        if one.name not in done and not why_member_not_restorable(state, release.stack, one)
    ]
    names = {one.name for one in wanted}
    later = {m.service_id for one in history if one.number > release.previous for m in one.members}
    surplus = [
        service
        for service in services_of(state, release.stack)
        if service.id in later and service.spec.name not in names
    ]
    in_use = {what for service in surplus for what in _data_of(service.spec)}
    ready = [one for one in todo if not (in_use and _takes_over(state, one, in_use))]
    if target and ready:
        return Decision(changes=_restore_some(state, release, target, ready, now, new_id))
    due = release.created_at + REMOVAL_DELAY_SECONDS
    if surplus and release.undoes and now < due:
        return Decision(look_again_at=due)
    if surplus:
        leaving = surplus[:SERVICES_PER_ENTRY_MAX]
        deletes = [Delete(table="service", id=one.id) for one in leaving]
        records = settings.remembered(state, deletes)
        return Decision(changes=(*deletes, *records, Update(object=release)))
    return Decision(changes=(Update(object=_submitted(state, release, wanted)),))


def _takes_over(state: State, member: Member, in_use: set[str]) -> bool:
    """Whether the restored service would begin to write to data that is in use, as when a rename is undone.

    The other writer is then removed first: nodes take two services that exist together to share their data by design.
    """
    present = state.service_holding_name(member.name)
    gained = _data_of(saved_spec(state, member)) - _data_of(present.spec if present else None)
    return may_share(gained, in_use)


def _data_of(spec: ServiceSpec | None) -> set[str]:
    if spec is None or spec.mode == Replicated(replicas=0):
        return set()
    return written_data(spec.task_template.container_spec)


def _submitted(state: State, release: Release, wanted: Sequence[Member]) -> Release:
    """A service that could not be restored makes the rollback fail, after all others have been written."""
    done = {one.name for one in release.members}
    left = next((one for one in wanted if one.name not in done), None)
    if left is None:
        return replace(release, is_submitted=True)
    reason = f"service {left.name}: {why_member_not_restorable(state, release.stack, left)}"
    return replace(release, outcome=Outcome.FAILED, reason=reason)


def _restore_some(
    state: State,
    release: Release,
    target: Release,
    todo: Sequence[Member],
    now: float,
    new_id: NewId,
) -> tuple[Change, ...]:
    changes: list[Change] = []
    members, size = list(release.members), 0
    for member in todo[:SERVICES_PER_ENTRY_MAX]:
        spec, before = saved_spec(state, member), state.service_holding_name(member.name)
        assert spec is not None  # noqa: S101 - it is restorable
        merged, in_files = settings.from_release(state, target, member, spec)
        spec = merged.spec
        if before and (type(before.spec.mode), before.spec.name) == (type(spec.mode), spec.name):
            after = runs.restored(before, _restored(state, before, member, spec, now), now)
            if in_files != file_settings_of(state, before):
                after = replace(after, file_settings=in_files)
            after = _attributed(before, after, member, release)
            changes.append(Update(object=after))
        else:
            after = transitions.created(new_id(), spec, now, member.image)
            after = _recreated(state, release, after, now)
            after = _attributed(None, replace(after, file_settings=in_files), member, release)
            changes += [Delete(table="service", id=before.id)] if before else []
            changes.append(Create(object=after))
        members.append(member_of(after, current_revision(after), now))
        size += len(encode(after))
        if size >= ENTRY_BYTES:
            break
    changes += settings.remembered(state, changes)
    if state.protected_stacks.keys():
        changes = with_protection(state, changes)
    return (*changes, Update(object=replace(release, members=tuple(members))))


def _recreated(state: State, release: Release, service: Service, now: float) -> Service:
    """A job does not run again. In the first release of a clone, that holds for what has completed in its source."""
    clone = state.clone_named(release.stack)
    if clone is not None and clone.release_id == release.id:
        if service.spec.name not in clone.completed:
            return service
        service = replace(service, job_status=JobStatus())
    return runs.restored(None, service, now)


def _attributed(
    before: Service | None, after: Service, member: Member, release: Release
) -> Service:
    """The restored service with the author of the rollback, and no less guarded than it was in the release."""
    after = replace(after, volume_guard=member.volume_guard or after.volume_guard, sent_at=0.0)
    return transitions.authored(before, after, release.author, release.commit)


def _restored(
    state: State, service: Service, member: Member, spec: ServiceSpec, now: float
) -> Service:
    """The service with the spec and image of the release; tasks that have both already keep running."""
    tasks, current = state.tasks_of_service(service.id), current_revision(service)
    cause = "rollback of the stack"
    is_own = service.id == member.service_id
    revision = revision_numbered(service, member.revision) if is_own else None
    image = revision.image if revision else member.image
    if revision is not None:  # its credentials may have been renewed since
        auth = auth_of(spec_of(service, revision))
        spec = replace(spec, task_template=with_registry_auth(spec.task_template, auth))
    has_image = revision == current or current.image.digest == image.digest
    has_tasks = has_image and difference(service.spec, spec) in (
        Difference.NONE,
        Difference.SETTINGS,
    )
    if not has_tasks or current.outcome is Outcome.FAILED or is_paused(service):
        if revision is not None:
            service = transitions.rolled_back(service, tasks, now, to=revision.number, cause=cause)
        else:
            service = transitions.updated(service, spec, tasks, now, image=image, redeploys=True)
            if service.rollout.canaries:  # a rollback waits for no promotion
                number = current_revision(service).number
                service = transitions.rolled_back(service, tasks, now, to=number, cause=cause)
    if difference(service.spec, spec) is Difference.NONE:
        return service
    return transitions.updated(service, spec, tasks, now)
