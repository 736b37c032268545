"""The writes of a rollback of a stack, which return its services to those of a good release. Pure."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from common.model.container_spec import ContainerSpec
from common.model.service import JobStatus, Outcome, Replicated, Service, ServiceSpec
from common.model.stack import STACK_LABEL, Member, PendingWrite, Release
from common.model.task import with_registry_auth
from common.routes.labels import plain_routes
from common.services.jobs import stack_of
from common.services.revisions import current_revision, is_paused, revision_numbered, spec_of
from common.services.scaling import autoscale_of, shown_spec
from common.text.warning_lists import first_warnings
from manager.orchestrator import runs, transitions
from manager.orchestrator.kept_routes import Settled
from manager.orchestrator.schedules import suspension_warnings
from manager.orchestrator.spec_changes import Difference, auth_of, difference
from manager.services.setting_warnings import (
    handover_warnings,
    ineffective_warnings,
    password_warnings,
)
from manager.services.stacks import rewound, settings
from manager.services.stacks.history import (
    file_settings_of,
    history_of,
    numbered,
    saved_spec,
    services_of,
    why_member_not_restorable,
)
from manager.store.state import State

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
    yield from _mount_warnings(service.spec, spec) if service else ()
    yield from suspension_warnings(merged.spec)
    yield from merged.warnings
    yield from ineffective_warnings(state.cluster(), merged.spec)


def _mount_warnings(present: ServiceSpec, earlier: ServiceSpec) -> Iterator[str]:
    old, new = (spec.task_template.container_spec or ContainerSpec() for spec in (earlier, present))
    sources = {mount.target: mount.source for mount in old.mounts}
    for mount in new.mounts:
        if mount.source and not mount.read_only and sources.get(mount.target) != mount.source:
            yield (
                f"service {present.name} gets {sources.get(mount.target) or 'no lasting storage'} at {mount.target} "
                f"again, and the files in {mount.source} are not copied"
            )


def pending_writes(state: State, release: Release) -> list[PendingWrite]:
    """What is left of a rollback. It is derived from the history, so that a leader of any release can continue it."""
    history, target = history_of(state, release.stack), _target_of(state, release)
    if release.rewind:
        period = state.periods[release.rewind.period_id]
        target = replace(target, members=rewound.members_of(state, period))
    done = {member.name for member in release.members} - set(release.staged)
    found = [
        _write_of(state, member)
        for member in target.members
        if member.name not in done and not why_member_not_restorable(state, release.stack, member)
    ]
    names = {member.name.casefold() for member in target.members}
    later = {m.service_id for one in history if one.number > release.previous for m in one.members}
    return found + [
        PendingWrite(name=service.spec.name, service_id=service.id, is_removal=True)
        for service in services_of(state, release.stack)
        if (release.rewind or service.id in later) and service.spec.name.casefold() not in names
    ]


def _target_of(state: State, release: Release) -> Release:
    """The rollback of a first release returns to a stack without services."""
    if release.rewind:
        return replace(release, members=state.periods[release.rewind.period_id].members)
    found = numbered(history_of(state, release.stack), release.previous)
    return found or Release(id="", stack=release.stack, number=0)


def _write_of(state: State, member: Member) -> PendingWrite:
    service = state.service_holding_name(member.name)
    return PendingWrite(
        name=member.name,
        service_id=service.id if service else "",
        revision=member.revision if service and service.id == member.service_id else 0,
        spec=saved_spec(state, member),
        image=member.image,
        volume_guard=member.volume_guard,
    )


def submitted(state: State, release: Release) -> Release:
    """A service that could not be restored makes the rollback fail, after all others have been written."""
    done = {one.name for one in release.members}
    left = next((one for one in _target_of(state, release).members if one.name not in done), None)
    if left is None:
        return replace(release, is_submitted=True)
    reason = f"service {left.name}: {why_member_not_restorable(state, release.stack, left)}"
    return replace(release, outcome=Outcome.FAILED, reason=reason)


def with_settings(
    state: State, release: Release, spec: ServiceSpec, before: Service | None
) -> Settled:
    """A saved spec with the present settings."""
    target = _target_of(state, release)
    member = next(member for member in target.members if member.name == spec.name)
    merge, in_files = settings.from_release(state, target, member, spec, before)
    if release.rewind:
        merge = merge._replace(spec=rewound.with_present_passwords(state, merge.spec))
    return Settled(merge.spec, in_files or ())


def restored(
    state: State, write: PendingWrite, wanted: Settled, new_id: str, now: float
) -> Service:
    """The service after a rollback, no less guarded than it was in the release. With another mode it is a new one."""
    spec, before = wanted.spec, state.services.get(write.service_id)
    in_files = tuple(sorted(wanted.file_settings))
    if before and (type(before.spec.mode), before.spec.name) == (type(spec.mode), spec.name):
        after = runs.restored(before, _restored(state, before, write, spec, now), now)
        if in_files != file_settings_of(state, before):
            after = replace(after, file_settings=in_files)
    else:
        after = _recreated(state, transitions.created(new_id, spec, now, write.image), now)
        after = replace(after, file_settings=in_files)
    return replace(after, volume_guard=write.volume_guard or after.volume_guard)


def _recreated(state: State, service: Service, now: float) -> Service:
    """A job does not run again. In the first release of a clone, that holds for what has completed in its source."""
    clone = state.clone_named(stack_of(service))
    if clone is not None and clone.release_id == state.stacks[clone.name].release_ids[-1]:
        if service.spec.name not in clone.completed:
            return service
        service = replace(service, job_status=JobStatus())
    return runs.restored(None, service, now)


def _restored(
    state: State, service: Service, write: PendingWrite, spec: ServiceSpec, now: float
) -> Service:
    """The service with the spec and image of the release; tasks that have both already keep running."""
    tasks, current = state.tasks_of_service(service.id), current_revision(service)
    cause = "rollback of the stack"
    revision = revision_numbered(service, write.revision)
    image = revision.image if revision else write.image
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
