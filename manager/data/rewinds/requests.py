"""Starts a rewind, and says what it gives up. Pure."""

from collections.abc import Iterator, Mapping
from dataclasses import replace

from common.errors import ConflictError
from common.model.service import Service, ServiceSpec
from common.model.stack import Member, Release, Rewind, RewoundGroup, StackPeriod
from common.model.task import may_run
from common.routes.labels import plain_routes, protected_names
from common.services.jobs import last_run, pending_run
from common.services.service_volumes import node_volumes_of_service, volumes_of_service
from common.services.task_image import BUILT_IMAGE
from manager.data.rewinds.checks import why_no_rewind
from manager.data.rewinds.points import Instant, written_until
from manager.orchestrator.spec_changes import Difference, difference, summary
from manager.services.stacks import restore
from manager.services.stacks.history import is_same, objects_of, saved, services_of
from manager.services.stacks.rewound import members_of, why_not_restorable
from manager.store.state import State
from manager.volumes.anonymous import shown_path
from manager.volumes.claims import is_node_lost, name_of_node
from manager.volumes.migrations import is_migration
from manager.volumes.uncovered import uncovered_mounts


def drafted(state: State, draft: Release, instant: Instant, *, is_undo: bool) -> Release:
    """The release that rewinds the stack to the instant.

    Raises:
        ConflictError: that is not possible now.
    """
    stack, period = draft.stack, instant.period
    if not services_of(state, stack):
        raise ConflictError(f"stack {stack} has no services", hint="deploy it first")
    why = why_not_restorable(state, period)
    if why or period is None:
        clone = f"swarmctl stack clone --at {instant.shown_time} {stack} NAME"
        raise ConflictError(
            f"cannot rewind stack {stack}: {why}", hint=f"`{clone}` copies the data of that time"
        )
    if why := why_no_rewind(state, stack):
        raise ConflictError(f"cannot rewind stack {stack}: {why}")
    rewind = Rewind(period_id=period.id, groups=groups_of(state, instant), is_undo=is_undo)
    before = f", before release {instant.before.number}" if instant.before else ""
    release = replace(draft, rewind=rewind, is_rollback=True)
    return replace(
        release,
        message=f"{'undo: ' * is_undo}rewind to {instant.shown_time}{before}",
        protected_routes=protected_names(spec.labels for spec in _specs(state, release).values()),
    )


def groups_of(state: State, instant: Instant) -> tuple[RewoundGroup, ...]:
    """The volumes of an instant, with the time of their data."""
    return tuple(
        RewoundGroup(
            standby_id=key,
            point_id=point.id,
            volumes=tuple(name for name in state.standbys[key].names if name not in point.lacks),
            written_until=written_until(state.standbys[key], point),
        )
        for key, point in instant.points.items()
    )


def _specs(state: State, release: Release) -> dict[str, ServiceSpec]:
    """As they will be written, with the present settings."""
    return {
        write.name: restore.with_settings(state, release, write.spec, None).spec
        for write in restore.pending_writes(state, release)
        if write.spec
    }


def preview(
    state: State, release: Release, rewind: Rewind, period: StackPeriod
) -> tuple[list[str], list[str]]:
    """What a drafted rewind changes, and the data that it does not cover."""
    specs = _specs(state, release)
    changes = [
        *_effects(state, period, specs),
        *_removed_routes(state, release.stack, specs),
        *_unreachable_tasks(state, release.stack),
    ]
    return changes, _uncovered(state, release.stack, rewind, specs)


def _removed_routes(state: State, stack: str, specs: Mapping[str, ServiceSpec]) -> list[str]:
    before, after = (
        {route.name for spec in side for route in plain_routes(spec.labels)}
        for side in ((service.spec for service in services_of(state, stack)), specs.values())
    )
    return [f"route {name} is removed" for name in sorted(before - after)]


def _unreachable_tasks(state: State, stack: str) -> list[str]:
    """A rewind cannot wait for them: their node may never return."""
    return sorted(
        {
            f"service {service.spec.name} cannot be stopped on node {name_of_node(state, task.node_id)}, "
            "which is down: if that host still runs, shut it down first"
            for service in state.services_by_stack.of(stack)
            for task in state.tasks_of_service(service.id)
            if may_run(task) and is_node_lost(state, task.node_id)
        }
    )


def _effects(state: State, period: StackPeriod, specs: Mapping[str, ServiceSpec]) -> Iterator[str]:
    """What happens to the services, their secrets and their migrations."""
    services = services_of(state, period.stack)
    present = {member.name: member for member in saved(state, services)}
    yield from (f"service {name} is removed" for name in sorted(present.keys() - specs.keys()))
    for member in members_of(state, period):
        if text := _effect(present.get(member.name), replace(member, spec=specs[member.name])):
            yield f"service {member.name} {text}"
    for name, spec in specs.items():
        service = state.service_named(name)
        # A service that returns may be one that was renamed.
        users = [service] if service else [item for item in services if item.spec.name not in specs]
        had = {found for user in users for found in objects_of(user.spec)}
        for kind, _, secret in sorted(set(objects_of(spec)) - had):
            if kind == "secret":
                yield f"service {name} goes back to secret {secret}"
    for service in sorted(
        state.services_by_stack.of(period.stack), key=lambda item: item.spec.name
    ):
        name, run = service.spec.name, last_run(service)
        if pending_run(service):
            yield f"the run of job {name} is cancelled"
        if (
            run
            and is_migration(service)
            and 0 < period.ended_at <= (run.ended_at or run.started_at)
        ):
            yield f"the later runs of migration {name} are undone: only a deploy runs it again"


def _effect(present: Member | None, earlier: Member) -> str:
    if present is None:
        return f"is created again, with image {earlier.image_name}"
    if present.image_name != earlier.image_name:
        return f"goes from image {present.image_name} to {earlier.image_name}"
    if _build(present) != _build(earlier):
        return f"gets image {earlier.image_name} as it was then"
    if present.spec and earlier.spec and difference(present.spec, earlier.spec) is Difference.TASKS:
        return f"is as it was then ({summary(present.spec, earlier.spec)})"
    return (
        ""
        if is_same((present,), (earlier,))
        else "gets its replicas, labels and placement of that time"
    )


def _build(member: Member) -> tuple[str, str]:
    container = member.spec.task_template.container_spec if member.spec else None
    return member.image.digest, container.labels.get(BUILT_IMAGE, "") if container else ""


def _uncovered(
    state: State, stack: str, rewind: Rewind, specs: Mapping[str, ServiceSpec]
) -> list[str]:
    """The data that stays as it is, of the present services and of those that return."""
    covered, found = {name for group in rewind.groups for name in group.volumes}, set[str]()
    for service in (
        *services_of(state, stack),
        *(Service(id="", spec=spec) for spec in specs.values()),
    ):
        for volume in (*volumes_of_service(service, 1), *node_volumes_of_service(service)):
            if volume.writes and volume.name not in covered:
                found.add(f"volume {volume.name}")
        for mount in (mount for mount in uncovered_mounts(state, service) if mount.is_data):
            found.add(
                f"the {mount.kind} at {shown_path(mount.target)} of service {service.spec.name}"
            )
    return sorted(found)
