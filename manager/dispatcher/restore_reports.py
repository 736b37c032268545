"""Turns the reports of agents about restores into updates of the store. Pure."""

from collections.abc import Mapping
from functools import partial

from common.model.copy import changed
from common.model.restore import RestoreProgress
from manager.dispatcher.status_reports import TEXT_CHARS_MAX
from manager.dispatcher.status_writer import StatusUpdate
from manager.store.changes import Change, Update
from manager.store.state import State


def restore_updates(
    state: State, node_id: str, reports: Mapping[str, RestoreProgress]
) -> list[StatusUpdate]:
    """Records the progress of the attempts that are assigned to the node, and ignores all others."""
    changes = {
        volume.id: partial(_progress, volume.id, volume.attempt, reports[volume.attempt_id])
        for volume in state.restore.assigned_to(node_id)
        if volume.attempt_id in reports
    }
    return [
        StatusUpdate(key=key, change=change)
        for key, change in changes.items()
        if change(state) is not None
    ]


def _progress(key: str, attempt: int, progress: RestoreProgress, state: State) -> Change | None:
    volume = state.volume_restores.get(key)
    if volume is None or not volume.is_assigned or volume.attempt != attempt:
        return None
    progress = changed(
        progress, bytes_done=max(progress.bytes_done, 0), error=progress.error[:TEXT_CHARS_MAX]
    )
    if volume.progress.error or progress == volume.progress:
        return None
    return Update(object=changed(volume, progress=progress))
