"""Creates, replaces and deletes the standbys of one node's volumes."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

from common.model.node import Node
from common.model.standby import Standby, StandbyProgress
from common.model.volume import StaleReason, VolumeCopy
from manager.data.recovery.retirement import detach, retire, retire_unwanted
from manager.data.standbys import targets
from manager.data.standbys.adaptation import adapted_standby, without_leavers
from manager.data.standbys.idle import with_dropped_volumes
from manager.data.standbys.local import may_be_local
from manager.services.reachability import nodes_to_avoid
from manager.store.changes import Change, Create, Update
from manager.store.decision import Decision, NewId
from manager.store.state import State
from manager.volumes.claims import is_missing, is_node_lost, is_node_ready
from manager.volumes.failovers import essential
from manager.volumes.grants import is_awaited_grantor
from manager.volumes.groups import VolumeGroup, groups_on, suits_all
from manager.volumes.histories import history_id
from manager.volumes.standby_settings import recorded, records_settings
from manager.volumes.standbys import (
    REMOVED_SECONDS,
    copied_group,
    has_lost_source,
    idle_copies,
    is_used_by_move,
    is_used_by_recovery,
    source_copies,
    standby_volumes,
    standbys_of,
    wanted_interval,
)

RECHECK_SECONDS: Final = 10.0
"""How often the other nodes are looked at: one may have joined, or have room again."""
AVOID_SECONDS: Final = 600.0
"""How long a node on which syncs have failed gets no new standby of these volumes."""
AVOID_URGENT_SECONDS: Final = 60.0
"""The same while the standby is on a node that cannot serve, where a failover would not end the outage."""
AVOIDED_MAX: Final = 32


def place(state: State, node_id: str, now: float, new_id: NewId) -> Decision:
    """The next changes. Standbys are created one at a time, so that each counts for the placement of the next.

    Volumes without a service keep their standby, but get none of their own: only constraints tell who may read them.
    """
    standbys = list(state.standbys_by_source.of(node_id))
    relocated = filter(None, (_relocated(state, one) for one in standbys))
    if changes := (*_recorded_settings(state, node_id), *relocated):
        return Decision(changes=changes)
    cluster = state.cluster()
    if cluster is None or not cluster.has_adopted_volumes:
        return Decision(look_again_at=now + RECHECK_SECONDS)
    if not is_node_ready(state, node_id):  # its standbys may be all that is left
        unusable = (one for one in standbys if _is_passed_over(state, one))
        must_recheck = not records_settings(state) or any(
            is_awaited_grantor(state, standby) for standby in standbys
        )
        return Decision(
            changes=tuple(retire(state, one) for one in unusable),
            look_again_at=now + RECHECK_SECONDS if must_recheck else None,
        )
    withdrawn = tuple(filter(None, (without_leavers(state, one) for one in standbys)))
    if changes := withdrawn or tuple(_removal_marks(state, standbys, now)):
        return Decision(changes=changes, look_again_at=now + REMOVED_SECONDS)
    groups = [group for group in groups_on(state, node_id) if wanted_interval(group)]
    kept = {one.id for one in standbys if _stays(state, one, now)}
    for group in groups:
        wanted = _wanted(state, group, now, new_id)
        for one in wanted:
            if (known := state.standbys.get(one.id)) is not one:
                return Decision(changes=(Update(object=one) if known else Create(object=one),))
        kept.update(one.id for one in wanted)
    return Decision(
        changes=retire_unwanted(state, standbys, kept, new_id),
        look_again_at=now + RECHECK_SECONDS if groups or standbys else None,
    )


def _recorded_settings(state: State, node_id: str) -> Iterator[Change]:
    for copy in state.volumes.on_node(node_id) if records_settings(state) else ():
        if (after := recorded(state, copy)) != copy:
            yield Update(object=after)


def _removal_marks(state: State, standbys: Sequence[Standby], now: float) -> Iterator[Change]:
    for standby in standbys if records_settings(state) else ():
        is_removed = not all(state.volumes.copy(name, standby.source_id) for name in standby.names)
        if is_removed != bool(standby.removed_at):
            yield Update(object=replace(standby, removed_at=now if is_removed else 0.0))


def _is_passed_over(state: State, standby: Standby) -> bool:
    """Whether no recovery can take it any more. While its own node is away, the record tells where the data is."""
    marks = (copy.stale for copy in source_copies(state, standby))
    return (
        is_node_lost(state, standby.source_id)
        and all(mark and mark.reason is not StaleReason.ABANDONED for mark in marks)
        and is_node_ready(state, standby.target_id)
        and not is_used_by_recovery(state, standby)
        and not is_awaited_grantor(state, standby)
    )


def _relocated(state: State, standby: Standby) -> Change | None:
    """Follows volumes that have moved, or whose host has joined as a new node."""
    cannot_complete = not standby.is_complete and standby.source_id not in state.nodes
    if cannot_complete or standby.target_id not in state.nodes:
        return detach(standby)
    holders = {
        copy.node_id
        for volume in standby.volumes
        for copy in state.volumes.named(volume.name)
        if copy.users and history_id(copy) == volume.history.id
    }
    if len(holders) != 1 or standby.source_id in holders:
        return None
    if standby.target_id in holders or standby.rewind:  # the new source has staged nothing
        return retire(state, standby)
    moved = replace(standby, source_id=holders.pop(), source=StandbyProgress())
    return Update(object=replace(moved, joining=(), sync_id="", fenced_at=0.0, interrupted={}))


def _stays(state: State, standby: Standby, now: float) -> bool:
    """Whether it stays, even if no group of services wants it."""
    is_used = is_used_by_move(state, standby) or is_used_by_recovery(state, standby)
    is_just_removed = standby.removed_at and 0 <= now - standby.removed_at < REMOVED_SECONDS
    return bool(
        is_used or is_just_removed or has_lost_source(state, standby) or idle_copies(state, standby)
    )


def _wanted(state: State, group: VolumeGroup, now: float, new_id: NewId) -> list[Standby]:
    """The standbys that the group is to have. An earlier one stays until its replacement has data."""
    known = _known(state, group)
    if any(copy.move_id or is_missing(copy) for copy in group.copies):
        return known
    known = [one for one in known if one.is_local or _may_read(state, group, one)]
    current = [one for one in known if copied_group(state, one)]
    adapted = None if current else adapted_standby(state, group, known, now)
    remote = [standby for standby in current if not standby.is_local]
    best = adapted or _best(state, group, remote, now, new_id)
    if best is None:
        return _with_local(state, group, known, new_id)
    if best.is_complete and not best.joining:
        return [best]
    earlier = (
        next((one for one in known if _has_data_of(one, copy)), None) for copy in group.copies
    )
    return [best, *{one.id: one for one in earlier if one and one.id != best.id}.values()]


def _with_local(
    state: State, group: VolumeGroup, known: list[Standby], new_id: NewId
) -> list[Standby]:
    """The standbys of a group for which no other node is suitable."""
    local = next((item for item in known if item.is_local and copied_group(state, item)), None)
    if local and local.is_complete and not local.joining:
        return [standby for standby in known if standby is local or not standby.is_local]
    if local or not may_be_local(state, group) or targets.why_no_source(state, group):
        return known
    node = state.nodes[group.node_id]
    return [_new(with_dropped_volumes(state, group, node), node, {}, new_id()), *known]


def _may_read(state: State, group: VolumeGroup, standby: Standby) -> bool:
    """Whether its node satisfies the constraints of the services whose volumes it gets."""
    names = {one.name for one in (*standby.volumes, *standby.joining)}
    users = essential(group).users
    services = {one.service.id: one.service for one in users if one.volume.name in names}
    return suits_all(services.values(), state.nodes[standby.target_id])


def _has_data_of(standby: Standby, copy: VolumeCopy) -> bool:
    return standby.is_complete and copy.name in standby.names


def _known(state: State, group: VolumeGroup) -> list[Standby]:
    found = (one for copy in group.copies for one in standbys_of(state, copy))
    return list({one.id: one for one in found}.values())


def _best(
    state: State, group: VolumeGroup, current: Sequence[Standby], now: float, new_id: NewId
) -> Standby | None:
    """An existing or a new standby on the best node; None if no node is suitable."""
    unable = nodes_to_avoid(state, group.services)

    def drawbacks(node_id: str) -> tuple[int, ...]:
        node = state.nodes[node_id]
        zones = targets.shared_zones(state, group, node)
        return *targets.drawbacks(state, group, node, unable), zones

    usable = (
        one
        for one in current
        if not targets.is_failing(one)
        and not targets.why_cannot_take_over(state, group, state.nodes[one.target_id])
    )
    best = min(usable, key=lambda standby: drawbacks(standby.target_id), default=None)
    is_urgent = best is not None and best.target_id in unable
    avoided = avoided_nodes(current, now, AVOID_URGENT_SECONDS if is_urgent else AVOID_SECONDS)
    if (best is None or any(drawbacks(best.target_id))) and not targets.why_no_source(state, group):
        node = targets.best_target(state, group, {*avoided, *(one.target_id for one in current)})
        if node and (best is None or drawbacks(node.id) < drawbacks(best.target_id)):
            return _new(with_dropped_volumes(state, group, node), node, avoided, new_id())
    if best is None or avoided == best.avoided:
        return best
    return replace(best, avoided=avoided)


def avoided_nodes(
    standbys: Sequence[Standby], now: float, seconds: float = AVOID_SECONDS
) -> dict[str, float]:
    """The nodes that get no new standby for now, with the time of their last failure."""
    failures = {key: at for one in standbys for key, at in one.avoided.items()}
    failures |= {one.target_id: one.ended_at for one in standbys if targets.is_failing(one)}
    recent = sorted((at, key) for key, at in failures.items() if now < at + seconds)
    return {key: at for at, key in recent[-AVOIDED_MAX:]}


def _new(group: VolumeGroup, target: Node, avoided: Mapping[str, float], key: str) -> Standby:
    return Standby(
        id=key,
        volumes=tuple(standby_volumes(group)),
        source_id=group.node_id,
        target_id=target.id,
        avoided=avoided,
    )
