"""What the report of a pair's node changes in its standby. Pure."""

from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from common.model.node import is_down
from common.model.pair import LatestSync, PairReport
from common.model.standby import Standby, StandbyVolume, Stop, StopStage
from common.model.task import may_run
from manager.cluster.clock.rules import TOLERANCE_SECONDS
from manager.data.standbys import stops
from manager.store.state import State
from manager.volumes.history_notes import rolled_back_at
from manager.volumes.standbys import with_joined

_BEFORE_GAP_SECONDS: Final = 0.001
_LEADER_SKEW_SECONDS: Final = 2 * TOLERANCE_SECONDS
"""The target may have its time from another leader than the one that has noted a stop."""


def with_report(
    state: State, standby: Standby, node_id: str, report: PairReport, now: float
) -> Standby:
    """The standby after a report with bounded values."""
    if standby.pair is None:
        return standby
    pair = standby.pair
    if node_id == standby.source_id:
        standby = replace(standby, freezes=report.freezes or standby.freezes)
    if node_id != standby.target_id or report.status is None:
        return standby
    standby = replace(standby, pair=replace(pair, status=report.status))
    return _with_sync(state, standby, report, now)


def _with_sync(state: State, standby: Standby, report: PairReport, now: float) -> Standby:
    if (sync := report.sync) is None or not _counts(state, standby, sync):
        return standby
    data_at = _began_at(state, sync, now)
    new = replace(standby.figures, size_bytes=report.size_bytes)
    if data_at > standby.data_at:
        new = replace(new, data_at=data_at, ended_at=min(data_at + report.sync_seconds, now))
    standby = standby.with_figures(new)
    if not _has_all(sync, standby.joining):
        return standby
    standby, certain_at = with_joined(standby), data_at - _LEADER_SKEW_SECONDS
    if not _follows_writers(state, standby, sync, certain_at):
        return stops.after_sync_at(standby, certain_at)
    return _with_handover(state, stops.after_sync_at(standby, data_at), sync, now)


def _has_all(sync: LatestSync, volumes: Iterable[StandbyVolume]) -> bool:
    return all(sync.volumes.get(volume.name) == volume.created_at for volume in volumes)


def _counts(state: State, standby: Standby, sync: LatestSync) -> bool:
    """The first sync, also after a rollback of the swarm, is the leader's: it shows that the source has a session."""
    has_all = _has_all(sync, standby.volumes or standby.deleting)
    return has_all and standby.activation is None and standby.data_at > rolled_back_at(state)


def _began_at(state: State, sync: LatestSync, now: float) -> float:
    """The target's time holds only up to the first gap that it has not heard of."""
    gaps = (period.began_at for period in state.time.periods if period.gap_seconds is not None)
    limits = (at - _BEFORE_GAP_SECONDS for at in gaps if at > sync.began.last_gap_at)
    return min(sync.began.at, now, *limits)


def _follows_writers(state: State, standby: Standby, sync: LatestSync, certain_at: float) -> bool:
    """Whether the source was idle, and has named each writer that had not ended by that time."""
    tasks = state.tasks_of_node(standby.source_id)
    return bool(sync.ended_tasks) and not any(
        may_run(task) or task.status.applied_at >= certain_at
        for task in tasks
        if stops.is_writer(task, standby) and task.id not in sync.ended_tasks
    )


def _with_handover(state: State, standby: Standby, sync: LatestSync, now: float) -> Standby:
    """A task never runs again. And a source that had reached a leader since would have reported these ends itself."""
    pair, tasks = standby.pair, state.tasks_of_node(standby.source_id)
    if not (pair and pair.is_fenced and is_down(state.nodes.get(standby.source_id))):
        return standby
    unreported = sorted(task.id for task in tasks if task.id in sync.ended_tasks and may_run(task))
    if pair.handed_over or not unreported:
        return standby
    return replace(
        standby,
        pair=replace(pair, handed_over=tuple(unreported)),
        idle=Stop(stage=StopStage.SYNCED, at=now),
    )
