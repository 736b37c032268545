"""Which history a copy or a backup of a volume belongs to, and when a new history begins."""

import hashlib
from collections.abc import Collection
from dataclasses import replace
from typing import Final, TypeVar

from common.features import RECOVERY, is_enabled
from common.model.backup import BackupTimes, VolumeBackup
from common.model.history import History, Origin
from common.model.restore import VolumeRestore
from common.model.standby import Standby
from common.model.volume import StaleReason, VolumeCopy, VolumeFacts
from manager.store.state import State
from manager.volumes.claims import is_outdated, name_of_node

ID_LENGTH: Final = 12
S = TypeVar("S", VolumeCopy, VolumeRestore)


def records_histories(state: State) -> bool:
    """Whether histories are stored. Before that they are only derived, as for the data of release 0.2.0."""
    return is_enabled(state.cluster(), RECOVERY)


def derived_id(*parts: str | float) -> str:
    """An id that every manager derives alike, so that deciding again gives the same history."""
    return hashlib.sha256(repr(parts).encode()).hexdigest()[:ID_LENGTH]


def history_of(copy: VolumeCopy | None) -> History | None:
    """None until its node has reported the volume. Moves keep the creation time, so it identifies adopted data."""
    if copy is None or copy.history is not None or copy.facts is None:
        return copy.history if copy else None
    key = derived_id(copy.name, copy.facts.created_at)
    return History(id=key, began_at=copy.created_at, node_name=copy.node_name)


def history_id(copy: VolumeCopy | None) -> str:
    """The id of ``history_of``, or ""."""
    history = history_of(copy)
    return history.id if history else ""


def is_same_copy(saved: VolumeBackup, name: str, node_id: str, users: Collection[object]) -> bool:
    """Whether a volume in a backup was saved for the same slot or on the same node, in whichever history."""
    if saved.name != name:
        return False
    return any(user in users for user in saved.users) or saved.node_id == node_id


def history_of_saved(state: State, backup: BackupTimes, saved: VolumeBackup) -> History:
    """A backup without one is adopted by the copy that existed when it was made, or else keeps to itself."""
    if saved.history is not None:
        return saved.history
    ended_at = max(backup.started_at, backup.ended_at)
    claimed = (state.volumes.claimed(saved.name, user) for user in saved.users)
    for copy in filter(None, (state.volumes.copy(saved.name, saved.node_id), *claimed)):
        history = history_of(copy)
        if history is not None and _existed_at(copy, history, ended_at):
            return history
    key = derived_id(saved.name, saved.series, saved.node_id)
    return History(id=key, node_name=saved.node_name)


def _existed_at(copy: VolumeCopy, history: History, moment: float) -> bool:
    if history.origin is Origin.ADOPTED and copy.facts is not None:
        return copy.facts.created_at - copy.node_offset_seconds <= moment
    return history.began_at <= moment


def stale_data_at(copy: VolumeCopy) -> float:
    """The time of the data of a copy that is no longer written; 0.0 if it is unknown."""
    failover = copy.stale.failover if copy.stale else None
    if failover and not failover.loss_seconds:
        return failover.data_at
    return copy.lost_at or (copy.stale.since if copy.stale else 0.0)


def saved_at(backup: BackupTimes, saved: VolumeBackup) -> float:
    """The time of the data of a volume in a backup."""
    return saved.data_at or backup.started_at


# ------------------------------------------------------------------------------------ new histories


def reported_history(state: State, copy: VolumeCopy, facts: VolumeFacts) -> History:
    """The history of a record after a report. A volume with another creation time has other data."""
    is_same = copy.facts is None or copy.facts.created_at == facts.created_at or facts.is_missing
    restore = state.volume_restores.get(facts.restore_id)
    if is_same and (known := history_of(copy)):
        return known
    if restore is not None and (restore.name, restore.node_id) == (copy.name, copy.node_id):
        return restored(state, restore)
    standby = state.standbys.get(facts.restore_id)
    activation = standby.activation if standby and standby.target_id == copy.node_id else None
    if standby and activation and copy.name in activation.replaced:
        return activated(state, standby, copy.name)
    return History(
        id=derived_id(copy.name, copy.node_id, facts.created_at),
        origin=Origin.IMPORT if facts.is_imported else Origin.EMPTY,
        node_name=name_of_node(state, copy.node_id),
        parent_id=_parent_id(copy if copy.facts else _predecessor(state, copy)),
    )


