"""Checks what agents report about their work on volumes, and turns it into updates of the store. Pure.

For every kind of work: only a node that it is assigned to can report, an error is final and changes nothing else, and
text and numbers are bounded. A kind adds a ``Check``, which knows its stages.
"""

import math
from collections.abc import Callable, Mapping
from dataclasses import fields, is_dataclass
from functools import partial
from typing import Any, Final, TypeVar

from common.features import PAIRS, is_enabled
from common.model.backup import BackupPart
from common.model.copy import changed
from common.model.fields import Timestamp
from common.model.node import node_name
from common.model.restore import RestoreProgress, VolumeRestore
from common.model.rewind import POINTS_MAX, PointArchive, RestorePoint
from common.model.standby import FREEZES_KEPT, ChangeTracking, Standby, StandbyProgress
from common.model.volume import MovePhase, MoveProgress, TransferStage, VolumeMove
from manager.dispatcher.status_reports import TEXT_CHARS_MAX, effective_updates
from manager.dispatcher.status_writer import StatusUpdate
from manager.store.changes import Change, Delete, Update
from manager.store.state import State
from manager.volumes.claims import name_of_node

_ID_CHARS_MAX: Final = 64
_COUNT_MAX: Final = 2**52
_SECONDS_MAX: Final = 7 * 86400.0
_TIME_MAX: Final = float(2**32)
W = TypeVar("W", bound=VolumeMove | BackupPart | VolumeRestore)
P = TypeVar("P")
Check = Callable[[W, P], P | None]
"""The progress to record for a report; None: the report is ignored."""


def checked_updates(
    state: State,
    reports: Mapping[str, P],
    assigned: Callable[[State], Mapping[str, W]],
    check: Check[W, P],
) -> list[StatusUpdate]:
    """Records a node's reports. ``assigned`` is its work by the ids in reports, and is read again before each write."""

    def change(key: str, current: State) -> Change | None:
        work = assigned(current).get(key)
        if work is None or work.progress.error or (checked := check(work, reports[key])) is None:
            return None
        progress = bounded(checked)
        if progress.error:
            progress = changed(work.progress, error=progress.error)
        return (
            None if progress == work.progress else Update(object=changed(work, progress=progress))
        )

    changes = {
        one.id: partial(change, key) for key, one in assigned(state).items() if key in reports
    }
    return effective_updates(state, changes)


def move_updates(
    state: State, node_id: str, reports: Mapping[str, MoveProgress]
) -> list[StatusUpdate]:
    """Records the progress of the node's moves. A source can report only an error."""
    host = node_name(state.nodes[node_id]) if node_id in state.nodes else node_id

    def assigned(current: State) -> dict[str, VolumeMove]:
        return {one.id: one for one in current.volumes.moves_of_node(node_id) if one.is_active}

    def check(move: VolumeMove, reported: MoveProgress) -> MoveProgress | None:
        if reported.error:
            return MoveProgress(error=f"{host}: {reported.error}")
        is_early = reported.stage is TransferStage.INSTALLED and move.phase is not MovePhase.SYNCING
        return None if is_early or node_id != move.target_id else reported

    return checked_updates(state, reports, assigned, check)


def restore_updates(
    state: State, node_id: str, reports: Mapping[str, RestoreProgress]
) -> list[StatusUpdate]:
    """Records the progress of the node's restores. No stage is too early: an earlier attempt may have reached it."""

    def assigned(current: State) -> dict[str, VolumeRestore]:
        return {one.attempt_id: one for one in current.restore.assigned_to(node_id)}

    def check(volume: VolumeRestore, reported: RestoreProgress) -> RestoreProgress:
        if volume.source is None or volume.source.local is None:
            return changed(reported, data_at=0.0, bytes_total=0)
        offset = state.time.offset_of(node_id)
        return changed(reported, data_at=reported.data_at and reported.data_at - offset)

    return checked_updates(state, reports, assigned, check)


