"""Takes the reports of pairs. A routine sync changes only figures, which need no Raft entry."""

from collections.abc import Mapping
from functools import partial

from common.model.pair import PairReport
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
        if (standby := current.standbys.get(key)) is None:
            return None
        after = with_report(current, standby, node_id, report, now)
        is_routine = after.pair is None or not after.pair.terms.is_revoked
        if is_routine and after == standby.with_figures(after.figures):
            current.note_syncs({key: after.figures})
            return None
        return None if after == standby else Update(object=after)

    changes = {key: partial(change, key, bounded(report)) for key, report in reports.items()}
    return effective_updates(state, changes)
