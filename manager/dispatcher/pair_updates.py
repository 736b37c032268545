"""Takes the reports of pairs. A routine sync changes only figures, which need no Raft entry."""

from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import cast

from common.model.pair import ENDED_TASKS_MAX, PairReport
from common.model.standby import FREEZES_KEPT
from manager.data.standbys.pair_reports import with_report
from manager.dispatcher.progress_reports import bounded
from manager.dispatcher.status_reports import effective_updates
from manager.dispatcher.status_writer import StatusUpdate
from manager.store.changes import Change, Update
from manager.store.state import State


def take_pair_reports(
    state: State, node_id: str, reports: Mapping[str, PairReport], now: float
) -> list[StatusUpdate]:
    """Notes the figures in this manager's state, and returns the updates for everything else."""

    def change(key: str, report: PairReport, current: State) -> Change | None:
        if (standby := current.standbys.get(key)) is None or standby.pair is None:
            return None
        after = with_report(current, standby, node_id, report, now)
        if not standby.pair.terms.is_revoked and after == standby.with_figures(after.figures):
            current.note_syncs({key: after.figures})
            return None
        return None if after == standby else Update(object=after)

    changes = {key: partial(change, key, _bounded(report)) for key, report in reports.items()}
    return effective_updates(state, changes)


def _bounded(report: PairReport) -> PairReport:
    """A handover with more writers than the limit waits for their leases."""
    if sync := report.sync:
        report = replace(report, sync=replace(sync, ended_tasks=sync.ended_tasks[:ENDED_TASKS_MAX]))
    return cast("PairReport", bounded(replace(report, freezes=report.freezes[-FREEZES_KEPT:])))
