"""The status of a restore. It has succeeded when the data is in place, or was skipped by the user."""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from common.errors import NotFoundError
from common.model.restore import Restore, RestorePhase, VolumeRestore
from common.operation import OperationState, Row, Status
from manager.data.restores.missing_images import missing_images
from manager.data.restores.queries import clone_target, may_have_changed, shown_phase
from manager.status.progress.kind import OperationKind, Query
from manager.status.progress.volume_moves import with_bytes
from manager.store.state import State
from manager.volumes.claims import name_of_node

BLOCKED_SECONDS: Final = 3.0
"""How long all remaining volumes must have been blocked: a node that has just joined may unblock them."""
ROWS_MAX: Final = 500
"""With more volumes, only the unfinished ones have rows."""
_PHASES: Final = {
    "waiting": ("waiting", OperationState.RUNNING),
    "fetching": ("downloading", OperationState.RUNNING),
    "staged": (
        "downloaded; waiting for other volumes, running jobs or a backup",
        OperationState.RUNNING,
    ),
    "stopping": ("stopping its tasks", OperationState.RUNNING),
    "installing": ("installing", OperationState.RUNNING),
    "done": ("restored", OperationState.SUCCEEDED),
    "skipped": ("skipped", OperationState.SUPERSEDED),
    "failed": ("not restored", OperationState.FAILED),
}


class _Named(NamedTuple):
    label: str
    """The volume's name, with its former node if the name is not unique."""
    volume: VolumeRestore


def restore_status(state: State, query: Query, now: float) -> Status:
    """The restore with the id ``query.id``; with the parameter ``volumes``, only those of its volumes."""
    restore = state.restores.get(query.id)
    if restore is None or clone_target(state, restore):
        raise NotFoundError(f"restore {query.id[:100]} not found")
    names = {*filter(None, query.parameters.get("volumes", "").split(","))}
    everything = sorted(_named(state, restore), key=lambda one: (one.label, one.volume.id))
    chosen = [one for one in everything if not names or names & _names_of(one.volume)]
    if names and not chosen:
        raise NotFoundError(f"restore {restore.id} has none of these volumes")
    left = [
        one for one in chosen if one.volume.phase not in (RestorePhase.DONE, RestorePhase.SKIPPED)
    ]
    shown = chosen if len(chosen) <= ROWS_MAX else left[:ROWS_MAX]
    rows = tuple(_row(state, restore, one) for one in shown)
    status = Status("restore", restore.id, OperationState.RUNNING, rows=rows)
    if restore.error and not restore.is_active:
        reason = f"the restore failed: {restore.error}; {_changes(everything)}"
        return status._replace(state=OperationState.FAILED, reason=reason)
    if left:
        return _unfinished(status, restore, left, query.since, now)
    if restore.is_active and not names:
        return status
    if restore.is_swarm and not names:
        return _of_swarm(status, state, restore, chosen)
    lines = (
        f"Restored volume {volume.name} on node {name_of_node(state, volume.node_id)} "
        f"from backup {volume.source.backup_id}"
        for _, volume in chosen
        if volume.phase is RestorePhase.DONE and volume.source
    )
    return status._replace(state=OperationState.SUCCEEDED, reason="\n".join(lines))


def restore_rows(state: State, restore: Restore) -> list[Row]:
    """One for each of its volumes."""
    return sorted(_row(state, restore, one) for one in _named(state, restore))


def _named(state: State, restore: Restore) -> Iterator[_Named]:
    volumes = state.restore.volumes_of(restore.id)
    counts = Counter(volume.name for volume in volumes)
    lost = {node.id: node.name for node in restore.lost_nodes}
    for volume in volumes:
        node = lost.get(volume.lost_node_id) if counts[volume.name] > 1 else None
        yield _Named(f"{volume.name}@{node}" if node else volume.name, volume)


def _names_of(volume: VolumeRestore) -> set[str]:
    """A swarm restore renames a volume that is named after its node."""
    return {volume.name, volume.source.volume if volume.source else volume.name}


def _row(state: State, restore: Restore, named: _Named) -> Row:
    name, volume = named
    if volume.node_id:
        name += f" on {name_of_node(state, volume.node_id)}"
    phase = shown_phase(restore, volume)
    row = Row(name, *_PHASES[phase])
    if phase == "fetching" and volume.source:
        return with_bytes(row, volume.progress.bytes_done, volume.source.size_bytes)
    return row._replace(text=volume.waits_for or row.text) if phase == "waiting" else row


def _changes(volumes: Sequence[_Named]) -> str:
    changed = ", ".join(one.label for one in volumes if may_have_changed(one.volume))
    return f"{changed} may have the backup's data" if changed else "no volume was changed"


def _unfinished(
    status: Status, restore: Restore, left: Sequence[_Named], since: float, now: float
) -> Status:
    if restore.is_active:
        if not all(one.volume.is_blocked for one in left):
            return status
        paused_at = max(since, *(one.volume.updated_at for one in left)) + BLOCKED_SECONDS
        if now < paused_at:
            return status._replace(look_again_at=paused_at)
    reasons = "".join(f"\n  {label}: {volume.waits_for}" for label, volume in left[:ROWS_MAX])
    return status._replace(
        state=OperationState.PAUSED if restore.is_active else OperationState.FAILED,
        reason=f"the restore is incomplete, and the tasks of these volumes wait:{reasons}\n"
        "It continues once that is resolved: `swarmctl backup restore --resume` follows it.",
    )


def _of_swarm(status: Status, state: State, restore: Restore, volumes: Sequence[_Named]) -> Status:
    if missing := ", ".join(image.shown_name for image in missing_images(state, restore)):
        return status._replace(
            state=OperationState.FAILED,
            reason=f"the backup lacks {missing}: load the images again, or build them and update "
            "their services",
        )
    skipped = ", ".join(one.label for one in volumes if one.volume.phase is RestorePhase.SKIPPED)
    reason = f"Restored the swarm from backup {restore.backup_id}"
    return status._replace(
        state=OperationState.SUCCEEDED, reason=f"{reason}, without {skipped}" if skipped else reason
    )


KIND: Final = OperationKind(
    status=restore_status, reads=(Restore, VolumeRestore), allows_deploy_role=False
)
