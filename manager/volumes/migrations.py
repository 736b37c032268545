"""Which migrations are undone when the data of a volume goes back in time.

A history lacks the writes between the time of the data that it began with and its beginning. A run may write at any
time from its start to its end, so the data has the migration only if a successful run lies outside all such gaps.
"""

import math
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import replace

from common.model.recovery import RecoveredVolume
from common.model.service import Outcome, Service
from common.model.stack import STACK_LABEL
from common.model.task import Task
from common.model.volume import VolumeCopy
from common.services.depends_on import Condition, known_dependencies
from common.services.jobs import Kind, kind_of, last_success_at, pending_run, slot_count
from common.services.revisions import current_revision, revisions_of
from common.services.service_volumes import mounts_volumes
from common.text.wording import named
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
    found = {one.id: one for one in with_dependents(state, names) if is_migration(one)}
    for service in filter(None, map(state.service_named, names)):
        for other in _neighbours(state, service):
            if is_migration(other) and not _depends_on_data(state, other):
                found[other.id] = other
    return sorted(found.values(), key=lambda one: one.spec.name)


def lacks_migration(volume: VolumeData, key: str, data_at: float, migration: Service) -> bool:
    """Whether the data that a history had at that time has no run of the migration's last successful revision."""
    spans = _applied_during(migration)
    return bool(spans) and all(
        end > data_at or _has_gap(volume, key, start, end) for start, end in spans
    )


def _has_gap(volume: VolumeData, key: str, start: float, end: float) -> bool:
    """Whether a history lacks some of the writes of that period, because it or an ancestor has gone back in time."""
    left = dict(volume.histories)
    while (data := left.pop(key, None)) and start < data.history.began_at:
        if data.history.parent_id and data.history.branched_at < min(end, data.history.began_at):
            return True
        key = data.history.parent_id
    return False


def interrupting_volumes(state: State, migration: Service, now: float) -> tuple[str, ...]:
    """The volumes that have gone back in time during the pending run of a migration, which has to be repeated."""
    run = pending_run(migration)
    if run is None or not is_migration(migration):
        return ()
    inventory = Inventory(state)
    names = {
        copy.name
        for copy in state.copies.values()
        # A beginning in the future was dated by a leader whose clock is ahead: it would interrupt every repetition.
        if (history := copy.history) is not None
        and history.parent_id
        and run.started_at < history.began_at <= now
        and migration in migrations_of(state, _writers(state, copy))
        and _has_gap(inventory.of(copy.name), history.id, run.started_at, math.inf)
    }
    return tuple(sorted(names))


def is_undone(service: Service) -> bool:
    """Whether it is a migration that has to run again."""
    return (
        service.job_status is not None
        and bool(service.job_status.undone_by)
        and is_migration(service)
    )


def is_undone_since(state: State, migration: Service, moment: float) -> bool:
    """Whether a migration has to run again because a volume has gone back after that time."""
    copies = (copy for name in _undone_by(migration) for copy in state.volumes.named(name))
    return any(not one.stale and one.history and one.history.began_at > moment for one in copies)


def is_being_repeated(state: State, migration: Service) -> bool:
    """Whether a recovery has undone the migration, and runs it again or has yet to."""
    names = _undone_by(migration)
    return bool(names) and any(
        group.switched_at and volume.name in names
        for recovery in state.recoveries.values()
        if recovery.is_active
        and (migration.spec.name not in recovery.migrations or pending_run(migration))
        for group in recovery.groups
        for volume in group.volumes
    )


def undone_text(migration: Service) -> str:
    """Why a migration that ``is_undone`` has to run again."""
    return f"{named('volume', _undone_by(migration))} went back to a time before this migration"


def waiting_text(migration: Service) -> str:
    """What the dependents of an undone migration wait for."""
    return f"waiting for service {migration.spec.name} to run again"


