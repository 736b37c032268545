"""Upkeep of one copy's record: confirms or releases its claims, follows a host that joins again, expires it."""

from common.features import PROTECTION, is_enabled
from common.model.copy import changed
from common.model.node import is_down_or_removed
from common.model.volume import StaleReason, VolumeCopy
from manager.store.changes import Change, Delete, Update
from manager.store.decision import Decision
from manager.store.state import State
from manager.volumes.claims import (
    has_data,
    has_had_container,
    has_options,
    is_abandoned,
    is_lossless,
    is_missing,
    is_node_lost,
    is_node_ready,
    is_outdated,
    same_directory,
    tasks_of_users,
    was_never_created,
)
from manager.volumes.deletion import Outcome, judge
from manager.volumes.histories import records_histories, with_standby_of
from manager.volumes.history_notes import with_outdated_mark
from manager.volumes.inventory import Inventory
from manager.volumes.locks import is_being_recovered
from manager.volumes.losses import is_awaited, slots_of
from manager.volumes.migrations import undone_marks

STALE_SECONDS = 7 * 24 * 3600.0
"""How long the source of a move, or of a failover without loss, is kept."""
REMOVED_NODE_SECONDS = 365 * 24 * 3600.0
"""How long the record of a claimed or stale copy on a removed node is kept, from its last change."""
FORMER_USERS_MAX = 64
"""Claims of removed services that a copy keeps."""
RECHECK_SECONDS = 3600.0


def decide(state: State, copy: VolumeCopy, now: float) -> Decision:
    """The next change of a copy's record, if any."""
    if (successor := _on_rejoined_host(state, copy)) is not None:
        return Decision(changes=_handed_over(copy, successor))
    if not copy.is_created and not copy.stale:
        return _confirm_or_release(state, copy)
    if copy.node_id not in state.nodes:
        forget_at = (
            state.time.after_at_least(copy.updated_at, REMOVED_NODE_SECONDS)
            if _is_worth_remembering(state, copy)
            else now
        )
        if is_awaited(state, copy):  # without the record its services would start empty
            forget_at = now + RECHECK_SECONDS
        is_due = forget_at <= now and not copy.move_id
        return (
            Decision(changes=(_delete(copy),))
            if is_due
            else Decision(look_again_at=max(forget_at, now + 1))
        )
    after = with_outdated_mark(state, _with_present_users(state, _dated(state, copy, now)))
    if copy.clone_id and not (copy.users or copy.move_id):
        from manager.volumes import cloned  # noqa: PLC0415 - only with clones

        after = cloned.discarded(after, now) if cloned.is_left_over(state, copy) else after
    if after is not copy:
        return Decision(changes=(Update(object=after),))
    if marks := tuple(undone_marks(state, copy)):
        return Decision(changes=marks)
    return _expire(state, copy, now)


def _dated(state: State, copy: VolumeCopy, now: float) -> VolumeCopy:
    """Notes when its node goes down, and forgets the loss when the node is back in time."""
    if copy.stale or is_outdated(copy) or not records_histories(state):
        return copy
    if is_node_lost(state, copy.node_id) and (copy.users or copy.former_users):
        return copy if copy.lost_at else changed(copy, lost_at=now)
    was_lost = copy.lost_at or copy.former_users
    if was_lost and is_node_ready(state, copy.node_id) and not is_being_recovered(state, copy):
        return changed(copy, lost_at=0.0, former_users=())
    return copy


def _with_present_users(state: State, copy: VolumeCopy) -> VolumeCopy:
    former = [user for user in copy.users if state.service_named(user.service) is None]
    dropped = set(copy.users if has_options(copy) else former[:-FORMER_USERS_MAX])
    users = tuple(user for user in copy.users if user not in dropped)
    return changed(copy, users=users) if dropped else copy


def _is_worth_remembering(state: State, copy: VolumeCopy) -> bool:
    if copy.stale is not None:
        return copy.stale.reason not in (StaleReason.INHERITED, StaleReason.DISCARDED)
    return bool(slots_of(state, copy))


def _delete(copy: VolumeCopy) -> Delete:
    return Delete(table="volume", id=copy.id, basis=copy.version)


def _confirm_or_release(state: State, copy: VolumeCopy) -> Decision:
    if was_never_created(state, copy):
        return Decision(changes=(_delete(copy),))
    if any(map(has_had_container, tasks_of_users(state, copy))):
        return Decision(changes=(Update(object=changed(copy, is_created=True)),))
    return Decision()


def _on_rejoined_host(state: State, copy: VolumeCopy) -> VolumeCopy | None:
    """The record that takes over from one on a node that is given up, or from a stale one on a node that is down."""
    is_lost = is_down_or_removed(state.nodes.get(copy.node_id))
    if not is_lost or copy.move_id or not (copy.stale or is_abandoned(state, copy)):
        return None
    return same_directory(state, copy)


def _handed_over(old: VolumeCopy, new: VolumeCopy) -> tuple[Change, ...]:
    stale = None if new.users or new.move_id else new.stale or old.stale
    if stale is not None and stale.reason is StaleReason.INHERITED and old.history is not None:
        stale = old.stale or stale  # it has the time of the data
    heir = changed(new, users=(*old.users, *new.users), stale=stale)
    # A stale copy that is in use again has begun a history of its own.
    if old.facts is not None and (stale or not old.stale):
        heir = changed(
            with_standby_of(heir, old),
            history=old.history,
            chosen_at=old.chosen_at,
            former_users=old.former_users,
            lost_at=old.lost_at,
        )
    return _delete(old), Update(object=heir)


def _expire(state: State, copy: VolumeCopy, now: float) -> Decision:
    """The source of a move outlasts its week while the copy that replaced it is unavailable or gone."""
    stale = copy.stale
    if stale is None or not (stale.reason is StaleReason.MOVED or is_lossless(copy)):
        return Decision()
    if now < (due := state.time.after_at_least(stale.since, STALE_SECONDS)):
        return Decision(look_again_at=due)
    # An agent that is away must not find an old order when it returns.
    others = state.volumes.named(copy.name)
    is_expired = is_node_ready(state, copy.node_id) and not any(
        _may_be_lost(state, one) for one in others
    )
    if is_lossless(copy):
        from manager.volumes.lossless import can_expire  # noqa: PLC0415 - only after a failover

        is_expired = is_expired and can_expire(state, copy)
    else:
        is_expired = is_expired and not Inventory(state).of(copy.name).is_last_copy(copy)
    if is_expired and has_data(copy):
        # A manager of release 0.3.0 would take the mark for the order itself.
        is_expired = is_enabled(state.cluster(), PROTECTION)
        is_expired = is_expired and judge(state, copy).outcome is not Outcome.LAST_COPY
    if is_expired == stale.is_expired:
        return Decision(look_again_at=now + RECHECK_SECONDS)
    return Decision(
        changes=(Update(object=changed(copy, stale=changed(stale, is_expired=is_expired))),)
    )


def _may_be_lost(state: State, copy: VolumeCopy) -> bool:
    if copy.stale is not None:
        return copy.stale.reason is StaleReason.ABANDONED
    return is_missing(copy) or not is_node_ready(state, copy.node_id)
