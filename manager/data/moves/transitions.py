"""The state machine of a move. Each transition is one entry, so that a new leader continues from the store.

    COPYING ─(copied)─▶ STOPPING ─(no task runs)─▶ SYNCING ─(installed)─▶ DONE
       └───────────────────┴──────────────────────────┴─▶ FAILED

Until DONE the source has the only current copies; from then on the target has.
"""

from collections.abc import Iterator
from dataclasses import replace

from common.model.node import NodeState, is_down, node_name
from common.model.standby import LAST_SYNC_SECONDS_MAX, StopStage
from common.model.volume import (
    MoveCause,
    MovePhase,
    Staleness,
    StaleReason,
    TransferStage,
    VolumeCopy,
    VolumeMove,
    copy_id,
)
from common.services.disconnect import stop_grace_seconds
from manager.data.moves.checks import moving_group, why_cannot_take_tasks
from manager.store.changes import Change, Create, Delete, Update
from manager.store.decision import Decision
from manager.store.state import State
from manager.volumes.claims import is_evacuated, name_of_node, tasks_mounting
from manager.volumes.groups import VolumeGroup, suits_all
from manager.volumes.histories import branched, history_of, records_histories, with_standby_of
from manager.volumes.locks import running_users
from manager.volumes.move_checks import why_cannot_leave, why_cannot_take_volumes
from manager.volumes.standbys import base_for_move, is_available

STALL_SECONDS = 3600.0
"""How long a move may copy without reporting progress."""
STOPPED_SECONDS_MIN = 600.0
"""How long a move may keep its users stopped: this, or twice as long as it took to copy."""
LAST_SYNC_POLL_SECONDS = 1.0
KEPT_SECONDS = 7 * 24 * 3600.0
"""How long an ended move is kept, so that its target learns the outcome."""
KEPT_PER_VOLUME_MAX = 16


def start(
    state: State,
    move_id: str,
    group: VolumeGroup,
    target_id: str,
    cause: MoveCause,
    staying: tuple[str, ...] = (),
) -> tuple[Change, ...]:
    """Starts a move. It updates the source's copies, so that of two concurrent ones only one starts."""
    base = None if staying else base_for_move(state, group, target_id)
    move = VolumeMove(
        id=move_id,
        volumes=group.names,
        source_id=group.node_id,
        target_id=target_id,
        cause=cause,
        staying=staying,
        standby_id=base.id if base else "",
    )
    marked = (Update(object=replace(copy, move_id=move_id, blocked="")) for copy in group.copies)
    return Create(object=move), *marked


def fail(state: State, move: VolumeMove, error: str, now: float) -> tuple[Change, ...]:
    """Ends a move; the source keeps its copies, and their users start there again."""
    failed = replace(move, phase=MovePhase.FAILED, error=error, ended_at=now)
    released = (Update(object=replace(copy, move_id="")) for copy in _sources(state, move))
    return Update(object=failed), *released


def advance(state: State, move: VolumeMove, now: float) -> Decision:
    """The next transition of a move, if any."""
    if not move.is_active:
        return _forget_when_old(state, move, now)
    sources = _sources(state, move)
    if len(sources) < len(move.volumes):
        return Decision(changes=fail(state, move, "the volume was removed", now))
    group = moving_group(state, move)
    move_on = _is_ready_for_next_phase(state, move)
    error = move.progress.error or _node_failure(state, move) or _cancellation(state, move, group)
    deadline = _deadline(state, move)
    if not error and not move_on and now >= deadline:
        error = f"it timed out while {move.phase.value}"
    if error := error or (_why_cannot_continue(state, move, group) if move_on else ""):
        return Decision(changes=fail(state, move, error, now))
    if not move_on:
        return Decision(look_again_at=deadline)
    if _awaits_last_sync(state, move, now):
        return Decision(look_again_at=now + LAST_SYNC_POLL_SECONDS)
    return Decision(changes=_next_phase(state, move, group, now))


def _awaits_last_sync(state: State, move: VolumeMove, now: float) -> bool:
    """A standby whose volumes a move separates gets no further sync. One that stays may have just lost its service."""
    moving = set(move.volumes)
    return move.phase is MovePhase.COPYING and any(
        stop.stage in (StopStage.STOPPED, StopStage.REQUESTED)
        and now < stop.at + LAST_SYNC_SECONDS_MAX
        for standby in state.standbys_by_source.of(move.source_id)
        if not (moving.isdisjoint(standby.names) or moving.issuperset(standby.names))
        and is_available(state, standby)
        for stop in standby.stops.values()
    )


def _sources(state: State, move: VolumeMove) -> list[VolumeCopy]:
    copies = (state.volumes.copy(name, move.source_id) for name in move.volumes)
    return [copy for copy in copies if copy is not None and copy.move_id == move.id]


