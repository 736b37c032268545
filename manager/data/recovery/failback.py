"""Failback: undoes the failover of a protected stack whose source returns before anything has written. Pure.

The rule. Volumes go back only if no writer has started on the target's copies, and none ever will.

Why that loses no write (``tests/models/failback.pml``):

1. Until the activation is ordered, the target has only a standby, which no container can mount. That stays.
2. The target marks each volume that it installs as *unwritten*, and removes the mark from its disk before a writer
   starts. So a crash can lose a mark, but leaves no false one. The states of tasks prove nothing: reports are late.
3. The leader orders a *seal*, dated after every earlier assignment of these copies. The target seals a volume that is
   unwritten, and then starts no writer on it. It reports the date once that is on its disk. Only an assignment from
   after that date lifts the seal, so no delayed one does.
4. One entry returns all claims, once every copy has reported this very seal and the source has passed a read check.
   From then on the target's copies are assigned as stale, which lifts no seal. They remain a source for a recovery.
5. Otherwise the leader withdraws the seal, and the failover continues. A later seal has a later date.

The volumes cannot go back and forth: another failover needs a complete standby, and the source to be lost again.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from common.features import PAIRS, is_enabled, supports
from common.model.node import Availability
from common.model.recovery import RecoveredGroup, Recovery, SourceKind
from common.model.volume import Staleness, StaleReason, VolumeCopy
from manager.data.recovery.plan import services_of
from manager.data.recovery.retirement import detach, start_deletion
from manager.store.changes import Change, Update
from manager.store.decision import Decision, NewId
from manager.store.state import State
from manager.volumes.claims import is_decided_against, is_missing, is_node_lost, is_node_ready
from manager.volumes.deletion import is_due, judge, request_checks
from manager.volumes.groups import group_of, services_of_groups, suits_all
from manager.volumes.histories import derived_id, history_id, history_of, with_standby_of
from manager.volumes.history_notes import rolled_back_at
from manager.volumes.migrations import marks_of_failback

SEAL_SECONDS_MAX: Final = 30.0
"""How long the services wait for the answers of both nodes."""
RETRY_SECONDS: Final = 300.0
"""After an attempt that has failed."""
_TICK_SECONDS: Final = 0.01


def decide(
    state: State, recovery: Recovery, group: RecoveredGroup, now: float, new_id: NewId
) -> Decision | None:
    """The next step of a failback; None if the failover is to continue."""
    sources = _returned_copies(state, recovery, group)
    standby = state.standbys.get(group.standby_id)
    if sources and group.is_open and standby and standby.activation is None:
        return Decision(changes=_ended(state, recovery, group, now))
    targets = _unwritten_copies(state, group) if sources else []
    if not targets:
        return _write(recovery, group, replace(group, sealed_at=0.0)) if group.sealed_at else None
    if not group.sealed_at:
        return _seal(recovery, group, targets, now)
    checks = [judge(state, copy) for copy in targets]
    is_sealed = all(copy.facts and copy.facts.sealed_at == group.sealed_at for copy in targets)
    if is_sealed and all(check.may_delete for check in checks):
        changes = _switched_back(state, group, sources, targets, now)
        return Decision(changes=(*_ended(state, recovery, group, now), *changes))
    deadline = group.sealed_at + SEAL_SECONDS_MAX
    if now >= deadline or any(check.must_keep for check in checks):
        failed = replace(group, sealed_at=0.0, next_seal_at=now + RETRY_SECONDS)
        return _write(recovery, group, failed)
    requests = (change for copy in targets for change in request_checks(state, copy, new_id))
    return Decision(changes=tuple(requests), look_again_at=deadline)


def _returned_copies(state: State, recovery: Recovery, group: RecoveredGroup) -> list[VolumeCopy]:
    """The group's copies on a source that was down, and can run their services again; all or none."""
    if group.failover is None or group.error or not is_node_ready(state, recovery.node_id):
        return []
    node = state.nodes[recovery.node_id]
    found = ((volume, state.volumes.copy(volume.name, node.id)) for volume in group.volumes)
    copies = [
        copy
        for volume, copy in found
        if copy and copy.lost_at and volume.history_id in ("", history_id(copy))
        if not (is_missing(copy) or is_decided_against(copy) or is_due(copy))
        if bool(copy.stale) == bool(group.switched_at)
    ]
    services = filter(None, map(state.service_named, services_of(group)))
    claimed = (state.volumes.copy(copy.name, group.target_id) for copy in copies)
    is_possible = (
        len(copies) == len(group.volumes)
        and not group.is_rewound
        and is_enabled(state.cluster(), PAIRS)
        and supports(node, PAIRS)
        and recovery.created_at > rolled_back_at(state)
        and node.spec.availability is Availability.ACTIVE
        and not node.description.is_exiting
        and any(service.protection for service in services)
        and suits_all(services_of_groups(state, (*copies, *filter(None, claimed))), node)
    )
    return copies if is_possible else []


