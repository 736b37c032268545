"""The status of a volume move."""

from typing import Final

from common.errors import NotFoundError
from common.model.volume import MovePhase, VolumeMove
from common.operation import BYTES, OperationState, Row, Status
from manager.status.progress.kind import OperationKind, Query
from manager.store.state import State
from manager.store.watch import Changed
from manager.volumes.claims import name_of_node

_PHASES: Final = {
    MovePhase.COPYING: "copying",
    MovePhase.STOPPING: "stopping services",
    MovePhase.SYNCING: "copying the last changes",
}


def move_status(state: State, query: Query, _now: float) -> Status:
    """The move with the id ``query.id``."""
    move = state.moves.get(query.id)
    if move is None:
        raise NotFoundError(f"volume move {query.id[:100]} not found")
    status = Status("volume-move", move.id, OperationState.RUNNING)
    if move.is_active:
        return status._replace(rows=(progress_row(state, move),))
    if move.phase is MovePhase.DONE:
        reason = f"Moved {volumes_text(move)} to node {name_of_node(state, move.target_id)}"
        return status._replace(state=OperationState.SUCCEEDED, reason=reason)
    verb, source = "are" if move.volumes[1:] else "is", name_of_node(state, move.source_id)
    reason = f"the move failed: {move.error}; {volumes_text(move)} {verb} still on node {source}"
    return status._replace(state=OperationState.FAILED, reason=reason)


def volumes_text(move: VolumeMove) -> str:
    """``volume a``, or ``volumes a, b``."""
    return f"volume{'s' * (len(move.volumes) > 1)} {', '.join(move.volumes)}"


def progress_row(state: State, move: VolumeMove) -> Row:
    """The progress of an active move."""
    row = Row(
        f"{', '.join(move.volumes)} to {name_of_node(state, move.target_id)}", _PHASES[move.phase]
    )
    if move.phase is MovePhase.STOPPING:
        return row
    return with_bytes(row, move.progress.bytes_done, move.progress.bytes_total)


def with_bytes(row: Row, done: int, total: int) -> Row:
    """The row with the progress of a transfer. The counts come from an agent, and may be anything."""
    if total <= 0:
        return row
    return row._replace(done=min(max(0, done), total), total=total, unit=BYTES)


def _is_affected(_state: State, query: Query, changed: Changed) -> bool:
    return any(move is not None and move.id == query.id for move in (changed.old, changed.new))


KIND: Final = OperationKind(
    status=move_status, reads=(VolumeMove,), allows_deploy_role=True, is_affected=_is_affected
)
