"""The state machine of a part: volumes on one node that are saved together. Pure.

WAITING ─▶ COPYING ─(copied)─▶ STOPPING ─(no task runs)─▶ SYNCING ─(saved)─▶ DONE
              └──────────────(saved; no service is stopped)─────────────────▲        (any ─▶ FAILED)
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final

from common.features import BACKUPS, RECOVERY, is_enabled, supports
from common.model.backup import (
    BackupPart,
    Consistency,
    PartDump,
    PartPhase,
    PartProgress,
    PartStage,
    PartVolume,
    VolumeBackup,
)
from common.model.node import Node, NodeState, is_down, node_name
from common.model.service import Service
from common.model.task import Task, TaskState, may_run, slot_name
from common.restic.node_support import why_no_restic
from common.services.backup_labels import consistency_of, dump_command, stop_seconds
from common.services.disconnect import stop_grace_seconds
from common.services.revisions import revision_of_task
from common.services.service_volumes import volumes_on_node
from manager.data.backups.dumps import dump_series
from manager.orchestrator.tasks import is_dirty
from manager.store.changes import Change, Create, Delete, Update
from manager.store.decision import Decision, NewId
from manager.store.state import State
from manager.volumes.claims import is_missing, live_users, tasks_mounting
from manager.volumes.groups import group_key_of
from manager.volumes.histories import history_of, records_histories
from manager.volumes.locks import is_locked, why_rewinding

ATTEMPTS_MAX: Final = 2
RETRY_SECONDS: Final = 3.0
STALL_SECONDS: Final = 3600.0
"""How long an agent may work without reporting progress."""
MOVE_WAIT_SECONDS: Final = 3600.0
"""How long a part waits for a move or a rewind of its volumes."""
TASK_WAIT_SECONDS: Final = 120.0
"""How long it waits for its node to connect, or for the task in which a dump command has to run."""


def plan_parts(
    state: State, backup_id: str, volumes: Sequence[VolumeBackup], now: float, new_id: NewId
) -> list[BackupPart]:
    """One part for the volumes on a node that are connected by their services, or by the group of a protected stack."""
    links = {one.series: _links(state, one) for one in volumes}
    groups: dict[tuple[str, str], list[VolumeBackup]] = {}
    for volume in volumes:
        joined = {id(groups[key]): groups[key] for key in links[volume.series] if key in groups}
        group = [*(one for others in joined.values() for one in others), volume]
        groups.update({key: group for one in group for key in links[one.series]})
    return [
        BackupPart(
            id=new_id(),
            backup_id=backup_id,
            node_id=group[0].node_id,
            volumes=tuple(PartVolume(name=one.name, series=one.series) for one in group),
            phase_at=now,
        )
        for group in {id(group): group for group in groups.values()}.values()
    ]


def _links(state: State, volume: VolumeBackup) -> list[tuple[str, str]]:
    """No name of a service has the slash of a ``group_key``."""
    copy = state.volumes.copy(volume.name, volume.node_id)
    keys = {group_key_of(user, copy) for user in live_users(state, copy)} if copy else set()
    return [(volume.node_id, key) for key in (*volume.services, *sorted(keys - {""}))]


def why_cannot_save(node: Node) -> str:
    """Why a node cannot save volumes, however long one waits; "" if it can."""
    name = node_name(node)
    if is_down(node):
        return f"node {name} is down"
    if not supports(node, BACKUPS):
        return f"node {name} runs a release without backups: upgrade swarmd there"
    return why_no_restic(node)


def follow_moves(
    state: State, part: BackupPart, planned: Iterable[VolumeBackup], new_id: NewId
) -> tuple[Change, ...]:
    """Gives the volumes of a waiting part to the nodes that have them now."""
    by_node: dict[str, list[PartVolume]] = {}
    for volume in planned:
        claimed = (state.volumes.claimed(volume.name, user) for user in volume.users)
        node_id = next((copy.node_id for copy in claimed if copy is not None), part.node_id)
        by_node.setdefault(node_id, []).append(PartVolume(name=volume.name, series=volume.series))
    if by_node.keys() == {part.node_id}:
        return ()
    moved = (
        replace(part, id=new_id(), node_id=node_id, volumes=tuple(volumes))
        for node_id, volumes in by_node.items()
    )
    return _delete(part), *(Create(object=one) for one in moved)


def begin(state: State, part: BackupPart, now: float, outage: str) -> BackupPart | float:
    """A waiting part as it is assigned or fails; or until when it waits at most.

    ``outage`` is the error of an earlier part whose node could not reach the storage: each attempt would take as long.
    """
    if error := _why_part_fails(state, part) or outage:
        return failed(part, error, now)
    if part.attempt > 1 and now < part.phase_at + RETRY_SECONDS:
        return part.phase_at + RETRY_SECONDS
    users = [*_users(state, part)]
    reason, seconds = _reason_to_wait(state, part)
    if reason:
        deadline = part.phase_at + seconds
        return deadline if now < deadline else failed(part, reason, now)
    dumping = [] if _defers_dumps(state, part) else users
    if _awaits_dump_task(dumping) and now < part.phase_at + TASK_WAIT_SECONDS:
        return part.phase_at + TASK_WAIT_SECONDS
    stops = {service.id for service, _ in users if _mode(service) is Consistency.STOP}
    return replace(
        part,
        phase=PartPhase.COPYING,
        phase_at=now,
        volumes=tuple(_dated(state, part, one, now) for one in part.volumes),
        stops=tuple(sorted(stops)),
        dumps=tuple(_dumps(state, part, dumping)),
    )


def advance(state: State, part: BackupPart, now: float, new_id: NewId) -> Decision:
    """The next transition of a part on which an agent works."""
    if part.stops_users and now >= part.stopped_until:
        error = f"the stop of its services timed out after {now - part.phase_at:.0f} s (label swarmd.backup.timeout)"
        return Decision(changes=(Update(object=failed(part, error, now)),))
    if (successor := _next_phase(state, part, now)) is not None:
        return Decision(changes=(Update(object=successor),))
    deadline = part.stopped_until if part.stops_users else part.updated_at + STALL_SECONDS
    error = _failure(state, part) or ("its node reported no progress" if now >= deadline else "")
    if not error:
        return Decision(look_again_at=deadline)
    if part.attempt >= ATTEMPTS_MAX or part.stops_users:  # a service is stopped only once
        return Decision(changes=(Update(object=failed(part, error, now)),))
    retry = replace(
        part,
        id=new_id(),
        attempt=part.attempt + 1,
        phase=PartPhase.WAITING,
        phase_at=now,
        dumps=(),
        progress=PartProgress(),
    )
    return Decision(changes=(_delete(part), Create(object=retry)))


def failed(part: BackupPart, error: str, now: float) -> BackupPart:
    """The part after an error that is not retried."""
    return replace(_ended(part, PartPhase.FAILED, now), error=error)


def results(state: State, part: BackupPart, planned: VolumeBackup) -> VolumeBackup:
    """A volume of a part that has ended, with its snapshots or its error."""
    dumps = any(dump.volume == planned.name for dump in part.dumps)
    mode = Consistency.DUMP if dumps else Consistency.STOP if part.stops else Consistency.FREEZE
    volume = replace(planned, consistency=mode)
    if part.phase is not PartPhase.DONE:
        return replace(volume, error=part.error)
    saved = next((one for one in part.progress.volumes if one.name == planned.name), None)
    if saved is None or not saved.snapshot_id or (dumps and not saved.dump_snapshot_id):
        node = state.nodes.get(part.node_id)
        return replace(
            volume, error=f"node {node_name(node) if node else part.node_id} reported no snapshot"
        )
    begun = next(one for one in part.volumes if one.name == planned.name)
    return replace(
        volume,
        history=begun.history,
        data_at=begun.data_at,
        labels=saved.labels,
        snapshot_id=saved.snapshot_id,
        dump_snapshot_id=saved.dump_snapshot_id if dumps else "",
        size_bytes=saved.size_bytes,
        added_bytes=saved.added_bytes,
        held_seconds=max(part.stopped_seconds, part.progress.frozen_seconds),
    )


def _dated(state: State, part: BackupPart, volume: PartVolume, now: float) -> PartVolume:
    """The volume may have been restored since the backup was planned; from here on a restore waits for the part."""
    if not records_histories(state):
        return volume
    history = history_of(state.volumes.copy(volume.name, part.node_id))
    return replace(volume, history=history, data_at=now)


def _names(part: BackupPart) -> list[str]:
    return [volume.name for volume in part.volumes]


def _mode(service: Service) -> Consistency:
    """A job, such as a migration with the labels of its database, is only frozen."""
    is_job = service.job_status is not None
    return Consistency.FREEZE if is_job else consistency_of(service.spec.labels)


def _users(state: State, part: BackupPart) -> Iterator[tuple[Service, Task]]:
    """The tasks that use the volumes, or are about to."""
    for task in tasks_mounting(state, part.node_id, _names(part)):
        service = state.services.get(task.service_id)
        if service is not None and task.status.state <= TaskState.RUNNING:
            yield service, task


def _why_part_fails(state: State, part: BackupPart) -> str:
    node = state.nodes.get(part.node_id)
    if node is None:
        return "its node was removed from the swarm"
    for name in _names(part):
        copy = state.volumes.copy(name, node.id)
        if any(
            one.node_id == node.id and is_locked(state, one) for one in state.restore.named(name)
        ):
            return f"volume {name} is being restored"
        if copy is not None and (copy.stale or is_missing(copy)):
            return f"node {node_name(node)} no longer has the data of volume {name}"
    return why_cannot_save(node)


def _reason_to_wait(state: State, part: BackupPart) -> tuple[str, float]:
    """Why the part cannot begin yet, and how long it may wait."""
    node = state.nodes[part.node_id]
    copies = (state.volumes.copy(name, node.id) for name in _names(part))
    if any(copy.move_id for copy in copies if copy is not None):
        return "it is still being moved to another node", MOVE_WAIT_SECONDS
    if reason := why_rewinding(state, _names(part)):
        return reason, MOVE_WAIT_SECONDS
    if node.status.state is not NodeState.READY:
        return f"node {node_name(node)} is not connected", TASK_WAIT_SECONDS
    return "", 0.0


def _defers_dumps(state: State, part: BackupPart) -> bool:
    """A dump may have failed the first attempt, so a retry saves only the volumes. ``dump_parts`` runs the dumps."""
    node = state.nodes[part.node_id]
    return part.attempt > 1 and is_enabled(state.cluster(), RECOVERY) and supports(node, RECOVERY)


def _awaits_dump_task(users: Sequence[tuple[Service, Task]]) -> bool:
    """Whether a replica with a dump command should be running, and is not."""
    dumping = [(service, task) for service, task in users if _mode(service) is Consistency.DUMP]
    running = {(task.service_id, task.slot) for _, task in dumping if can_run_dump(task)}
    return any(
        task.desired_state <= TaskState.RUNNING and (service.id, task.slot) not in running
        for service, task in dumping
    )


def can_run_dump(task: Task) -> bool:
    """Whether a dump command can run in the task."""
    return task.status.state is TaskState.RUNNING and task.desired_state <= TaskState.COMPLETE


def command_of(state: State, service: Service, task: Task) -> str:
    """An outdated task runs the command of its own revision: it may have privileges that the current spec lacks."""
    if not is_dirty(task, service, state.nodes.get(task.node_id)):
        return dump_command(service.spec.labels)
    revision = revision_of_task(service, task)
    return dump_command(revision.spec.labels if revision and revision.spec else task.service_labels)


def _dumps(
    state: State, part: BackupPart, users: Sequence[tuple[Service, Task]]
) -> Iterator[PartDump]:
    """One for each task, unless its volumes have one already; volumes of a single slot come first.

    The other tasks get parts of their own (``dump_parts``).
    """
    free, node = set(_names(part)), state.nodes.get(part.node_id)
    for service, task in sorted(users, key=lambda user: (user[0].spec.name, user[1].slot)):
        if _mode(service) is not Consistency.DUMP or not can_run_dump(task):
            continue
        mounted = [volume for volume in volumes_on_node(task, node) if volume.name in free]
        if mounted and (command := command_of(state, service, task)):
            first = min(mounted, key=lambda one: (not one.is_per_slot, not one.writes, one.name))
            free.remove(first.name)
            series = dump_series(service.spec.name, slot_name(task))
            yield PartDump(task_id=task.id, volume=first.name, command=command, series=series)


def _next_phase(state: State, part: BackupPart, now: float) -> BackupPart | None:
    stage = part.progress.stage
    if part.progress.error:
        return None
    is_last = part.phase is (PartPhase.SYNCING if part.stops else PartPhase.COPYING)
    if is_last:
        return _ended(part, PartPhase.DONE, now) if stage is PartStage.SAVED else None
    stopped = [user for user in _users(state, part) if user[0].id in part.stops]
    if part.phase is PartPhase.STOPPING:
        has_stopped = not any(may_run(task) for _, task in stopped)
        return replace(part, phase=PartPhase.SYNCING) if has_stopped else None
    node = state.nodes.get(part.node_id)
    if stage is not PartStage.COPIED or node is None or node.status.state is not NodeState.READY:
        return None
    grace = max((stop_grace_seconds(task.spec.container_spec) for _, task in stopped), default=0.0)
    services = filter(None, map(state.services.get, part.stops))
    seconds = min((stop_seconds(one.spec.labels) for one in services), default=STALL_SECONDS)
    return replace(
        part, phase=PartPhase.STOPPING, phase_at=now, stopped_until=now + grace + seconds
    )


def _failure(state: State, part: BackupPart) -> str:
    node = state.nodes.get(part.node_id)
    if node is not None and part.progress.error:
        return f"node {node_name(node)}: {part.progress.error}"
    return "its node was removed from the swarm" if node is None else why_cannot_save(node)


def _ended(part: BackupPart, phase: PartPhase, now: float) -> BackupPart:
    """``phase_at`` stays at the beginning of the stop while a part is SYNCING."""
    stopped = now - part.phase_at if part.stops_users else 0.0
    return replace(part, phase=phase, phase_at=now, stopped_seconds=stopped)


def _delete(part: BackupPart) -> Delete:
    return Delete(table="backup_part", id=part.id, basis=part.version)
