"""The status of a node drain. It has succeeded when no task runs there, and the volumes have moved or are synced."""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final

from common.labels.table import DRAIN_DEADLINE
from common.model.node import Availability, Node, is_down, node_name
from common.model.service import Service
from common.model.standby import Standby
from common.model.task import ATTACHMENT, Task, TaskState, may_run, slot_name
from common.model.volume import MovePhase, VolumeCopy, VolumeMove
from common.operation import OperationState, Status
from common.services.volume_labels import leaves_volumes
from common.text.wording import and_more
from manager.status.progress.kind import OperationKind, Query
from manager.status.progress.last_syncs import after_last_syncs
from manager.status.progress.volume_moves import progress_row, volumes_text
from manager.store.decision import soonest
from manager.store.state import State
from manager.store.watch import Changed
from manager.volumes.claims import is_evacuated, is_left_behind, live_users, name_of_node
from manager.volumes.location import missing_text
from manager.volumes.locks import is_being_recovered
from manager.volumes.losses import disk_failure_of
from manager.volumes.problems import CopyState, copy_state, services_of

EXPLAIN_SECONDS: Final = 3.0
"""A drain that takes longer says what holds it up."""
BLOCKED_SECONDS: Final = 10.0
"""How long a volume may be blocked: that is also its state between a failed move and the retry."""
FAILED_MOVES_MAX: Final = 3
"""After so many failed moves of a volume, the next retry is not waited for."""
EXPLAINED_MAX: Final = 100
"""The most moves, replacements or blocked volumes that a status describes."""


def drain_status(state: State, query: Query, now: float) -> Status:
    """The drain of the node ``query.id``."""
    node = state.find_node(query.id)
    name = node_name(node)
    tasks = [
        task
        for task in state.tasks_of_node(node.id)
        if may_run(task) and task.spec.runtime != ATTACHMENT
    ]
    copies = _copies_to_move(state, node)
    moves = [move for move in state.volumes.moves_of_node(node.id) if move.source_id == node.id]
    ended = [move for move in moves if not move.is_active and move.ended_at >= query.since]
    ended.sort(key=lambda move: (move.ended_at, move.id))
    notes = tuple(f"{name}: {_result(state, move)}" for move in ended[-EXPLAINED_MAX:])
    status = Status("drain", node.id, OperationState.RUNNING, notes=notes)
    done = status._replace(state=OperationState.SUCCEEDED, reason=f"{name} has no tasks")
    standbys = state.standbys_by_source.of(node.id)
    if lost := _on_failed_disk(state, node):
        return status._replace(state=OperationState.FAILED, reason=missing_text(state, lost))
    if not tasks and not copies:
        done = after_last_syncs(state, done, standbys, query.since, now)
        return _after_new_standbys(state, done, ended, query.since, now)
    left = sorted({_name(task, node) for task in tasks}) + [f"volume {one.name}" for one in copies]
    if is_down(node):
        reason = f"node {name} went down before the drain finished; still there: {and_more(left)}"
        if copies:
            reason += f". If it is lost for good, run `swarmctl node recover {name}`"
        warnings = after_last_syncs(state, done, standbys, query.since, now).warnings
        return status._replace(state=OperationState.FAILED, reason=reason, warnings=warnings)
    if node.spec.availability is not Availability.DRAIN:
        reason = f"the drain of node {name} was cancelled"
        return status._replace(state=OperationState.SUPERSEDED, reason=reason)
    paused_at = None
    if blocked := _only_blocked(state, copies, tasks):
        paused_at = _paused_at(blocked, ended, query.since)
        if now >= paused_at:
            reason = _why_blocked(state, name, blocked)
            return status._replace(state=OperationState.PAUSED, reason=reason)
    explains_at = query.since + EXPLAIN_SECONDS
    if now >= explains_at:
        notes += tuple(f"{name}: {line}" for line in _pace(state, node, tasks, copies))
    active = sorted((move for move in moves if move.is_active), key=lambda move: move.volumes)
    return status._replace(
        waits_for=(f"{and_more(left)} to leave node {name}",),
        rows=tuple(progress_row(state, move) for move in active[:EXPLAINED_MAX]),
        notes=notes,
        look_again_at=soonest(paused_at, explains_at if now < explains_at else None),
    )


def _after_new_standbys(
    state: State, status: Status, moves: Sequence[VolumeMove], since: float, now: float
) -> Status:
    copies = (copy for move in moves for copy in state.volumes.named(move.volumes[0]))
    if not (state.standbys_by_target.of(status.id) or any(one.has_had_standby for one in copies)):
        return status
    from manager.status.progress.new_standbys import after_new_standbys  # noqa: PLC0415 - only with standbys

    return after_new_standbys(state, status, state.nodes[status.id], moves, since, now)


def _name(task: Task, node: Node) -> str:
    return f"{task.service_name}.{slot_name(task) if task.slot else node_name(node)}"


