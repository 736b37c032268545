"""What nodes remember about their copies, and what a manager learns from that after its state was rolled back.

A node is believed only about the time before a rollback. Otherwise a hostile one could pass its data off as another
history, or keep a service from starting.
"""

import math
from dataclasses import replace
from heapq import nlargest

from common.features import RECOVERY, is_enabled
from common.model.cluster import Cluster
from common.model.history import REPLACED_MAX, History, HistoryNote
from common.model.volume import VolumeCopy, VolumeFacts
from manager.store.state import State
from manager.volumes.histories import ID_LENGTH, derived_id, history_of, records_histories

_NAME_CHARS_MAX = 255


def rolled_back(cluster: Cluster, now: float) -> Cluster:
    """The cluster of a state that may lack changes. Tasks with volumes then wait for the reports of the nodes."""
    if not (
        is_enabled(cluster, RECOVERY) and (cluster.has_adopted_volumes or cluster.rolled_back_at)
    ):
        return cluster
    return replace(cluster, rolled_back_at=now, has_adopted_volumes=False)


def assigned_history_note(state: State, copy: VolumeCopy) -> HistoryNote | None:
    """What its node is to remember. The node of a stale copy may be down, so that of the current one knows too."""
    history = history_of(copy)
    if history is None or copy.facts is None or not records_histories(state):
        return None
    others = state.volumes.named(copy.name) if copy.users else ()
    stale = nlargest(REPLACED_MAX, ((one.stale.since, _key(one)) for one in others if one.stale))
    replaced = {key: since for since, key in stale}
    return HistoryNote(created_at=copy.facts.created_at, history=history, replaced=replaced)


def believed_history_note(state: State, facts: VolumeFacts) -> HistoryNote | None:
    """The reported stale marks that the state may have lost; None if there are none."""
    history_note, until = facts.history_note, rolled_back_at(state)
    if history_note is None or remembered_history(facts, until) is None:
        return None
    marks = (
        one
        for one in history_note.replaced.items()
        if len(one[0]) == ID_LENGTH and 0 < one[1] <= until
    )
    replaced = dict(nlargest(REPLACED_MAX, marks, key=lambda one: one[1]))
    return replace(history_note, replaced=replaced) if replaced else None


def later_history(
    state: State, copy: VolumeCopy, facts: VolumeFacts, recorded: History
) -> History | None:
    """The history that a copy has entered in a change that the state has lost.

    Its node cannot redefine one that another copy has: where it branched decides which backups are its sources.
    """
    remembered = remembered_history(facts, rolled_back_at(state))
    if remembered is None or remembered.began_at <= recorded.began_at:
        return None
    others = (history_of(one) for one in state.volumes.named(copy.name) if one.id != copy.id)
    return next((one for one in others if one and one.id == remembered.id), remembered)


def remembered_history(facts: VolumeFacts, until: float) -> History | None:
    """The history that a node reports, if it is valid and began by that time."""
    if facts.history_note is None or facts.history_note.created_at != facts.created_at:
        return None
    history = facts.history_note.history
    ids = (history.id, history.parent_id or history.id)
    is_valid = (
        all(len(key) == ID_LENGTH and key.isascii() and key.isalnum() for key in ids)
        and len(history.node_name) <= _NAME_CHARS_MAX
        and 0 <= history.branched_at <= until
    )
    return history if is_valid and 0 < history.began_at <= until else None


def successor_of(state: State, copy: VolumeCopy) -> VolumeCopy | None:
    """Another copy whose node remembers that this claimed one became stale, which the state has lost."""
    if not copy.users or not rolled_back_at(state):
        return None
    key, own = _key(copy), copy.facts and copy.facts.history_note
    current_at = max((copy.chosen_at, *(own.replaced.values() if own else ())))
    for other in state.volumes.named(copy.name):
        history_note = other.facts and other.facts.history_note
        if history_note and history_note.replaced.get(key, 0.0) > current_at:
            return other
    return None


def with_outdated_mark(state: State, copy: VolumeCopy) -> VolumeCopy:
    """The record, marked as outdated if the copy has a successor."""
    successor = successor_of(state, copy)
    history_note = successor.facts.history_note if successor and successor.facts else None
    if copy.facts is None or history_note is None:
        return copy
    lost_at = min(copy.lost_at or math.inf, history_note.replaced[_key(copy)])
    if copy.facts.is_outdated and lost_at == copy.lost_at:
        return copy
    return replace(copy, facts=replace(copy.facts, is_outdated=True), lost_at=lost_at)


def _key(copy: VolumeCopy) -> str:
    """Identifies its directory, also after the host has joined as a new node."""
    return derived_id(copy.name, copy.node_name, copy.facts.created_at if copy.facts else 0.0)


def rolled_back_at(state: State) -> float:
    """The time before which the state may lack changes; 0.0 if it lacks none."""
    cluster = state.cluster()
    return cluster.rolled_back_at if cluster else 0.0
