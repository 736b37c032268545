"""The first state of a swarm that is restored onto new hosts.

It is computed before the swarm exists, so there is no moment at which a task could start without its data.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final, TypeVar

from common.model.backup import Backup, ImageBackup
from common.model.clone import Clone, ClonePhase
from common.model.cluster import Cluster
from common.model.node import node_name
from common.model.restore import LostNode, Restore, VolumeRestore
from common.model.service import Outcome, Service
from common.model.task import Task, TaskState, TaskStatus
from common.restic.manifest import Manifest
from common.services.constraints import parse_constraints
from common.services.jobs import Kind, is_one_off, is_per_node, kind_of
from manager.data.restores.awaited_volumes import awaited_volumes
from manager.data.restores.dns_pause import PAUSED, RESUME, paused
from manager.data.restores.requests import Decisions, decided
from manager.orchestrator.runs import instant_after
from manager.orchestrator.slots import (
    by_number,
    has_ended,
    incumbent_and_successor,
    is_wanted,
    was_assigned,
)
from manager.orchestrator.task_leases import first_lease
from manager.store.decision import NewId
from manager.store.kinds import KINDS, StoredObject, check_computed
from manager.store.state import State
from manager.store.tables import InRestore

NODE_WAIT_SECONDS: Final = 120.0
"""The default for ``Restore.node_wait_seconds``."""
NODE_LOST: Final = "its node was lost, and the swarm was restored from a backup"
S = TypeVar("S", Backup, Restore, VolumeRestore)


@dataclass(frozen=True, slots=True, kw_only=True)
class SwarmSource:
    """The backup from which the swarm is restored."""

    manifest: Manifest
    record: Backup
    """Its record, with the repository as the user has given it now."""
    cluster: Cluster
    """The cluster object of the new swarm."""
    missing_images: Sequence[ImageBackup] = ()


def restored_objects(
    state: State, source: SwarmSource, decisions: Decisions, now: float, new_id: NewId
) -> dict[str, list[StoredObject]]:
    """The objects of the new swarm by table; ``state`` is that of the backup.

    Raises:
        NotFoundError: a decision names an unknown node or volume.
    """
    repository = source.record.repository
    services = [rescheduled(one, now) for one in state.services.values() if not is_one_off(one)]
    restore, volumes = decided(*_restore(state, source, new_id), decisions)
    records = {one.id: one for one in state.backups.values() if not one.is_active}
    records[source.record.id] = _stamped(source.record, state, now)
    rebuilt: dict[str, list[StoredObject]] = {
        "cluster": [source.cluster],
        "service": [*services],
        "task": [task for one in services for task in _tasks(state, one, now, new_id)],
        "backup_config": [
            replace(one, spec=replace(one.spec, repository=repository), is_paused=True)
            for one in state.backup_configs.values()
        ],
        "backup": [replace(one, repository=repository) for one in records.values()],
        "restore": [_stamped(restore, state, now)],
        "volume_restore": [_stamped(volume, state, now) for volume in volumes],
    }
    check_computed(InRestore.REBUILD, rebuilt)
    if state.routings:
        rebuilt["routing"] = [*map(paused, state.routings.values())]
    if state.clones:
        rebuilt["clone"] = [without_rehearsal(one, now) for one in state.clones.values()]
    return {
        table: rows
        for table, rows in (state.objects() | rebuilt).items()
        if KINDS[table].in_restore is not InRestore.DROP
    }


def swarm_warnings(state: State) -> Iterator[str]:
    """What will not be as it was; ``state`` is that of the backup."""
    if any(one.dns.manages_records for one in state.routings.values()):
        yield f"{PAUSED}: once the original swarm is gone, resume them with `swarmctl {RESUME}`"
    for clone in sorted(state.clones.values(), key=lambda one: one.name):
        if clone.stack_names and not clone.rehearsal:
            yield (
                f"stack {clone.name} is a clone, so its volumes start empty unless they were backed up: "
                f"`swarmctl stack clone --replace {clone.source} {clone.name}` copies them again"
            )
    for service in sorted(state.services.values(), key=lambda one: one.spec.name):
        name, placement = service.spec.name, service.spec.task_template.placement
        for constraint in parse_constraints(placement.constraints if placement else ()):
            if constraint.is_equal and constraint.key.casefold() in ("node.id", "node.ip"):
                yield (
                    f"service {name} has the constraint {constraint}, which refers to a lost node: "
                    "change it with `swarmctl service update`"
                )
        is_job = service.job_status is not None and kind_of(service) is not Kind.SCHEDULED
        if is_job and is_per_node(service.spec.mode):
            yield f"global job {name} will run on each new node, except where its volumes are restored"


def without_rehearsal(clone: Clone, now: float) -> Clone:
    """A rehearsal ends with the state on which it ran, and the leader removes what is left of it."""
    rehearsal = clone.rehearsal
    if rehearsal is None or clone.phase is ClonePhase.REMOVED:
        return clone
    if rehearsal.outcome is Outcome.PENDING:
        reason = "the state of the swarm was restored"
        rehearsal = replace(rehearsal, outcome=Outcome.FAILED, reason=reason, ended_at=now)
    return replace(clone, phase=ClonePhase.REMOVING, rehearsal=rehearsal, capture=None)


def _stamped(item: S, state: State, now: float) -> S:
    return replace(item, version=state.index, created_at=now, updated_at=now)


def _restore(
    state: State, source: SwarmSource, new_id: NewId
) -> tuple[Restore, Sequence[VolumeRestore]]:
    restore_id, manifest = new_id(), source.manifest
    volumes = awaited_volumes(state, manifest, restore_id, new_id)
    lost = {
        node.id: LostNode(
            id=node.id, name=node_name(node), role=node.spec.role, labels=node.spec.labels
        )
        for node in state.nodes.values()
    }
    names = {copy.node_id: copy.node_name for copy in state.copies.values()}
    names |= {saved.node_id: saved.node_name for saved in manifest.volumes}
    for key in (volume.lost_node_id for volume in volumes):  # removed before, or joined since
        lost.setdefault(key, LostNode(id=key, name=names.get(key) or key))
    restore = Restore(
        id=restore_id,
        backup_id=manifest.id,
        repository=source.record.repository,
        is_swarm=True,
        lost_nodes=tuple(replace(one, successor_name=one.name) for one in lost.values()),
        node_wait_seconds=NODE_WAIT_SECONDS,
        missing_images=tuple(source.missing_images),
    )
    return restore, volumes


def rescheduled(service: Service, now: float) -> Service:
    """A scheduled job does not make up for the instants since the backup: the lost swarm may have run them."""
    status = service.job_status
    if status is None or not 0.0 < status.next_run_at <= now:
        return service
    instant = instant_after(service, now)
    return replace(service, job_status=replace(status, next_run_at=instant, scheduled_from=now))


def _tasks(state: State, service: Service, now: float, new_id: NewId) -> Iterator[Task]:
    """Each slot keeps its number and its revision. What has completed stays completed."""
    tasks = [
        task for task in state.tasks_of_service(service.id) if task.desired_state < TaskState.REMOVE
    ]
    if service.job_status is not None:
        yield from _of_job(service, tasks, now, new_id)
    elif not is_per_node(service.spec.mode):
        for slot in by_number(tasks).values():
            task = incumbent_and_successor(slot.wanted)[0] if slot.wanted else None
            if task is None or has_ended(task):
                yield from (_orphaned(one, now) for one in slot.tasks)
            else:
                yield _unassigned(service, task, now, new_id)


def _of_job(service: Service, tasks: Collection[Task], now: float, new_id: NewId) -> Iterator[Task]:
    """A task that may have started has an unknown result, as on a node that is removed."""
    for task in tasks:
        may_have_started = was_assigned(task) and task.desired_state >= TaskState.RUNNING
        if has_ended(task) or may_have_started or not is_wanted(task):
            yield _orphaned(task, now)
        elif task.slot:
            yield _unassigned(service, task, now, new_id)


def _orphaned(task: Task, now: float) -> Task:
    if has_ended(task) or not was_assigned(task):
        return task
    status = TaskStatus(timestamp=now, applied_at=now, state=TaskState.ORPHANED, message=NODE_LOST)
    return replace(task, status=status)


def _unassigned(service: Service, task: Task, now: float, new_id: NewId) -> Task:
    """A new task in the place of one that was lost."""
    return Task(
        id=new_id(),
        version=task.version,
        created_at=now,
        updated_at=now,
        service_id=task.service_id,
        service_name=task.service_name,
        service_labels=task.service_labels,
        slot=task.slot,
        spec=task.spec,
        spec_version=task.spec_version,
        revision=task.revision,
        image_digest=task.image_digest,
        job_iteration=task.job_iteration,
        run=task.run,
        update_order=task.update_order,
        volume_guard=task.volume_guard,
        lease=first_lease(service, task),
        desired_state=TaskState.READY,  # the orchestrator starts it when its dependencies are up
        status=TaskStatus(timestamp=now, state=TaskState.NEW, message="created"),
    )