def _unwritten_copies(state: State, group: RecoveredGroup) -> list[VolumeCopy]:
    """The copies that the activation has installed, if they may be unwritten and nothing else has taken them."""
    names = {
        volume.name
        for volume in group.volumes
        if volume.source is SourceKind.STANDBY or group.switched_at
    }
    found = (state.volumes.copy(name, group.target_id) for name in sorted(names))
    copies = [
        copy
        for copy in found
        if copy and copy.facts and copy.facts.is_unwritten and not (copy.stale or copy.move_id)
        if history_id(copy) == derived_id(group.standby_id, copy.name)
        if group.is_open or copy.chosen_at == group.switched_at
        if names.issuperset(group_of(state, copy).names)
        if all(restore.is_finished for restore in state.restore.named(copy.name))
    ]
    return copies if len(copies) == len(names) and not is_node_lost(state, group.target_id) else []


def _seal(
    recovery: Recovery, group: RecoveredGroup, targets: Sequence[VolumeCopy], now: float
) -> Decision | None:
    """The entry names the versions of the copies, so none is restated between this date and the order."""
    if now < group.next_seal_at:
        return None
    if now <= (latest := max(copy.restated_at or copy.created_at for copy in targets)):
        return Decision(look_again_at=latest + _TICK_SECONDS)
    unchanged = (Update(object=copy) for copy in targets)
    return _write(recovery, group, replace(group, sealed_at=now), *unchanged)


def _write(recovery: Recovery, old: RecoveredGroup, new: RecoveredGroup, *more: Change) -> Decision:
    return Decision(changes=(Update(object=recovery.with_group(old, new)), *more))


def _ended(
    state: State, recovery: Recovery, group: RecoveredGroup, now: float
) -> tuple[Change, ...]:
    """The recovery is judged again without the group. The store rejects this if the source is lost meanwhile."""
    after = replace(
        recovery,
        groups=tuple(other for other in recovery.groups if other is not group),
        returned=(*recovery.returned, replace(group, returned_at=now)),
        ended_at=0.0,
        error="",
    )
    return Update(object=after), Update(object=state.nodes[recovery.node_id])


def _switched_back(
    state: State,
    group: RecoveredGroup,
    sources: Sequence[VolumeCopy],
    targets: Sequence[VolumeCopy],
    now: float,
) -> Iterator[Change]:
    """The source's history continues. The target has an earlier state of it, like the source of a move."""
    by_name = {copy.name: copy for copy in sources}
    for target in targets:
        source = by_name[target.name]
        stale = Staleness(reason=StaleReason.MOVED, since=now, successor=source.node_name)
        data_at = target.history.branched_at if target.history else 0.0
        left = replace(target, users=(), stale=stale, history=history_of(source), blocked="")
        yield Update(object=replace(left, lost_at=data_at))
        if group.switched_at:
            source = replace(with_standby_of(source, target), users=target.users, stale=None)
        yield Update(object=replace(source, lost_at=0.0, chosen_at=now))
    yield from marks_of_failback(state, targets)
    yield from _ended_standbys(state, group, by_name)


def _ended_standbys(
    state: State, group: RecoveredGroup, sources: dict[str, VolumeCopy]
) -> Iterator[Change]:
    """What is left of the activated standby, and those of the target's copies: the source has all their writes."""
    if (used := state.standbys.get(group.standby_id)) and not used.is_deleting:
        rest = tuple(volume for volume in used.volumes if volume.name not in sources)
        yield start_deletion(replace(used, volumes=rest)) if rest else detach(used)
    for standby in state.standbys_by_source.of(group.target_id):
        if sources.keys() >= set(standby.names):
            volumes = tuple(
                replace(volume, history=history_of(sources[volume.name]) or volume.history)
                for volume in standby.volumes
            )
            yield start_deletion(replace(standby, volumes=volumes))
