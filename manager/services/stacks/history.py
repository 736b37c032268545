"""The history of a stack: what a good release saves, which one to return to, and what is kept. Pure."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

from common.encoding.codec import encode
from common.errors import InvalidInputError
from common.labels.validation import settings_in
from common.model.network import NODE_NETWORKS
from common.model.service import Outcome, Revision, Service, ServiceSpec
from common.model.stack import STACK_LABEL, Member, Release, StackPeriod
from common.model.task import TaskState
from common.services.jobs import slot_count
from common.services.revisions import (
    current_revision,
    is_paused,
    is_under_way,
    last_good_revision,
    revision_numbered,
    spec_of,
)
from manager.orchestrator.runs import have_all_completed
from manager.orchestrator.spec_changes import Difference, difference, image_of
from manager.store.state import State
from manager.volumes.migrations import is_undone

RELEASES_MAX: Final = 10
"""Per stack. The releases that a rollback would return to are kept in addition."""
SPECS_BYTES_MAX: Final = 1024 * 1024
"""Of one release. Services beyond it are restored from their own revisions, while they have them."""
History = Sequence[Release]
"""Oldest first."""


def history_of(state: State, name: str) -> list[Release]:
    """The releases of a stack, oldest first."""
    stack = state.stacks.get(name)
    return [state.releases[one] for one in stack.release_ids] if stack else []


def services_of(state: State, name: str) -> Collection[Service]:
    """The services of a stack, whichever client has created them."""
    return state.services_labelled(f"{STACK_LABEL}={name}")


def pending_release_id(state: State, name: str, revisions: Mapping[str, int]) -> str:
    """The id of the stack's pending release, if it has written all these revisions, by service id; else ""."""
    for latest in history_of(state, name)[-1:]:
        written = {one.service_id: one.revision for one in latest.members}
        if latest.outcome is Outcome.PENDING and revisions.items() <= written.items():
            return latest.id
    return ""


def goes_back(state: State, release: Release) -> bool:
    """Whether it is a rollback to users. The release that starts a clone is only written like one."""
    clone = state.clone_named(release.stack)
    return release.is_rollback and (clone is None or clone.release_id != release.id)


def is_good(release: Release) -> bool:
    """Whether a rollback can return to the release. After a rewind no other fits the data, even if it has failed."""
    if release.has_rewound:
        return release.outcome is not Outcome.PENDING
    return release.has_recovered or release.outcome in (Outcome.SUCCEEDED, Outcome.UNTESTED)


def last_good(history: History) -> Release | None:
    """The latest good release."""
    return next(filter(is_good, reversed(history)), None)


def previous_good(history: History) -> Release | None:
    """The good release before the last one, skipping those that changed nothing or have no services."""
    good = [one for one in history if is_good(one) and one.members]
    if not good:
        return None
    last = good.pop()
    first = last  # the last may have been scaled or suspended since, so it is not compared with its repetitions
    while first.is_unchanged and good:
        first = good.pop()
    others = (one for one in reversed(good) if not is_same(one.members, last.members))
    return next((one for one in others if not is_same(one.members, first.members)), None)


def numbered(history: History, number: int) -> Release | None:
    """The release with that number, if the history still has it."""
    return next((one for one in history if one.number == number), None)


def trimmed(history: History) -> list[Release]:
    """The history within its limit. Releases that changed nothing are dropped first, then the oldest."""
    needed = (last_good(history), previous_good(history), numbered(history, history[-1].previous))
    numbers = {one.number for one in needed if one is not None}
    ranked = sorted(history, key=lambda one: (not one.is_unchanged, one.number))
    numbers |= {one.number for one in (*ranked[-RELEASES_MAX:], *history[-2:])}
    return [one for one in history if one.number in numbers]


# ---------------------------------------------------------------------------------- saved services


def saved(
    state: State, services: Iterable[Service], own: Iterable[Member] = ()
) -> tuple[Member, ...]:
    """The services with their specs: those in ``own`` as they are, the others at their best known revision."""
    own_ids = {one.service_id for one in own}
    members, size = [], 0
    for service in sorted(services, key=lambda one: one.spec.name):
        revision = current_revision(service) if service.id in own_ids else best_revision(service)
        spec = spec_of(service, revision)
        fits = size + (spec_bytes := len(encode(spec))) <= SPECS_BYTES_MAX
        size += spec_bytes * fits
        member = member_of(service, revision)
        member = replace(member, image=revision.image, volume_guard=service.volume_guard)
        in_files = file_settings_of(state, service)
        members.append(replace(member, spec=spec if fits else None, file_settings=in_files))
    return tuple(members)


