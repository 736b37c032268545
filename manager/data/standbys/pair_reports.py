"""What the report of a pair's node changes in its standby. Pure."""

from dataclasses import replace
from typing import Final

from common.model.node import is_down
from common.model.pair import ENDED_TASKS_MAX, LatestSync, PairReport
from common.model.standby import FREEZES_KEPT, Standby, Stop, StopStage
from common.model.task import may_run
from manager.data.standbys import stops
from manager.store.state import State
from manager.volumes.history_notes import rolled_back_at
from manager.volumes.standbys import with_joined

_BEFORE_GAP_SECONDS: Final = 0.001


def with_report(
    state: State, standby: Standby, node_id: str, report: PairReport, now: float
) -> Standby:
    """The standby after a report with bounded values."""
    if standby.pair is None:
        return standby
    if node_id == standby.source_id:
        return replace(standby, freezes=report.freezes[-FREEZES_KEPT:] or standby.freezes)
    if node_id != standby.target_id or report.status is None:
        return standby
    standby = replace(standby, pair=replace(standby.pair, status=report.status))
    if (sync := report.sync) is None or not _counts(state, standby, sync):
        return standby
    data_at = min(sync.began.at, now)
    if sync.began.last_gap_at < state.time.last_gap_at:
        data_at = min(data_at, state.time.last_gap_at - _BEFORE_GAP_SECONDS)
    new = replace(standby.figures, size_bytes=report.size_bytes)
    if data_at > standby.data_at:
        new = replace(new, data_at=data_at, ended_at=min(data_at + report.sync_seconds, now))
    standby = standby.with_figures(new)
    if all(sync.volumes.get(volume.name) == volume.created_at for volume in standby.joining):
        standby = stops.after_sync_at(with_joined(standby), data_at)
    return _with_handover(state, standby, sync, now)


def _counts(state: State, standby: Standby, sync: LatestSync) -> bool:
    """The first sync, also after a rollback of the swarm, is the leader's: it shows that the source has a session."""
    volumes = standby.volumes or standby.deleting
    has_all = all(sync.volumes.get(volume.name) == volume.created_at for volume in volumes)
    return has_all and standby.activation is None and standby.data_at > rolled_back_at(state)


def _with_handover(state: State, standby: Standby, sync: LatestSync, now: float) -> Standby:
    """A task never runs again. And a source that had reached a leader since would have reported these ends itself."""
    pair = standby.pair
    if (
        not (pair and pair.is_fenced and is_down(state.nodes.get(standby.source_id)))
        or pair.handed_over
    ):
        return standby
    ended, tasks = set(sync.ended_tasks[:ENDED_TASKS_MAX]), state.tasks_of_node(standby.source_id)
    unreported = tuple(task.id for task in tasks if task.id in ended and may_run(task))
    others = (task for task in tasks if task.id not in ended and stops.is_writer(task, standby))
    if not unreported or any(
        may_run(task) or task.status.applied_at >= standby.data_at for task in others
    ):
        return standby
    return replace(
        standby,
        pair=replace(pair, handed_over=unreported),
        idle=Stop(stage=StopStage.SYNCED, at=now),
    )
