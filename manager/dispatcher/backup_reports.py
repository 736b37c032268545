"""Turns the reports of agents about backups into updates of the store. Pure.

A report is only a claim: the leader looks up each snapshot in the repository before it writes the manifest.
"""

import math
import re
from collections.abc import Mapping
from functools import partial
from typing import Final

from common.model.backup import BackupPart, PartPhase, PartProgress, PartStage, SavedVolume
from common.model.copy import changed
from manager.dispatcher.status_reports import TEXT_CHARS_MAX, effective_updates
from manager.dispatcher.status_writer import StatusUpdate
from manager.store.changes import Change, Update
from manager.store.state import State

LABEL_CHARS_MAX: Final = 4096
"""Of all labels of one volume together."""
_BYTES_MAX: Final = 2**52
_SECONDS_MAX: Final = 7 * 86400.0
_SNAPSHOT_ID: Final = re.compile(r"([0-9a-f]{64})?")


def part_updates(
    state: State, node_id: str, reports: Mapping[str, PartProgress]
) -> list[StatusUpdate]:
    """Records the progress of the parts that are assigned to the node, and ignores all others."""
    changes = {
        part.id: partial(_progress, part.id, reports[part.id])
        for part in state.backup.assigned_to(node_id)
        if part.id in reports
    }
    return effective_updates(state, changes)


def _progress(part_id: str, reported: PartProgress, state: State) -> Change | None:
    part = state.backup_parts.get(part_id)
    if part is None or not part.is_assigned:
        return None
    if part.progress.error or part.progress.stage is PartStage.SAVED:
        return None  # both are final
    progress = _checked(part, reported)
    return None if progress == part.progress else Update(object=changed(part, progress=progress))


def _checked(part: BackupPart, reported: PartProgress) -> PartProgress:
    error = reported.error[:TEXT_CHARS_MAX] or _fault(part, reported)
    if error:
        return changed(part.progress, error=error)
    seconds = reported.frozen_seconds
    saved = reported.volumes if reported.stage is PartStage.SAVED else ()
    return PartProgress(
        stage=reported.stage,
        bytes_done=_size(reported.bytes_done),
        bytes_total=_size(reported.bytes_total),
        volumes=tuple(
            changed(one, size_bytes=_size(one.size_bytes), added_bytes=_size(one.added_bytes))
            for one in saved
        ),
        frozen_seconds=min(max(seconds, 0.0), _SECONDS_MAX) if math.isfinite(seconds) else 0.0,
    )


def _fault(part: BackupPart, reported: PartProgress) -> str:
    if reported.stage is not PartStage.SAVED:
        return ""
    if part.stops and part.phase is not PartPhase.SYNCING:
        return "it reported snapshots before the services had stopped"
    if sorted(one.name for one in reported.volumes) != sorted(one.name for one in part.volumes):
        return "it reported other volumes than those it was asked to save"
    return next(filter(None, map(_volume_fault, reported.volumes)), "")


def _volume_fault(saved: SavedVolume) -> str:
    ids = (saved.snapshot_id, saved.dump_snapshot_id)
    if not saved.snapshot_id or not all(map(_SNAPSHOT_ID.fullmatch, ids)):
        return f"it reported an invalid snapshot id for volume {saved.name}"
    if sum(len(key) + len(value) + 2 for key, value in saved.labels.items()) > LABEL_CHARS_MAX:
        return f"the labels of volume {saved.name} exceed {LABEL_CHARS_MAX} characters"
    return ""


def _size(count: int) -> int:
    return min(max(count, 0), _BYTES_MAX)