def file_settings_of(state: State, service: Service) -> tuple[str, ...]:
    """The settings that the files of a service's last deploy had. If that is unknown, none: a deploy then keeps all.

    Release 0.3.0 did not record them. The specs of its latest release tell, if that was a deploy that kept no
    settings: earlier releases include what commands have changed since.
    """
    if service.file_settings is not None:
        return service.file_settings
    history = history_of(state, service.spec.labels.get(STACK_LABEL, ""))
    for release in reversed(history):
        member = next((one for one in release.members if one.service_id == service.id), None)
        if member is not None and member.file_settings is not None:
            return member.file_settings
        if member is not None and member.spec is not None:
            is_last_deploy = release is history[-1] and not release.is_rollback
            is_of_files = is_last_deploy and not release.may_have_kept_settings
            return tuple(sorted(settings_in(member.spec.labels))) if is_of_files else ()
    return ()


def member_of(service: Service, revision: Revision, submitted_at: float = 0.0) -> Member:
    """A service in a release, without its spec."""
    return Member(
        name=service.spec.name,
        service_id=service.id,
        revision=revision.number,
        submitted_at=submitted_at,
        image_name=_image_name(spec_of(service, revision)),
    )


def image_name_of(state: State, member: Member) -> str:
    """The image of a service in a release; "" if release 0.2.0 recorded it, and its spec is gone."""
    spec = None if member.image_name else saved_spec(state, member)
    return _image_name(spec) if spec else member.image_name


def _image_name(spec: ServiceSpec) -> str:
    name = image_of(spec).partition("@")[0]
    return name if ":" in name.rpartition("/")[2] else image_of(spec)


def has_run_to_end(state: State, member: Member) -> bool:
    """Whether a service has run to its end, with the revision of the member."""
    service = state.services[member.service_id]
    if service.job_status is None:
        tasks = state.tasks_of_service(service.id)
        is_over = all(task.status.state > TaskState.RUNNING for task in tasks)
        return slot_count(service.spec.mode) != 0 and is_over and have_all_completed(service, tasks)
    revision = revision_numbered(service, member.revision)
    has_succeeded = revision is not None and revision.outcome is Outcome.SUCCEEDED
    return has_succeeded and not is_undone(service)


def best_revision(service: Service) -> Revision:
    """The current revision; the last good one while that is in doubt."""
    current = current_revision(service)
    is_doubtful = current.outcome is Outcome.FAILED or is_under_way(service) or is_paused(service)
    return (last_good_revision(service) if is_doubtful else None) or current


def is_same(one: Sequence[Member], other: Sequence[Member]) -> bool:
    """Whether two sets of saved services have the same specs and images."""
    return len(one) == len(other) and all(map(_is_same_service, one, other))


def _is_same_service(one: Member, other: Member) -> bool:
    is_same_revision = (one.service_id, one.revision) == (other.service_id, other.revision)
    if one.spec is None or other.spec is None:
        return is_same_revision
    has_same_image = is_same_revision or one.image.digest == other.image.digest
    return has_same_image and difference(one.spec, other.spec) is Difference.NONE


def saved_spec(state: State, member: Member) -> ServiceSpec | None:
    """The spec of a service in a good release, if it is still known."""
    service = state.services.get(member.service_id)
    revision = revision_numbered(service, member.revision) if service else None
    return member.spec or (spec_of(service, revision) if service and revision else None)


def objects_of(spec: ServiceSpec) -> Iterator[tuple[str, str, str]]:
    """The secrets, configs and networks that a spec refers to: kind, id and name."""
    container = spec.task_template.container_spec
    if container is not None:
        yield from (("secret", one.secret_id, one.secret_name) for one in container.secrets)
        yield from (("config", one.config_id, one.config_name) for one in container.configs)
    for network in (*spec.task_template.networks, *spec.networks):
        yield "network", network.target, network.target


def needed_ids(state: State, release: Release | StackPeriod | None) -> set[str]:
    """The ids of the secrets, configs and networks that a rollback to the release needs."""
    specs = (saved_spec(state, member) for member in (release.members if release else ()))
    return {key for spec in specs if spec is not None for _, key, _ in objects_of(spec)}


def archive_ids(state: State, history: History) -> set[str]:
    """The ids of the archives of all good releases. Like its images, shipped files are part of a release."""
    specs = (saved_spec(state, member) for one in history if is_good(one) for member in one.members)
    containers = (spec.task_template.container_spec for spec in specs if spec is not None)
    return {ref.config_id for one in containers if one for ref in one.configs if ref.is_archive}


