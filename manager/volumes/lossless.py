"""The old copy of a failover that lost no writes. It expires like the source of a move. Pure.

"No loss" covers only tasks, and relies on change tracking. So the copy's node reads it in full as soon as it is back,
and compares it with the digest of what was activated. Only an equal copy expires. That is a week later, so
``deletion.judge`` asks the node again, which confirms that no file has changed meanwhile.
"""

import math
from collections.abc import Mapping
from typing import Final

from common.features import PAIRS, is_enabled, supports
from common.model.read_check import ReadCheck
from common.model.volume import Comparison, VolumeCopy
from manager.store.state import State
from manager.volumes.claims import is_lossless
from manager.volumes.histories import history_id, history_of, stale_data_at
from manager.volumes.history_notes import rolled_back_at
from manager.volumes.old_copies import current_copies, is_unavailable, stale_by_name
from manager.volumes.readers import unpinned_services
from manager.volumes.set_aside import original_name

MARGIN_SECONDS: Final = 2.0
"""The recorded time of a sync is a little early, and a node's clock offset is known only roughly."""


def can_expire(state: State, copy: VolumeCopy) -> bool:
    """An older node would not look for changes, and a rollback may hide that the copy was current again."""
    node = state.nodes.get(copy.node_id)
    is_supported = is_enabled(state.cluster(), PAIRS) and node is not None and supports(node, PAIRS)
    return (
        is_supported
        and (copy.stale and copy.stale.comparison) is Comparison.EQUAL
        and stale_data_at(copy) > rolled_back_at(state)
        and not unpinned_services(state, copy, writes=True)
    )


def witnesses(state: State, copy: VolumeCopy) -> Mapping[str, list[VolumeCopy]]:
    """The copies to read before its deletion: one of each entry."""
    current = current_copies(state, copy) if can_expire(state, copy) else []
    available = (other for other in current if not is_unavailable(state, other))
    return {
        "newer": [other for other in available if _continues(state, other, copy)],
        "own": [copy],
    }


def unchanged_since(state: State, check: ReadCheck) -> dict[str, float]:
    """For a check of the old copy itself: its name, and the time of the last sync."""
    copy = state.copies.get(check.subject_id)
    if copy is None or not is_lossless(copy) or copy.node_id != check.node_id:
        return {}
    return {copy.name: synced_at(state, copy)}


def synced_at(state: State, copy: VolumeCopy) -> float:
    """The time of the last sync, by the clock of the copy's node."""
    return stale_data_at(copy) + state.time.offset_of(copy.node_id) + MARGIN_SECONDS


def _continues(state: State, current: VolumeCopy, old: VolumeCopy) -> bool:
    """Also through later failovers, whose old copies may have been set aside under other names."""
    stale = stale_by_name(state).get(original_name(old.name), ())
    earlier = {history_id(copy): history_of(copy) for copy in stale}
    history, until = history_of(current), math.inf
    while history is not None and history.id != history_id(old):
        until = min(until, history.branched_at)
        history = earlier.pop(history.parent_id, None)
    return history is not None and until >= stale_data_at(old)
