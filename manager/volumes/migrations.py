"""Which migrations are undone when the data of a volume goes back in time."""

import math
from collections.abc import Collection, Iterable, Iterator
from dataclasses import replace

from common.model.service import Outcome, Service
from common.model.stack import STACK_LABEL
from common.model.volume import VolumeCopy
from common.services.jobs import Kind, kind_of, slot_count
from common.services.service_volumes import mounts_volumes
from manager.store.changes import Change, Update
from manager.store.indexes import dependencies_of, networks_of
from manager.store.state import State
from manager.volumes.inventory import Inventory, VolumeData
from manager.volumes.needs import NeedKind, needs_of_copy


def with_dependents(state: State, names: Iterable[str]) -> list[Service]:
    """These services, and those that depend on them, directly or through others."""
    found = list(filter(None, map(state.service_named, sorted(set(names)))))
    seen = {service.id for service in found}
    for service in found:
        for other in state.services_depending_on(service.spec.name):
            if other.id not in seen:
                seen.add(other.id)
                found.append(other)
    return found


def migrations_of(state: State, names: Collection[str]) -> list[Service]:
    """The migrations that may change the data of these services.

    A migration that depends on no service with a volume does not say what it changes, so it counts for its whole
    stack. If that has no volumes, it counts for the services on its networks.
    """
    found = {one.id: one for one in with_dependents(state, names) if _is_migration(one)}
    for service in filter(None, map(state.service_named, names)):
        for other in _neighbours(state, service):
            if _is_migration(other) and not _depends_on_data(state, other):
                found[other.id] = other
    return sorted(found.values(), key=lambda one: one.spec.name)


def lacks_migration(volume: VolumeData, key: str, data_at: float, migration: Service) -> bool:
    """Whether the data that a history had at that time has no run of the migration's last successful revision."""
    moments = _applied_at(migration)
    return bool(moments) and all(at > data_at or volume.lacks_writes(key, at) for at in moments)


def is_undone(service: Service) -> bool:
    """Whether it is a migration that has to run again."""
    return (
        service.job_status is not None
        and bool(service.job_status.undone_by)
        and _is_migration(service)
    )


def undone_marks(state: State, copy: VolumeCopy) -> Iterator[Change]:
    """Marks the migrations that the volume lacks since a copy has branched, and clears those that it has again."""
    if copy.stale or copy.history is None or not copy.history.parent_id:
        return
    if not (migrations := migrations_of(state, _writers(state, copy))):
        return
    volume = Inventory(state).of(copy.name)
    in_use = [
        (one.history.id, migrations_of(state, _writers(state, one)))
        for one in state.volumes.named(copy.name)
        if one.history is not None and one.history.parent_id
    ]
    for service in migrations:
        keys = (key for key, related in in_use if service in related)
        is_lacking = any(lacks_migration(volume, key, math.inf, service) for key in keys)
        status = service.job_status
        if status is not None and is_lacking != (copy.name in status.undone_by):
            names = tuple(sorted({copy.name} ^ set(status.undone_by)))
            yield Update(object=replace(service, job_status=replace(status, undone_by=names)))


def _writers(state: State, copy: VolumeCopy) -> set[str]:
    needs = (need for need in needs_of_copy(state, copy) if need.kind is NeedKind.SERVICE)
    return {need.service.spec.name for need in needs if need.mount.writes}


def _is_migration(service: Service) -> bool:
    status = service.job_status
    is_job = status is not None and status.one_off is None and slot_count(service.spec.mode) != 0
    return is_job and kind_of(service) is Kind.MIGRATION


def _applied_at(migration: Service) -> list[float]:
    """A migration that a stack rollback has recreated has no runs; it succeeded at some time before that."""
    status = migration.job_status
    if status is None or not status.runs:
        return [migration.created_at]
    good = [run for run in status.runs if run.outcome is Outcome.SUCCEEDED]
    moments = [run.ended_at for run in good if run.revision == good[-1].revision]
    return moments or list(filter(None, (status.earlier_success_at,)))


def _neighbours(state: State, service: Service) -> Iterator[Service]:
    if (stack := service.spec.labels.get(STACK_LABEL)) is not None:
        yield from state.services_labelled(f"{STACK_LABEL}={stack}")
    for network_id in networks_of(service):
        users = filter(_is_migration, state.services_using_network(network_id))
        yield from (one for one in users if not _has_data_in_its_stack(state, one))


def _has_data_in_its_stack(state: State, service: Service) -> bool:
    stack = service.spec.labels.get(STACK_LABEL)
    others = state.services_labelled(f"{STACK_LABEL}={stack}") if stack else ()
    return any(mounts_volumes(one.spec.task_template) for one in others)


def _depends_on_data(state: State, migration: Service) -> bool:
    names = list(dependencies_of(migration))
    for name in names:
        if (other := state.service_named(name)) is not None:
            if mounts_volumes(other.spec.task_template):
                return True
            names += [one for one in dependencies_of(other) if one not in names]
    return False