def needed_by_services(services: Iterable[Service]) -> set[str]:
    """The ids of the secrets and configs that ``service rollback`` needs."""
    good = (last_good_revision(service) for service in services)
    specs = (revision.spec for revision in good if revision and revision.spec)
    return {key for spec in specs for kind, key, _ in objects_of(spec) if kind != "network"}


# ---------------------------------------------------------------------------------------- rollbacks


def why_not_writable(state: State, stack: str, spec: ServiceSpec) -> str:
    """Why a spec that was valid earlier can no longer be stored; "" if it can."""
    holder = state.service_holding_name(spec.name)
    if holder is not None and holder.spec.labels.get(STACK_LABEL) != stack:
        return "a service outside of the stack has its name"
    tables = {"secret": state.secrets, "config": state.configs, "network": state.networks}
    for kind, key, name in objects_of(spec):
        if key not in tables[kind] and key not in NODE_NETWORKS:
            return f"its {kind} {name} has been removed"
    return ""


def why_member_not_restorable(state: State, stack: str, member: Member) -> str:
    """Why a service of a good release cannot be restored; "" if it can."""
    if (spec := saved_spec(state, member)) is None:
        return f"its revision {member.revision} is no longer stored"
    return why_not_writable(state, stack, spec) or protection_conflict(
        state, {member.service_id: spec}
    )


def protection_conflict(state: State, specs: Mapping[str, ServiceSpec]) -> str:
    """Why a protection excludes these specs of earlier services, by their ids; "" if none does."""
    if not state.protected_stacks.keys():
        return ""
    from manager.services.protection_conflicts import conflict_of_writes  # noqa: PLC0415 - only with protection

    services = (
        replace(state.service_holding_name(spec.name) or Service(id=key, spec=spec), spec=spec)
        for key, spec in specs.items()
    )
    conflict = conflict_of_writes(state, {service.id: service for service in services})
    return conflict.message if conflict else ""


def why_not_restorable(state: State, release: Release) -> str:
    """Why a rollback to a good release cannot work; "" if it can."""
    for member in release.members:
        service = state.services.get(member.service_id)
        revision = revision_numbered(service, member.revision) if service else None
        has_failed = revision is not None and revision.outcome is Outcome.FAILED
        reason = why_member_not_restorable(state, release.stack, member)
        if not reason and has_failed and release.outcome is Outcome.UNTESTED:
            reason = f"its revision {member.revision} has failed"
        if reason:
            return f"service {member.name}: {reason}"
    return ""


def is_restorable(state: State, release: Release) -> bool:
    """Whether ``stack rollback --to`` accepts the release."""
    return is_good(release) and bool(release.members) and not why_not_restorable(state, release)


def rollback_target(state: State, name: str, history: History, to: int) -> Release:
    """The release that ``stack rollback`` returns to; ``to`` is 0 for the default.

    Raises:
        InvalidInputError: there is none, or it cannot be restored.
    """
    good = ", ".join(str(one.number) for one in history if is_restorable(state, one))
    hint = f"`--to` accepts one of its successful releases: {good}" if good else None
    target = _chosen(state, name, history, to, hint)
    if reason := why_not_restorable(state, target):
        instead = "deploy the files of that release instead"
        raise InvalidInputError(
            f"cannot return to release {target.number}: {reason}",
            hint=f"{instead}; {hint}" if hint else instead,
        )
    return target


def _chosen(state: State, name: str, history: History, to: int, hint: str | None) -> Release:
    if to:
        found = numbered(history, to)
        if found is None or not is_good(found):
            why = f"has no release {to}" if found is None else f"did not succeed in release {to}"
            raise InvalidInputError(f"stack {name} {why}", hint=hint)
        if not found.members:
            raise InvalidInputError(
                f"stack {name} has no services in release {to}", hint="use `stack rm` to remove it"
            )
        return found
    latest, target = history[-1], last_good(history)
    changed = next((one for one in reversed(history) if not one.is_unchanged), latest)
    if changed.has_rewound:
        raise InvalidInputError(
            f"stack {name} was rewound, so its previous release is newer than its data",
            hint=f"use `swarmctl stack rewind --undo {name}`, or choose a release with `--to`",
        )
    if not is_good(latest):
        target = numbered(history, latest.previous) if latest.is_rollback else target
    elif is_same(latest.members, saved(state, services_of(state, name), latest.members)):
        # A rollback that is repeated must not undo the good release before it, too.
        if goes_back(state, changed):
            raise InvalidInputError(
                f"stack {name} was already rolled back to release {changed.previous}", hint=hint
            )
        target = previous_good(history)
    if target is None or not target.members:
        raise InvalidInputError(f"stack {name} has no earlier release that succeeded")
    return target
