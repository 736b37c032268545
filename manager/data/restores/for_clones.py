"""The restore of a clone: it gives way to its source, ends with the claims, and is kept as long as its clone."""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from common.model.clone import Clone, ClonePhase
from common.model.node import Availability, node_name
from common.model.restore import Restore, RestoreStage, VolumeRestore
from manager.data.restores.queries import clone_target
from manager.data.restores.transitions import fail
from manager.store.changes import Change, Delete, Update
from manager.store.decision import Decision
from manager.store.state import State
from manager.volumes.claims import is_discarded, is_missing
from manager.volumes.cloned import copies_of, discarded
from manager.volumes.locks import being_recovered, is_locked
from manager.volumes.standbys import is_used_by_move, is_used_by_recovery


def decide(state: State, restore: Restore, now: float) -> Decision | None:
    """The next step; None if it is that of any restore."""
    target, volumes = clone_target(state, restore), list(state.restore.volumes_of(restore.id))
    clone = state.clones.get(target.id) if target else None
    is_wanted = clone is not None and clone.restore_id == restore.id
    if not restore.is_active:
        is_kept = clone is not None and is_wanted and clone.phase is not ClonePhase.REMOVED
        return _after_the_end(restore, volumes, is_kept=is_kept)
    if clone is None or not is_wanted:
        return Decision(changes=(fail(restore, "its clone was removed", now),))
    if all(one.is_finished for one in volumes):
        ended = Update(object=replace(restore, ended_at=now, environment={}))
        return Decision(changes=(*_claims(state, clone, volumes, now), ended))
    for volume in volumes:
        if not volume.is_finished and (why := _why_gives_way(state, volume)):
            return Decision(changes=(fail(restore, why, now),))
    return None


def _after_the_end(
    restore: Restore, volumes: Sequence[VolumeRestore], *, is_kept: bool
) -> Decision | None:
    """One entry deletes all of it: only its volumes tell it from a user's restore."""
    if not is_kept:
        rows = (Delete(table="volume_restore", id=one.id) for one in volumes)
        return Decision(changes=(*rows, Delete(table="restore", id=restore.id)))
    is_closed = all(one.is_finished and not (one.source and one.source.key) for one in volumes)
    return Decision() if is_closed else None


def _claims(
    state: State, clone: Clone, volumes: Sequence[VolumeRestore], now: float
) -> Iterator[Change]:
    """All slots change their copies in the entry that releases their tasks. Earlier copies elsewhere are deleted."""
    users = {(one.name, one.node_id): one.users for one in volumes}
    names = {one.name for one in volumes}
    own = {one.id: one for one in copies_of(state, clone)}
    others = {one.id: one for name in sorted(names) for one in state.volumes.named(name)}
    for copy in (own | others).values():
        after = replace(copy, clone_id=clone.id)
        if (slots := users.get((copy.name, copy.node_id))) is not None:
            after = replace(after, users=slots, stale=None)
        elif copy.id not in own:  # it was never created, or its node was removed
            after = replace(copy, users=())
        elif copy.name in names and not is_discarded(copy):
            after = discarded(after, now)
        if after != copy:
            yield Update(object=after)


def _why_gives_way(state: State, volume: VolumeRestore) -> str:
    """Until it is staged, a local copy holds the source's volume or standby."""
    node, source = state.nodes.get(volume.node_id), volume.source
    if node is not None and node.spec.availability is Availability.DRAIN:
        return f"node {node_name(node)} is drained"
    if source is None or source.local is None or volume.progress.stage is not RestoreStage.FETCHING:
        return ""
    if volume.may_be_installed:
        return f"the agent has restarted before it installed volume {volume.name}"
    if source.local.standby_id:
        standby = state.standbys.get(source.local.standby_id)
        is_there = standby is not None and standby.is_complete and standby.activation is None
        is_needed = not (standby and is_there) or (
            is_used_by_move(state, standby) or is_used_by_recovery(state, standby)
        )
        return f"the standby of volume {source.volume} is needed, or has ended" if is_needed else ""
    copy = state.volumes.copy(source.volume, volume.node_id)
    is_needed = (
        copy is None
        or bool(copy.stale or copy.move_id or is_missing(copy))
        or any(is_locked(state, one) for one in state.restore.named(source.volume))
        or any(one.name == source.volume for _, one in being_recovered(state))
    )
    return f"volume {source.volume} is being moved or restored, or is gone" if is_needed else ""
