"""Checks the volumes that an agent reports as saved. Pure.

A report is only a claim: the leader looks up each snapshot in the repository before it writes the manifest.
"""

import re
from collections.abc import Mapping
from typing import Final

from common.model.backup import BackupPart, PartPhase, PartProgress, PartStage, SavedVolume
from common.model.copy import changed
from manager.dispatcher.progress_reports import checked_updates
from manager.dispatcher.status_writer import StatusUpdate
from manager.store.state import State

LABEL_CHARS_MAX: Final = 4096
"""Of all labels of one volume together."""
_SNAPSHOT_ID: Final = re.compile(r"([0-9a-f]{64})?")


def part_updates(
    state: State, node_id: str, reports: Mapping[str, PartProgress]
) -> list[StatusUpdate]:
    """Records the progress of the parts that are assigned to the node, and ignores all others."""

    def assigned(current: State) -> dict[str, BackupPart]:
        return {part.id: part for part in current.backup.assigned_to(node_id)}

    return checked_updates(state, reports, assigned, _check)


def _check(part: BackupPart, reported: PartProgress) -> PartProgress | None:
    if part.progress.stage is PartStage.SAVED:
        return None  # the leader may be verifying these snapshots
    if reported.error or reported.stage is not PartStage.SAVED:
        return changed(reported, volumes=())
    fault = _fault(part, reported)
    return PartProgress(error=fault) if fault else reported


def _fault(part: BackupPart, reported: PartProgress) -> str:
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
