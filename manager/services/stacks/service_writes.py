"""The service that a release stores for one of its writes. Pure."""

from collections.abc import Iterator
from dataclasses import replace

from common.labels.validation import settings_in
from common.model.placement import Placement
from common.model.service import Service, ServiceSpec
from common.model.stack import PendingWrite
from common.services.depends_on import known_dependencies
from common.services.revisions import current_revision
from manager.orchestrator import transitions
from manager.orchestrator.kept_routes import Settled
from manager.services.stacks.history import file_settings_of
from manager.store.state import State


def file_settings_in(spec: ServiceSpec) -> tuple[str, ...]:
    """``Service.file_settings`` for a spec from the files of a deploy."""
    return tuple(sorted(settings_in(spec.labels)))


def file_settings_after(
    state: State, before: Service, names: tuple[str, ...]
) -> tuple[str, ...] | None:
    """What an update from files stores. A service that has never had a setting stays unchanged."""
    return names or (() if file_settings_of(state, before) else before.file_settings)


def deployed(
    state: State, write: PendingWrite, wanted: Settled, new_id: str, now: float
) -> Service:
    """The service after a deploy. ``stack plan`` and the admission of a release run this too."""
    before, spec = state.services.get(write.service_id), wanted.spec
    names = tuple(sorted(wanted.file_settings))
    if before is None:
        after = transitions.created(new_id, spec, now, write.image)
        return replace(after, file_settings=names or None, volume_guard=write.volume_guard)
    # A dependency may have restarted the service since the release was submitted.
    forced = max(spec.task_template.force_update, before.spec.task_template.force_update)
    spec = replace(spec, task_template=replace(spec.task_template, force_update=forced))
    tasks = state.tasks_of_service(before.id)
    after = transitions.updated(before, spec, tasks, now, image=write.image, redeploys=True)
    return replace(
        after,
        file_settings=file_settings_after(state, before, names),
        volume_guard=write.volume_guard or before.volume_guard,
    )


def with_constraints(state: State, service: Service, spec: ServiceSpec, now: float) -> Service:
    """The service with only the placement constraints of a new spec."""
    template, wanted = service.spec.task_template, spec.task_template.placement or Placement()
    placement = replace(template.placement or Placement(), constraints=wanted.constraints)
    moved = replace(service.spec, task_template=replace(template, placement=placement))
    return transitions.updated(service, moved, state.tasks_of_service(service.id), now)


def to_restart(state: State, before: Service, after: Service) -> Iterator[Service]:
    """The services that restart when this one gets a new revision (``restart: true`` in compose files)."""
    name = after.spec.name
    for service in state.services_depending_on(name) if has_new_revision(before, after) else ():
        needed = known_dependencies(service.spec.labels) if service.job_status is None else ()
        if any(item.restart and item.service == name for item in needed):
            yield service


def has_new_revision(before: Service, after: Service) -> bool:
    """Whether a write has added a revision."""
    return current_revision(before).number != current_revision(after).number
