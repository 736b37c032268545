"""The record of a copy after its node has reported it."""

import math
from typing import Final

from common.features import PAIRS, PROTECTION, is_enabled
from common.model.copy import changed
from common.model.node import Node, node_name
from common.model.volume import Staleness, StaleReason, VolumeCopy, VolumeFacts, copy_id
from common.text.plain_text import one_line
from manager.store.state import State
from manager.volumes.claims import is_left_by_move
from manager.volumes.histories import history_of, records_histories, reported_history
from manager.volumes.history_notes import believed_history_note, later_history, with_outdated_mark
from manager.volumes.rejoined import ended_history
from manager.volumes.set_aside import name_after_move, original_name, set_aside_at, set_aside_reason

INHERITED: Final = Staleness(reason=StaleReason.INHERITED, since=0.0, successor="")
FAILURE_CHARS_MAX: Final = 512
ID_CHARS_MAX: Final = 64


def reported_copy(
    state: State, node: Node, known: VolumeCopy | None, facts: VolumeFacts
) -> VolumeCopy:
    """A report changes no claim, and ends a stale mark only if the volume was recreated."""
    copy = known or _new_record(state, node, facts)
    # The record of a missing volume is gone with its directory.
    described = copy.facts if facts.is_missing and copy.facts else facts
    has_failed = facts.is_missing and is_enabled(state.cluster(), PROTECTION)
    is_unwritten = facts.is_unwritten and is_enabled(state.cluster(), PAIRS)
    digest = facts.activated_digest if is_enabled(state.cluster(), PAIRS) else ""
    stored = changed(
        facts,
        created_at=described.created_at,
        stack=described.stack,
        move_id="",
        restore_id="",
        is_imported=False,
        is_damaged=False,
        history_note=believed_history_note(state, facts),
        failure=failure_text(facts.failure) if has_failed else "",
        clone_id=described.clone_id[:ID_CHARS_MAX] if state.clones else "",
        is_unwritten=is_unwritten,
        activated_digest=digest[:ID_CHARS_MAX],
        sealed_at=facts.sealed_at if is_unwritten and math.isfinite(facts.sealed_at) else 0.0,
    )
    after = changed(copy, node_name=node_name(node), facts=stored, is_created=True)
    if copy.facts is not None and copy.facts.created_at != stored.created_at:
        after = changed(after, stale=None, former_users=(), lost_at=0.0, clone_id="")
    is_new = copy.facts is None or copy.facts.created_at != stored.created_at
    if is_new:
        after = changed(after, node_offset_seconds=state.time.offset_of(node.id))
    if is_new and state.clones:
        from manager.volumes.cloned import reported_owner  # noqa: PLC0415 - only with clones

        after = changed(after, clone_id=reported_owner(state, copy, facts))
    if not records_histories(state):
        return after
    history = reported_history(state, copy, facts)
    if (later := later_history(state, copy, facts, history)) is not None:
        if later.id != history.id and after.stale and is_left_by_move(after):
            # It has been written since, so it is no earlier state of another copy.
            after = changed(
                after, stale=changed(after.stale, reason=StaleReason.REPLACED, is_expired=False)
            )
        history = later
    if history != history_of(after):
        after = changed(after, history=history)
    return with_outdated_mark(state, after)


def failure_text(reported: str) -> str:
    """A node's description of a disk failure, as it is stored and shown."""
    return one_line(reported[:FAILURE_CHARS_MAX])


def _new_record(state: State, node: Node, facts: VolumeFacts) -> VolumeCopy:
    """Data that was replaced, or that a recovery has set aside, is stale: no task uses it, and no prune removes it."""
    copy = VolumeCopy(id=copy_id(facts.name, node.id), name=facts.name, node_id=node.id)
    reason = set_aside_reason(facts.name)
    # The name alone does not tell: a user may have chosen it. A standby or a move has its own id as ``restore_id``.
    is_restored = facts.is_imported or facts.restore_id in state.volume_restores
    is_set_aside = not is_restored and bool(facts.restore_id) == (
        reason is not StaleReason.RECOVERED
    )
    since = set_aside_at(facts.name) if is_set_aside else 0.0
    if not (since and records_histories(state)):
        ended = ended_history(state, node, facts) if records_histories(state) else None
        return changed(copy, stale=INHERITED, history=ended) if ended or facts.was_stale else copy
    earlier = state.volumes.copy(original_name(facts.name), node.id)
    if earlier is not None and name_after_move(earlier) == facts.name:
        history, lost_at = history_of(earlier), earlier.lost_at
        return changed(copy, history=history, lost_at=lost_at, stale=earlier.stale)
    if earlier and earlier.facts and earlier.facts.created_at == facts.created_at:
        is_same = reason is StaleReason.RECOVERED  # a move has set a reader's copy aside
        copy = changed(copy, history=history_of(earlier)) if is_same else copy
    is_named_by_node = reason is not StaleReason.RECOVERED
    since -= state.time.offset_of(node.id) if is_named_by_node else 0.0
    knows_all_marks = is_enabled(state.cluster(), PROTECTION)
    if reason is StaleReason.LEFTOVER and not knows_all_marks:
        reason = StaleReason.STANDBY
    for volume in state.volume_restores_by_kept_name.of(facts.name):
        if volume.node_id == node.id:
            copy = changed(copy, history=volume.kept_history, lost_at=volume.kept_data_at)
            reason = StaleReason.REPLACED if volume.is_kept_given_up else reason
    for standby in state.standbys_by_target.of(node.id):
        for data in standby.activation.replaced.values() if standby.activation else ():
            if data.keeps_as == facts.name:
                copy = changed(copy, history=data.history, lost_at=data.data_at, stale=data.stale)
                reason = StaleReason.REPLACED if data.is_given_up else reason
    stale = copy.stale or Staleness(reason=reason, since=since, successor=node_name(node))
    return changed(copy, stale=changed(stale, is_damaged=facts.is_damaged and knows_all_marks))