def standby_updates(
    state: State,
    node_id: str,
    reports: Mapping[str, StandbyProgress],
    local_sources: Mapping[str, StandbyProgress] | None = None,
) -> list[StatusUpdate]:
    """Records each side's report. A standby has many syncs, so an error is not final."""
    local = local_sources or {}

    def change(key: str, current: State) -> Change | None:
        if (archive := current.archives.get(key)) and key in reports:
            return _after_transfer(current, archive, node_id, reports[key])
        if (standby := current.standbys.get(key)) is None:
            return None
        after, sources = standby, local if standby.is_local else reports
        if node_id == standby.target_id and key in reports:
            after = _with_target(after, reports[key])
        if node_id == standby.source_id and key in sources:
            after = _with_source(current, after, sources[key])
        return None if after == standby else Update(object=after)

    return effective_updates(state, {key: partial(change, key) for key in (*reports, *local)})


def _after_transfer(
    state: State, archive: PointArchive, node_id: str, report: StandbyProgress
) -> Change | None:
    """Both nodes can report that the points are lost, and only the successor that they have arrived."""
    successor = state.standbys.get(archive.successor_id)
    is_successor = successor and (successor.target_id, successor.id) == (node_id, report.ended_id)
    is_holder = archive.ended_at and (archive.node_id, "") == (node_id, report.ended_id)
    if report.error and (is_successor or is_holder) and not archive.error:
        why = "".join(filter(str.isprintable, bounded(report.error)))
        error = f"on node {name_of_node(state, node_id)}, {why}"
        return Update(object=changed(archive, successor_id="", error=error))
    return Delete(table="point_archive", id=archive.id) if is_successor else None


def _with_target(standby: Standby, report: StandbyProgress) -> Standby:
    points = _checked_points(standby, report) if standby.point_terms else ()
    report = bounded(changed(report, points=points, tracking=None))
    if not report.points_dropped_at:  # a restart forgets it
        report = changed(report, points_dropped_at=standby.target.points_dropped_at)
    if standby.pair and standby.is_complete and report.has_data:  # the pair reports it
        report = changed(report, size_bytes=standby.target.size_bytes)
    return changed(standby, target=report)


def _with_source(state: State, standby: Standby, report: StandbyProgress) -> Standby:
    after, report = standby, bounded(changed(report, points=()))
    if report.ended_id:  # a restart forgets the last freeze
        after = changed(standby, source=changed(report, tracking=None))
        if report.ended_id != standby.source.ended_id and not (standby.pair and standby.data_at):
            freezes = (*standby.freezes, report.frozen_seconds)
            after = changed(after, freezes=freezes[-FREEZES_KEPT:])
    if is_enabled(state.cluster(), PAIRS):
        after = changed(after, tracking=_with_tracking(standby.tracking, report.tracking))
    return after


def _checked_points(standby: Standby, report: StandbyProgress) -> tuple[RestorePoint, ...]:
    names = {volume.name for volume in (*standby.volumes, *standby.joining, *standby.deleting)}
    return tuple(
        changed(point, lacks=tuple(sorted(names.intersection(point.lacks))))
        for point in report.points[-POINTS_MAX:]
        if len(point.id) <= _ID_CHARS_MAX and point.id.isprintable()
    )


def _with_tracking(old: ChangeTracking, new: ChangeTracking | None) -> ChangeTracking:
    """A source that has restarted does not know whether it had repaired the standby, or reported the need."""
    if new is None:
        return ChangeTracking()
    if new.needs_repair is None:
        is_news = new.missed_id not in ("", old.missed_id)
        missed_id = new.missed_id or old.missed_id
        new = changed(new, needs_repair=old.needs_repair or is_news, missed_id=missed_id)
    why_not = new.why_not and "".join(filter(str.isprintable, new.why_not))
    return changed(new, why_not=old.why_not if why_not is None else why_not)


def bounded(value: Any, kind: object = None) -> Any:  # noqa: ANN401 - returns the type that it is given
    """Limits text, counts, durations and times at any depth. The size of a collection is left to the ``Check``."""
    if is_dataclass(value):
        parts = {one.name: bounded(getattr(value, one.name), one.type) for one in fields(value)}
        return changed(value, **parts)
    if type(value) is tuple:
        return tuple(map(bounded, value))
    if type(value) is int:
        return min(max(value, 0), _COUNT_MAX)
    if type(value) is float:
        limit = _TIME_MAX if kind in (Timestamp, Timestamp | None) else _SECONDS_MAX
        return min(max(value, 0.0), limit) if math.isfinite(value) else 0.0
    return value[:TEXT_CHARS_MAX] if type(value) is str else value