def _predecessor(state: State, copy: VolumeCopy) -> VolumeCopy | None:
    """The lost copy in whose place slots have claimed a new one.

    The record of a recovery's empty volume lasts only as long as its services, so a renamed one makes another.
    """
    others = [one for one in state.volumes.named(copy.name) if copy.users and one.id != copy.id]
    left = [one for one in others if not set(one.former_users).isdisjoint(copy.users)]
    if not left and not any(one.users for one in others):
        left = [one for one in others if one.stale and one.stale.reason is StaleReason.RECOVERED]
    return max(left, key=lambda one: one.updated_at, default=None)


def _parent_id(parent: VolumeCopy | None) -> str:
    """A parent that was never reported may still have had migrations."""
    return (history_id(parent) or derived_id(parent.id)) if parent else ""


def restored(state: State, volume: VolumeRestore) -> History:
    """The history that a restore begins. That of a clone continues no other, so it never stands in for one."""
    source = None if volume.source is None or volume.source.clone else volume.source
    return History(
        id=derived_id(volume.id, volume.node_id),
        origin=Origin.RESTORE,
        node_name=name_of_node(state, volume.node_id),
        parent_id=source.history_id if source else history_id(_refreshed(state, volume)),
        branched_at=source.data_at if source else 0.0,
    )


def _refreshed(state: State, volume: VolumeRestore) -> VolumeCopy | None:
    """The copy of an earlier clone whose slots get the restored volume."""
    clone = volume.source.clone if volume.source else None
    for copy in state.volumes.named(volume.name):
        is_replaced = clone is not None and copy.clone_id in clone.replaced_ids
        if is_replaced and not set(copy.users).isdisjoint(volume.users):
            return copy
    return None


def activated(state: State, standby: Standby, name: str) -> History:
    """The history that the activation of a standby begins."""
    return History(
        id=derived_id(standby.id, name),
        origin=Origin.COPY,
        node_name=name_of_node(state, standby.target_id),
        parent_id=standby.volume(name).history.id,
        branched_at=standby.data_at,
    )


def branched(copy: VolumeCopy, parent: VolumeCopy | None, data_at: float, now: float) -> History:
    """A new history for a copy that has the parent's data of that time; with 0.0 it has no data."""
    return History(
        id=derived_id(copy.id, now),
        origin=Origin.COPY if data_at else Origin.EMPTY,
        began_at=now,
        node_name=copy.node_name,
        parent_id=_parent_id(parent),
        branched_at=data_at,
    )


def made_current(
    state: State, copy: VolumeCopy, replaced: VolumeCopy | None, now: float
) -> VolumeCopy:
    """The record of a copy that slots use from now on, in place of ``replaced``."""
    facts = copy.facts and replace(copy.facts, is_outdated=False)
    current = replace(copy, facts=facts, stale=None, is_created=True, former_users=(), lost_at=0.0)
    if not records_histories(state):
        return current
    # Services that were removed, or renamed, have replaced no copy.
    others = (one for one in state.volumes.named(copy.name) if one.users and not one.stale)
    earlier = replaced or next((one for one in others if one.has_had_standby), None)
    if earlier is not None and not (copy.users and copy.standby_seconds):
        current = with_standby_of(current, earlier)
    return replace(current, history=_chosen_history(copy, replaced, now), chosen_at=now)


def with_standby_of(copy: S, earlier: VolumeCopy | VolumeRestore) -> S:
    """A copy that takes the place of another, with its standby settings; in a swarm restore, through its row."""
    return replace(
        copy,
        standby_seconds=earlier.standby_seconds,
        has_had_standby=earlier.has_had_standby or copy.has_had_standby,
        standby_labels=earlier.standby_labels,
        failover_service_id=earlier.failover_service_id,
        standby_stack=earlier.standby_stack,
    )


def _chosen_history(copy: VolumeCopy, replaced: VolumeCopy | None, now: float) -> History:
    own = history_of(copy)
    if own is None:
        return branched(copy, replaced, 0.0, now)
    history_note = copy.facts.history_note if copy.facts else None
    if copy.stale and history_note and max(history_note.replaced.values()) > copy.stale.since:
        return own  # it became current again, in a change that a rollback has lost
    if copy.stale or is_outdated(copy):
        # Without the time at which it became stale, only its start is certain.
        since = stale_data_at(copy)
        return branched(copy, copy, since or max(copy.chosen_at, own.began_at), now)
    if copy.users or replaced is None or is_outdated(replaced) or history_id(replaced) == own.id:
        return own
    # It was restored or imported beside the current copy, and its writes begin now.
    return replace(own, began_at=now, parent_id=own.parent_id or history_id(replaced))
