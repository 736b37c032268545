"""Which copies belong to a clone, and which data of its source must exist before they are deleted."""

from collections.abc import Iterator, Mapping
from typing import Final

from common.model.clone import Clone, ClonePhase
from common.model.copy import changed
from common.model.history import Origin
from common.model.stack import STACK_LABEL
from common.model.volume import Staleness, StaleReason, VolumeCopy, VolumeFacts
from common.text.wording import named
from manager.store.state import State
from manager.volumes.claims import has_options, is_discarded, is_missing, is_node_lost
from manager.volumes.inventory import Inventory
from manager.volumes.needs import needs_of

CLOCK_SKEW_SECONDS: Final = 60.0
"""How far a node's clock may be behind when it creates a volume for a clone."""
_ANY_DATA: Final = 1.0
"""A moment that every history has reached, unless it began empty."""


def reported_owner(state: State, copy: VolumeCopy, facts: VolumeFacts) -> str:
    """The id of the clone that a newly reported volume belongs to; "" if there is none.

    A node can report any label, but only for its own copy, and only under a name that the clone has.
    """
    if not facts.name.startswith(f"{facts.stack}_"):
        return ""
    clones = (one for one in state.clones.values() if one.name == facts.stack)
    for clone in sorted(clones, key=lambda one: -one.created_at):
        ids = (clone.id, *clone.replaced_ids)
        is_moved = any(
            one.clone_id in ids and one.facts and one.facts.created_at == facts.created_at
            for one in state.volumes.named(facts.name)
        )
        is_own = facts.clone_id in ids or is_moved or _is_created_by(state, clone, copy, facts)
        if facts.clone_id == clone.id or (is_own and clone.owns_name):
            return clone.id
    return ""


def _is_created_by(state: State, clone: Clone, copy: VolumeCopy, facts: VolumeFacts) -> bool:
    """Whether a task of the clone has created the volume, which then has no label of its own."""
    if facts.clone_id or facts.is_imported:
        return False
    created_at = facts.created_at - state.time.offset_of(copy.node_id)
    if clone.phase is ClonePhase.REMOVED:  # another stack may have its name by now
        return not copy.users and clone.created_at <= created_at <= clone.updated_at
    is_claimed = copy.facts is None and bool(copy.users) and copy.created_at >= clone.created_at
    return is_claimed or created_at >= clone.created_at - CLOCK_SKEW_SECONDS


def copies_of(state: State, clone: Clone) -> list[VolumeCopy]:
    """The copies of a clone, and those of the earlier clones that it replaces."""
    ids = {clone.id, *clone.replaced_ids}
    return sorted(
        (one for one in state.copies.values() if one.clone_id in ids), key=lambda one: one.id
    )


def discarded(copy: VolumeCopy, now: float) -> VolumeCopy:
    """The copy with the decision to delete it."""
    stale = Staleness(reason=StaleReason.DISCARDED, since=now, successor="", is_expired=True)
    return changed(copy, users=(), former_users=(), blocked="", stale=stale)


def is_left_over(state: State, copy: VolumeCopy) -> bool:
    """Whether its node has reported it only after the clone was removed."""
    clone = state.clones.get(copy.clone_id)
    return clone is not None and clone.phase is ClonePhase.REMOVED and not is_discarded(copy)


def originals(state: State, copy: VolumeCopy) -> Mapping[str, list[VolumeCopy]]:
    """By the name of the volume that it was copied from, the available copies that continue or replace that data.

    It is empty for a volume that had no data or came from a backup, and while the clone has a newer copy.
    """
    clone = state.clones.get(copy.clone_id)
    if clone is None or clone.phase not in (ClonePhase.REMOVING, ClonePhase.REMOVED):
        return {}
    inventory, found = Inventory(state), dict[str, list[VolumeCopy]]()
    rows = (one for one in state.restore.volumes_of(clone.restore_id) if one.name == copy.name)
    # With several replicas, that of the copy's node decides.
    for row in sorted(rows, key=lambda one: one.node_id == copy.node_id):
        if (source := row.source) and source.local is not None and source.history_id:
            holders = inventory.of(source.volume).holders(source.history_id, _ANY_DATA)
            claimed = _claimed(state, clone, source.volume, {user.slot for user in row.users})
            current = {one.id: one for one in (*claimed, *holders) if not one.stale}
            found[source.volume] = [*current.values()]
    return found


def _claimed(state: State, clone: Clone, name: str, slots: set[int]) -> Iterator[VolumeCopy]:
    """The copies that these slots of the source use, even if a restore or failovers have begun a new history."""
    for copy in state.volumes.named(name):
        users = (one for one in copy.users if one.service.startswith(f"{clone.source}_"))
        is_available = not (is_node_lost(state, copy.node_id) or is_missing(copy))
        is_reported = copy.facts is not None and not has_options(copy)
        if is_available and is_reported and any(one.slot in slots for one in users):
            history = copy.history
            # A database that starts on an empty volume writes files too, but has none of the rows.
            if not (
                history and history.origin is Origin.EMPTY and history.began_at > clone.created_at
            ):
                yield copy


def other_users(state: State, copy: VolumeCopy) -> list[str]:
    """The services outside its clone that need a volume of that name."""
    clone = state.clones.get(copy.clone_id)
    services = (need.service.spec for need in needs_of(state, copy.name, copy.node_id))
    own = clone.name if clone and not clone.has_lost_name else None
    return [one.name for one in services if one.labels.get(STACK_LABEL, "") != own]


def why_kept(state: State, copy: VolumeCopy) -> str:
    """Why ``judge`` takes a discarded copy for the last one."""
    if services := other_users(state, copy):
        return f"it is mounted by {named('service', services)}"
    return "no node that is up has the original data, so the clone may be all that is left of it"