def _copies_to_move(state: State, node: Node) -> list[VolumeCopy]:
    copies = () if leaves_volumes(node.spec.labels) else state.volumes.on_node(node.id)
    in_use = (
        copy
        for copy in copies
        if copy_state(state, copy)[0] in (CopyState.CURRENT, CopyState.MOVING)
        and services_of(state, copy)
        and not is_left_behind(state, copy)
    )
    return sorted(in_use, key=lambda copy: copy.name)


def _on_failed_disk(state: State, node: Node) -> VolumeCopy | None:
    """A volume that was to move, and that only a recovery can take elsewhere."""
    copies = state.volumes.on_node(node.id) if is_evacuated(node) else ()
    failed = (one for one in copies if disk_failure_of(one) and not is_being_recovered(state, one))
    return next((one for one in failed if any(live_users(state, one))), None)


def _services(state: State, copies: Sequence[VolumeCopy]) -> set[str]:
    return {service for copy in copies for service in services_of(state, copy)}


def _result(state: State, move: VolumeMove) -> str:
    what = f"{volumes_text(move)} to node {name_of_node(state, move.target_id)}"
    is_done = move.phase is MovePhase.DONE
    return f"moved {what}" if is_done else f"failed to move {what}: {move.error}"


def _only_blocked(
    state: State, copies: Sequence[VolumeCopy], tasks: Sequence[Task]
) -> list[VolumeCopy]:
    """The blocked copies, if nothing else is left to wait for: their services' tasks and other volumes stay too."""
    blocked = [copy for copy in copies if copy.blocked]
    staying = _services(state, blocked)
    if any(copy.move_id or staying.isdisjoint(services_of(state, copy)) for copy in copies):
        return []
    staying = _services(state, copies)
    return blocked if all(task.service_name in staying for task in tasks) else []


def _paused_at(blocked: Sequence[VolumeCopy], ended: Sequence[VolumeMove], since: float) -> float:
    """Counts from the start of the wait at the earliest: the user may just have removed the cause."""
    failures = Counter(
        name for move in ended if move.phase is MovePhase.FAILED for name in move.volumes
    )
    if any(failures[copy.name] >= FAILED_MOVES_MAX for copy in blocked):
        return since
    return max(since, *(copy.updated_at for copy in blocked)) + BLOCKED_SECONDS


def _why_blocked(state: State, name: str, blocked: Sequence[VolumeCopy]) -> str:
    reasons = (f"volume {one.name} cannot move: {one.blocked}\n" for one in blocked[:EXPLAINED_MAX])
    return (
        f"{''.join(reasons)}Any task of {and_more(sorted(_services(state, blocked)))} keeps running "
        f"on {name}. The node stays drained, and the volume moves as soon as it can.\n"
        f"To stop the tasks and leave the data in place, run `swarmctl node drain --volumes wait {name}`."
    )


def _pace(
    state: State, node: Node, tasks: Sequence[Task], copies: Sequence[VolumeCopy]
) -> Iterator[str]:
    """Why tasks keep running, and what holds up their replacements."""
    with_volumes = _services(state, copies)
    staying = {
        (task.service_id, task.slot)
        for task in tasks
        if task.slot
        and task.desired_state is TaskState.RUNNING
        and task.service_name not in with_volumes
    }
    if not staying:
        return
    deadline = node.spec.labels.get(DRAIN_DEADLINE.name, DRAIN_DEADLINE.default)
    yield (
        "tasks are replaced at the pace of their service's updates; "
        f"those left {deadline} after the start of the drain are stopped"
    )
    yield from sorted(
        f"the replacement of {_name(new, node)} is {new.status.state.name.lower()}: {new.status.err}"
        for service_id in {service_id for service_id, _ in staying}
        for new in state.tasks_of_service(service_id)
        if new.status.err
        and (service_id, new.slot) in staying
        and new.node_id != node.id
        and new.desired_state <= TaskState.RUNNING
    )[:EXPLAINED_MAX]


def _is_affected(state: State, query: Query, changed: Changed) -> bool:
    if query.id not in state.nodes:  # a name, or the node was removed
        return True
    match changed.new or changed.old:
        case Task() as task:
            return task.node_id == query.id or task.replacement is not None
        case Node(id=node_id):
            targets = (one.target_id for one in state.standbys_by_source.of(query.id))
            return node_id == query.id or node_id in targets
        case (
            VolumeCopy(node_id=node_id) | VolumeMove(source_id=node_id) | Standby(source_id=node_id)
        ):
            return node_id == query.id
        case _:  # a service that is removed no longer needs its volumes
            return bool(state.volumes.on_node(query.id))


KIND: Final = OperationKind(
    status=drain_status,
    reads=(Node, Service, Task, VolumeCopy, VolumeMove, Standby),
    allows_deploy_role=False,
    is_affected=_is_affected,
)