def _is_ready_for_next_phase(state: State, move: VolumeMove) -> bool:
    if move.phase is MovePhase.STOPPING:
        both = (move.source_id, move.target_id)
        return not any(running_users(state, node_id, move.volumes) for node_id in both)
    wanted = TransferStage.COPIED if move.phase is MovePhase.COPYING else TransferStage.INSTALLED
    nodes = (state.nodes.get(node_id) for node_id in (move.source_id, move.target_id))
    are_ready = all(node is not None and node.status.state is NodeState.READY for node in nodes)
    return move.progress.stage is wanted and are_ready


def _node_failure(state: State, move: VolumeMove) -> str:
    """While the users are stopped, a target that has lost its session is not waited for."""
    for node_id in (move.source_id, move.target_id):
        node = state.nodes.get(node_id)
        if node is None:
            return f"node {node_id} was removed"
        is_awaited = move.stops_users and node_id == move.target_id
        seen = node.status.state
        if is_down(node) or (is_awaited and seen is NodeState.DISCONNECTED):
            return f"node {node_name(node)} is {seen.value}"
    return ""


def _cancellation(state: State, move: VolumeMove, group: VolumeGroup) -> str:
    """An automatic move that has not stopped anything ends with its cause."""
    source = state.nodes[move.source_id]
    is_needed = is_evacuated(source) or not suits_all(group.services, source)
    is_automatic = move.cause in (MoveCause.DRAIN, MoveCause.CONSTRAINT)
    if is_automatic and move.phase is MovePhase.COPYING and not is_needed:
        return "it is no longer needed"
    return ""


def _deadline(state: State, move: VolumeMove) -> float:
    if move.phase is MovePhase.COPYING:
        return move.updated_at + STALL_SECONDS
    both = (move.source_id, move.target_id)
    tasks = (task for node_id in both for task in tasks_mounting(state, node_id, move.volumes))
    grace = max((stop_grace_seconds(task.spec.container_spec) for task in tasks), default=0.0)
    return (
        move.stopped_at + grace + max(STOPPED_SECONDS_MIN, 2 * (move.stopped_at - move.created_at))
    )


def _why_cannot_continue(state: State, move: VolumeMove, group: VolumeGroup) -> str:
    """What has changed since the move started, so that it must not continue."""
    if not set(group.names) <= set(move.volumes):
        return "a service has started to use it together with another volume"
    if why := why_cannot_leave(state, group):
        return why
    target, staying = state.nodes[move.target_id], _staying(state, move, group)
    why = why_cannot_take_volumes(state, group, target) or why_cannot_take_tasks(
        state, group, target, staying
    )
    return why and f"node {node_name(target)} cannot take it: {why}"


def _staying(state: State, move: VolumeMove, group: VolumeGroup) -> tuple[str, ...]:
    """Those of the services that were to stay and still can; none if the target suits all by now."""
    if suits_all(group.services, state.nodes[move.target_id]):
        return ()
    source = state.nodes[move.source_id]
    staying = (service for service in group.services if service.spec.name in move.staying)
    return tuple(service.spec.name for service in staying if suits_all((service,), source))


def _next_phase(
    state: State, move: VolumeMove, group: VolumeGroup, now: float
) -> tuple[Change, ...]:
    if move.phase is MovePhase.COPYING:
        return (Update(object=replace(move, phase=MovePhase.STOPPING, stopped_at=now)),)
    if move.phase is MovePhase.STOPPING:
        return (Update(object=replace(move, phase=MovePhase.SYNCING)),)
    staying = _staying(state, move, group)
    done = replace(move, phase=MovePhase.DONE, ended_at=now, staying=staying)
    switched = (one for copy in _sources(state, move) for one in _switch(state, done, copy, now))
    return Update(object=done), *switched


def _switch(state: State, move: VolumeMove, source: VolumeCopy, now: float) -> Iterator[Change]:
    """Makes the target's copy the current one. The source's becomes stale, unless a service stays with it."""
    host = name_of_node(state, move.target_id)
    staying = tuple(user for user in source.users if user.service in move.staying)
    stale = None if staying else Staleness(reason=StaleReason.MOVED, since=now, successor=host)
    yield Update(object=replace(source, users=staying, stale=stale, move_id="", lost_at=0.0))
    replaced = state.volumes.copy(source.name, move.target_id)
    arriving = (user for user in source.users if user.service not in move.staying)
    copy = VolumeCopy(
        id=copy_id(source.name, move.target_id),
        version=replaced.version if replaced else 0,
        name=source.name,
        node_id=move.target_id,
        node_name=host,
        users=(*arriving, *(replaced.users if replaced else ())),  # its readers stay
        is_created=True,
    )
    if records_histories(state):
        history = branched(copy, source, now, now) if staying else history_of(source)
        copy = replace(with_standby_of(copy, source), history=history, chosen_at=now)
    yield Update(object=copy) if replaced else Create(object=copy)


def _forget_when_old(state: State, move: VolumeMove, now: float) -> Decision:
    later = sum(one.created_at > move.created_at for one in state.volumes.moves_of(move.volumes[0]))
    if now < move.ended_at + KEPT_SECONDS and later < KEPT_PER_VOLUME_MAX:
        return Decision(look_again_at=move.ended_at + KEPT_SECONDS)
    return Decision(changes=(Delete(table="volume_move", id=move.id, basis=move.version),))
