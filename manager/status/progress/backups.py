"""The status of a backup. Only a complete backup has succeeded; it ends once old backups are removed."""

from collections.abc import Iterator
from itertools import islice
from typing import Final

from common.model.backup import (
    Backup,
    BackupOutcome,
    BackupPart,
    BackupPhase,
    Consistency,
    Excluded,
    PartPhase,
    VolumeBackup,
)
from common.operation import OperationState, Row, Status
from common.text.sizes import size
from common.text.wording import and_more
from manager.data.backups.dump_parts import dump_results
from manager.data.backups.dumps import SLEEPING
from manager.data.backups.records import failures_of, find_backup, size_of
from manager.data.backups.transitions import volume_results
from manager.status.progress.kind import OperationKind, Query
from manager.status.progress.volume_moves import with_bytes
from manager.store.state import State
from manager.volumes.anonymous import backup_warnings
from manager.volumes.claims import name_of_node
from manager.volumes.warnings import unrecovered_warnings

ROWS_MAX: Final = 500
"""Transfers come first, so only saved volumes are left out."""
_PHASES: Final = {
    BackupPhase.PREPARING: "saving the state and the images",
    BackupPhase.VOLUMES: "saving the volumes",
    BackupPhase.COMMITTING: "writing the manifest",
    BackupPhase.RETENTION: "removing old backups",
}
_PART_PHASES: Final = {
    PartPhase.COPYING: "copying",
    PartPhase.STOPPING: "stopping services",
    PartPhase.SYNCING: "copying the last changes",
}
_PAUSE_TEXTS: Final = {
    Consistency.FREEZE: "frozen",
    Consistency.DUMP: "dumped, frozen",
    Consistency.STOP: "stopped",
}


def backup_status(state: State, query: Query, _now: float) -> Status:
    """The backup that ``query.id`` names."""
    backup = state.backups.get(query.id) or find_backup(state, query.id)
    rows = tuple(islice(_rows(state, backup), ROWS_MAX))
    status = Status("backup", backup.id, OperationState.RUNNING, rows=rows)
    if backup.is_active:
        return status
    if backup.is_restorable:
        notes = tuple(map(_not_included, backup.excluded))
        unrecovered = unrecovered_warnings(state, state.copies.values())
        warnings = *unrecovered, *backup_warnings(state), *_sleep_warnings(backup)
        status = status._replace(notes=notes, warnings=warnings)
    if backup.removed:
        removed = ", ".join(key[:12] for key in backup.removed)
        note = f"Removed {_counted(len(backup.removed), 'old backup')}: {removed}"
        status = status._replace(notes=(*status.notes, note))
    if backup.retention_error:
        warning = f"old backups were not removed: {backup.retention_error}"
        status = status._replace(warnings=(*status.warnings, warning))
    if backup.outcome is BackupOutcome.COMPLETE:
        return status._replace(state=OperationState.SUCCEEDED, reason=_summary(backup))
    ending = "is partial" if backup.outcome is BackupOutcome.PARTIAL else "failed"
    reason = "\n  ".join((f"backup {backup.id[:12]} {ending}:", *failures_of(backup)))
    return status._replace(state=OperationState.FAILED, reason=reason)


def _sleep_warnings(backup: Backup) -> list[str]:
    """Unlike the other exclusions, the user has not chosen this one."""
    names = [one.service for one in backup.excluded if one.reason == SLEEPING]
    text = "this backup has no dump of {}: a sleeping service runs no dump command"
    return [text.format(and_more(names))] if names else []


def _not_included(one: Excluded) -> str:
    what = " at ".join(filter(None, (one.source, one.target)))
    what = " of ".join(filter(None, (what, one.service and f"service {one.service}")))
    return f"Not included: {what} ({one.reason})" if what else f"Not included: {one.reason}"


def _rows(state: State, backup: Backup) -> Iterator[Row]:
    if backup.is_active:
        yield Row(f"backup {backup.id[:12]}", _PHASES[backup.phase])
    has_parts = backup.outcome is BackupOutcome.RUNNING
    parts = state.backup.parts_of(backup.id) if has_parts else ()
    yield from sorted(_transfer(state, part) for part in parts if part.is_assigned)
    volumes = volume_results(state, backup) if has_parts else backup.volumes
    yield from (_saved(volume) for volume in volumes if volume.snapshot_id)
    for dump in dump_results(state, backup) if has_parts else backup.dumps:
        if dump.snapshot_id and not dump.volume:
            text = f"saved {size(dump.size_bytes, 3)}, {size(dump.added_bytes, 3)} new"
            yield Row(f"{dump.shown_name} on {dump.node_name}", text, OperationState.SUCCEEDED)


def _transfer(state: State, part: BackupPart) -> Row:
    names = ", ".join(volume.name for volume in part.volumes)
    row = Row(f"{names} on {name_of_node(state, part.node_id)}", _PART_PHASES[part.phase])
    if part.phase is PartPhase.STOPPING:
        return row
    return with_bytes(row, part.progress.bytes_done, part.progress.bytes_total)


def _saved(volume: VolumeBackup) -> Row:
    text = f"saved {size(volume.size_bytes, 3)}, {size(volume.added_bytes, 3)} new"
    if volume.held_seconds:
        text += f", {_PAUSE_TEXTS[volume.consistency]} for {volume.held_seconds:.2f}s"
    return Row(f"{volume.name} on {volume.node_name}", text, OperationState.SUCCEEDED)


def _summary(backup: Backup) -> str:
    contents = [_counted(len(backup.images), "image"), _counted(len(backup.volumes), "volume")]
    if backup.dumps:
        contents.append(_counted(len(backup.dumps), "dump"))
    return (
        f"Backup {backup.id[:12]} is complete: the state, {and_more(contents)}, {size(size_of(backup), 3)} "
        f"in {max(1, round(backup.ended_at - backup.started_at))}s"
    )


def _counted(count: int, noun: str) -> str:
    return f"{count} {noun}{'s' * (count != 1)}"


KIND: Final = OperationKind(
    status=backup_status, reads=(Backup, BackupPart), allows_deploy_role=False
)