def why_awaits_migration(state: State, task: Task) -> str:
    """Why a pending task gets no node yet; "" if it may. It was allowed to run before its volume was recovered."""
    awaited = awaited_migrations(state, task.service_labels) if state.recoveries else ()
    return next((waiting_text(one) for one in awaited if is_being_repeated(state, one)), "")


def awaited_migrations(state: State, labels: Mapping[str, str]) -> Iterator[Service]:
    """The services whose completion a service with these labels waits for."""
    for one in known_dependencies(labels):
        is_awaited = one.required and one.condition is Condition.COMPLETED
        if is_awaited and (other := state.service_named(one.service)) is not None:
            yield other


def before_first_start(state: State, service: Service) -> list[Service]:
    """The migrations that have kept a new service from ever starting."""
    if any(revision.outcome is Outcome.SUCCEEDED for revision in revisions_of(service)):
        return []
    return [
        migration
        for migration in filter(is_migration, awaited_migrations(state, service.spec.labels))
        if current_revision(migration).outcome is not Outcome.SUCCEEDED
        and migration.job_status
        and last_success_at(migration.job_status) < service.created_at
    ]


def _undone_by(service: Service) -> tuple[str, ...]:
    return service.job_status.undone_by if service.job_status and is_undone(service) else ()


def marks_of_switch(
    state: State, node_id: str, volumes: Iterable[RecoveredVolume]
) -> Iterator[Change]:
    """Marks the migrations that recovered volumes lack, in the entry that releases the tasks of their dependents."""
    inventory, lacking = Inventory(state), dict[str, set[str]]()
    for one in volumes:
        lost = state.volumes.copy(one.name, node_id)
        for service in migrations_of(state, _writers(state, lost)) if lost else ():
            if lacks_migration(inventory.of(one.name), one.history_id, one.data_at, service):
                lacking.setdefault(service.id, set()).add(one.name)
    for key, names in lacking.items():
        service = state.services[key]
        if (status := service.job_status) is not None:
            marked = replace(status, undone_by=tuple(sorted(names.union(status.undone_by))))
            yield Update(object=replace(service, job_status=marked))


def marks_of_failback(state: State, copies: Iterable[VolumeCopy]) -> Iterator[Change]:
    """Clears the marks of migrations that the parents of these copies have."""
    inventory, restored = Inventory(state), dict[str, set[str]]()
    for copy in copies:
        parent_id = copy.history.parent_id if copy.history else ""
        for service in filter(is_undone, migrations_of(state, _writers(state, copy))):
            if not lacks_migration(inventory.of(copy.name), parent_id, math.inf, service):
                restored.setdefault(service.id, set()).add(copy.name)
    for key, names in restored.items():
        service = state.services[key]
        if (status := service.job_status) is not None:
            left = tuple(name for name in status.undone_by if name not in names)
            yield Update(object=replace(service, job_status=replace(status, undone_by=left)))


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


def is_migration(service: Service) -> bool:
    """Whether it is a migration with replicas, and no one-off command."""
    status = service.job_status
    is_job = status is not None and status.one_off is None and slot_count(service.spec.mode) != 0
    return is_job and kind_of(service) is Kind.MIGRATION


def _applied_during(migration: Service) -> list[tuple[float, float]]:
    """A migration that a stack rollback has recreated has no runs; it succeeded at some time before that."""
    status = migration.job_status
    if status is None or not status.runs:
        return [(migration.created_at, migration.created_at)]
    good = [run for run in status.runs if run.outcome is Outcome.SUCCEEDED]
    spans = [(run.started_at, run.ended_at) for run in good if run.revision == good[-1].revision]
    return spans or [(at, at) for at in (status.earlier_success_at,) if at]


def _neighbours(state: State, service: Service) -> Iterator[Service]:
    if (stack := service.spec.labels.get(STACK_LABEL)) is not None:
        yield from state.services_labelled(f"{STACK_LABEL}={stack}")
    for network_id in networks_of(service):
        users = filter(is_migration, state.services_using_network(network_id))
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
