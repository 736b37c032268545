"""Where the volumes of a task let it run, and what it claims there."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from common.features import VOLUMES
from common.model.node import Node, is_down, node_name
from common.model.service import Service
from common.model.task import Task
from common.model.volume import MoveCause, MovePhase, VolumeCopy
from common.services.service_volumes import (
    NamedVolume,
    follows_volumes,
    volumes_of_service,
    volumes_of_task,
)
from common.text.wording import and_more
from manager.store.changes import ClaimVolume
from manager.store.indexes import group_key
from manager.store.state import State
from manager.volumes.affinity import Affinity, Bond, affinity_of_claim, affinity_without_claim
from manager.volumes.claims import (
    DOWN,
    DRAINED,
    active_move,
    has_data,
    host_of,
    is_abandoned,
    is_missing,
    is_outdated,
    is_replaced_while_down,
    pinned_volumes,
    shares_claim,
    shares_volumes,
    suits,
    user_of,
    wants_one_copy,
    was_never_created,
    why_unusable,
)
from manager.volumes.groups import (
    can_meet,
    colocated_volumes,
    group_of,
    services_of_groups,
    suits_all,
    why_replicas_wait,
)
from manager.volumes.history_notes import successor_of
from manager.volumes.locks import lock_of_move, moving_text
from manager.volumes.needed_features import features_to_store
from manager.volumes.standbys import complete_standby, standbys_of

if TYPE_CHECKING:
    from manager.volumes.group_nodes import GroupNode

NEIGHBOURS_MAX = 64
"""How many services that are connected by shared volumes a first placement considers."""
_WAYS_OUT = {
    DOWN: ": bring it back, or run `swarmctl node recover {}` if it is lost",
    DRAINED: ": make it active again, or move the data with `swarmctl node drain {}`",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Location:
    """The nodes that a task's volumes permit."""

    nodes: frozenset[str] | None = None
    """Those with its data, which may be paused or still being drained; None: any node. Empty: it waits."""
    reason: str = ""
    """Why only these, for users."""
    advice: str = ""
    """What to do if they have no room."""
    preferred: frozenset[str] = frozenset()
    excluded: frozenset[str] = frozenset()
    features: tuple[str, ...] = ()
    """That the node must support to get new volumes."""
    ignores_constraints: bool = False
    """A failed move has stopped the task: it runs where its data is until the next attempt."""


ANYWHERE = Location()


@dataclass(frozen=True, slots=True, kw_only=True)
class Located:
    """The location of a task, and what its assignment and its wait involve."""

    location: Location = ANYWHERE
    claims: tuple[ClaimVolume, ...] = ()
    """For the node of its assignment, which is still to be filled in."""
    gather: tuple[VolumeCopy, str] | None = None
    """A copy that has to move to this node before the task can run."""
    affects_others: bool = False
    """Its assignment may change the location of other tasks."""
    goes_first: bool = False
    """Its claim decides where the other slots of its service run, so it is assigned before them."""
    first_of_group: str = ""
    """The ``group_key`` of a protected stack's group that has no volume yet, and will follow this task."""


class Locator:
    """Locates tasks in one state. Slots without a claim share the work, so use a new one after each change."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._unclaimed: dict[tuple[str, int, str], Affinity] = {}
        self._groups: dict[str, GroupNode] = {}

    def locate(self, task: Task) -> Located:
        """Where a task that has no node yet may run."""
        state = self._state
        service, cluster = state.services.get(task.service_id), state.cluster()
        if service is None or cluster is None or VOLUMES not in cluster.features:
            return Located()
        volumes = pinned_volumes(service, task)
        if not volumes:
            return Located(location=_without_stale_copies(state, task))
        if not cluster.has_adopted_volumes:
            return Located(location=_waiting("the swarm is recording where its volumes are"))
        affinities = [self.affinity(service, task, volume) for volume in volumes]
        located = _combine(state, service, task, affinities)
        if (key := group_key(service)) and _needs_new_volumes(service, affinities):
            located = self._with_group(key, located, _preferred(affinities))
        if located.location.excluded and (host := _abandoned_host(state, task, volumes)):
            reason = f"`swarmctl node recover {host}` restores its data; {located.location.reason}"
            located = replace(located, location=replace(located.location, reason=reason))
        claims = {
            volume.name: _claim(state, service, task, volume)
            for volume, affinity in zip(volumes, affinities, strict=True)
            if affinity.bond is not Bond.EXTERNAL
        }
        goes_first = any(
            shares_claim(task, volume)
            and located.location.nodes != frozenset((claim.previous_node_id,))
            for volume in volumes
            if (claim := claims.get(volume.name))
        ) or any(
            affinity.bond is Bond.FOUND and volume.writes and not wants_one_copy(service, volume)
            for volume, affinity in zip(volumes, affinities, strict=True)
        )
        goes_first |= shares_volumes(service) and any(
            affinity.bond not in (Bond.CLAIMED, Bond.EXTERNAL) and not volume.is_per_slot
            for volume, affinity in zip(volumes, affinities, strict=True)
        )
        is_shared = any(
            (one.bond is not Bond.CLAIMED and not _joins_others(located, one))
            and len(state.volumes.services_mounting(one.name)) > 1
            for one in affinities
        )
        return replace(
            located,
            claims=tuple(claims.values()),
            affects_others=is_shared
            or goes_first
            or bool(located.location.preferred or located.first_of_group),
            goes_first=goes_first,
        )

    def _with_group(self, key: str, located: Located, with_data: frozenset[str]) -> Located:
        """Only a preference: a task for which the node has no room runs elsewhere, and ``status`` reports that."""
        from manager.volumes.group_nodes import group_node  # noqa: PLC0415 - only with protection

        if key not in self._groups:
            self._groups[key] = group_node(self._state, key)
        found = self._groups[key]
        if with_data and found.node_id not in with_data:
            return located
        if found.waits:
            return Located(location=_waiting(found.waits))
        if not found.node_id:
            return replace(located, first_of_group=key)
        return Located(location=replace(located.location, preferred=frozenset((found.node_id,))))

    def affinity(self, service: Service, task: Task, volume: NamedVolume) -> Affinity:
        """Where one of its volumes lets the task run."""
        state = self._state
        claimed = state.volumes.claimed(volume.name, user_of(task, volume))
        affinity = claimed and affinity_of_claim(state, service, task, volume, claimed)
        if affinity:
            return affinity
        key = service.id, task.spec_version, volume.name
        if key not in self._unclaimed:
            self._unclaimed[key] = affinity_without_claim(state, service, task.spec, volume)
        return self._unclaimed[key]


def _needs_new_volumes(service: Service, affinities: Sequence[Affinity]) -> bool:
    """Whether no existing data ties the task to a node, and it gets a copy that belongs with its group."""
    if any(one.copies or one.waits for one in affinities):
        return False
    names = {volume.name for volume in colocated_volumes(service)}
    return any(one.bond is Bond.FREE and one.name in names for one in affinities)


def _preferred(affinities: Sequence[Affinity]) -> frozenset[str]:
    return frozenset[str]().union(*(one.preferred for one in affinities))


def _abandoned_host(state: State, task: Task, volumes: Sequence[NamedVolume]) -> str:
    """The name of the node with the task's data, if the user has given that up."""
    claimed = (state.volumes.claimed(one.name, user_of(task, one)) for one in volumes)
    return next((host_of(state, one) for one in claimed if one and is_abandoned(state, one)), "")


def _joins_others(located: Located, affinity: Affinity) -> bool:
    """Whether the task can only use a copy that other services have claimed already."""
    nodes = located.location.nodes
    return affinity.bond is Bond.SHARED and nodes == _nodes_of(affinity)


def _claim(state: State, service: Service, task: Task, volume: NamedVolume) -> ClaimVolume:
    user = user_of(task, volume)
    previous = state.volumes.claimed(volume.name, user)
    abandons = (
        previous is not None
        and is_abandoned(state, previous)
        and not was_never_created(state, previous)
        and not is_replaced_while_down(service)
    )
    return ClaimVolume(
        name=volume.name,
        node_id="",
        user=user,
        previous_node_id=previous.node_id if previous else "",
        abandons=abandons,
    )


def _without_stale_copies(state: State, task: Task) -> Location:
    """A task that follows no volume still cannot run on a stale copy."""
    copies = (copy for one in volumes_of_task(task) for copy in state.volumes.named(one.name))
    stale = [copy for copy in copies if copy.stale]
    names = and_more(sorted({copy.name for copy in stale}))
    return Location(excluded=frozenset(copy.node_id for copy in stale), reason=names)


def _waiting(reason: str) -> Location:
    return Location(nodes=frozenset(), reason=reason)


def _combine(state: State, service: Service, task: Task, affinities: Sequence[Affinity]) -> Located:
    for affinity in affinities:
        if reason := affinity.waits or _being_moved(state, affinity):
            return Located(location=_waiting(reason))
    tied = [affinity for affinity in affinities if affinity.copies]
    if tied and not _meets(state, task, tied):
        tied = _without_separated(state, service, tied)
        if tied and not _meets(state, task, tied):
            return _gathering(state, service, tied)
    free = [affinity for affinity in affinities if affinity not in tied]
    excluded = frozenset[str]().union(*(affinity.excluded for affinity in free))
    if tied:
        location = _on_copies(state, task, tied, excluded)
        return Located(location=replace(location, advice=why_replicas_wait(service)))
    preferred = _preferred(free)
    # A preferred node has data, which matters more than its release.
    features = () if preferred else features_to_store(service)
    preferred = preferred or _near_neighbours(state, service, task.slot)
    names = and_more([affinity.name for affinity in free if affinity.excluded])
    location = Location(preferred=preferred, excluded=excluded, features=features, reason=names)
    return Located(location=location)


def _being_moved(state: State, affinity: Affinity) -> str:
    locks = (lock_of_move(state, copy) for copy in affinity.copies)
    return next((lock.reason for lock in locks if lock is not None), "")


def _common_nodes(state: State, affinities: Sequence[Affinity]) -> list[Node]:
    ids = set.intersection(*({copy.node_id for copy in affinity.copies} for affinity in affinities))
    return [state.nodes[node_id] for node_id in sorted(ids)]


def _meets(state: State, task: Task, affinities: Sequence[Affinity]) -> bool:
    """Whether one node has all the copies and suits the task. Its own claims move when it does not suit."""
    nodes = _common_nodes(state, affinities)
    if all(affinity.bond is Bond.CLAIMED for affinity in affinities):
        return bool(nodes)
    return any(suits(task.spec, node) for node in nodes)


def _without_separated(
    state: State, service: Service, affinities: Sequence[Affinity]
) -> list[Affinity]:
    """Drops the shared copies from whose users constraints separate the task: it gets its own."""
    kept = [affinity for affinity in affinities if affinity.bond is not Bond.SHARED]
    for affinity in affinities:
        copies = [one.copies[0] for one in (*kept, affinity)]
        if affinity.bond is Bond.SHARED and can_meet(state, service, copies):
            kept.append(affinity)
    return kept


def _gathering(state: State, service: Service, affinities: Sequence[Affinity]) -> Located:
    """Waits for the move that brings the task's volumes to one node that suits all their users."""
    # The copies that others use stay where they are, if possible.
    ordered = sorted(affinities, key=lambda affinity: affinity.bond is not Bond.SHARED)
    services = [service, *services_of_groups(state, (one.copies[0] for one in ordered))]
    first = [state.nodes[copy.node_id] for affinity in ordered for copy in affinity.copies]
    others = sorted(state.nodes.values(), key=lambda node: len(state.tasks_of_node(node.id)))
    refusal = ""
    for node in (*first, *others):
        away = [one.copies[0] for one in ordered if node.id not in _nodes_of(one)]
        if not away or not suits_all(services, node):
            continue
        why = next(filter(None, (_why_cannot_gather(state, copy, node) for copy in away)), "")
        if not why:
            return Located(
                location=_waiting(_gathering_text(state, away[0], node)), gather=(away[0], node.id)
            )
        refusal = refusal or why
    where = and_more([f"{one.name} is on {host_of(state, one.copies[0])}" for one in affinities])
    why = refusal or "no node satisfies the constraints of all services that use them"
    return Located(location=_waiting(f"volume {where}, and has to move first: {why}"))


def _nodes_of(affinity: Affinity) -> frozenset[str]:
    return frozenset(copy.node_id for copy in affinity.copies)


def _why_cannot_gather(state: State, copy: VolumeCopy, target: Node) -> str:
    from manager.volumes import move_checks  # noqa: PLC0415 - only when volumes must move

    for node in (state.nodes[copy.node_id], target):
        if is_down(node):
            return f"node {node_name(node)} is down"
    group = group_of(state, copy)
    why = move_checks.unsuitable_target(target, group.services)
    why = why or move_checks.why_cannot_take_volumes(state, group, target)
    return move_checks.why_cannot_leave(state, group) or (
        why and f"node {node_name(target)} cannot take it: {why}"
    )


def _gathering_text(state: State, copy: VolumeCopy, target: Node) -> str:
    if (move := active_move(state, copy)) is not None:
        return moving_text(state, copy, move.target_id)
    host = node_name(target)
    return (
        f"volume {copy.name} has to move from {host_of(state, copy)} to {host}; if that does not "
        f"start, `swarmctl volume move {copy.name} {host}` says why"
    )


def _on_copies(
    state: State, task: Task, affinities: Sequence[Affinity], excluded: frozenset[str]
) -> Location:
    found = [
        _on_node(state, task, affinities, node, excluded)
        for node in _common_nodes(state, affinities)
    ]
    usable = [location for location in found if location.nodes]
    if not usable:
        return found[0]
    ids = frozenset[str]().union(*(location.nodes or () for location in usable))
    return replace(usable[0], nodes=ids)


def _on_node(
    state: State, task: Task, affinities: Sequence[Affinity], node: Node, excluded: frozenset[str]
) -> Location:
    copies = [copy for one in affinities for copy in one.copies if copy.node_id == node.id]
    first, host = copies[0], host_of(state, copies[0])
    where = f"volume {first.name} is on node {host}"
    if (unusable := why_unusable(node)) and not any(map(is_outdated, copies)):
        return _waiting(f"{where}, which is {unusable}{_WAYS_OUT[unusable].format(host)}")
    if missing := next(filter(is_missing, copies), None):
        return _waiting(missing_text(state, missing))
    if node.id in excluded:
        return _waiting(f"{where}, where another volume of the task is stale or being moved")
    location = Location(nodes=frozenset((node.id,)), reason=where)
    if suits(task.spec, node):
        return location
    if _was_stopped_for_nothing(state, first):
        return replace(location, ignores_constraints=True)
    return _waiting(why_misplaced(state, first))


def why_misplaced(state: State, copy: VolumeCopy) -> str:
    """What a task waits for whose constraints exclude the node of its volume."""
    move = active_move(state, copy)
    if move is not None:
        return moving_text(state, copy, move.target_id)
    where = f"volume {copy.name} is on node {host_of(state, copy)}, which the constraints exclude"
    return f"{where}; {copy.blocked}" if copy.blocked else where


def missing_text(state: State, copy: VolumeCopy) -> str:
    """What to do about a volume that has disappeared or is outdated."""
    host = host_of(state, copy)
    if is_outdated(copy):
        successor = successor_of(state, copy)
        newer = f"; {host_of(state, successor)} has a newer one" if successor else ""
        return (
            f"volume {copy.name} on node {host} is outdated: it was moved or replaced before the swarm's "
            f"state was rolled back. Choose a copy with `swarmctl volume use {copy.name} NODE`{newer}"
        )
    if copy.facts and copy.facts.failure:
        return (
            f"the disk of volume {copy.name} on node {host} has failed ({copy.facts.failure}): repair "
            f"it, or continue from a standby or a backup with `swarmctl node recover {host}`"
        )
    if complete_standby(state, copy):
        return (
            f"volume {copy.name} has disappeared from node {host}: restore its directory, or switch "
            f"to its standby with `swarmctl node recover {host}`"
        )
    has_others = any(map(has_data, state.volumes.named(copy.name)))
    choose = f"choose another copy with `swarmctl volume use {copy.name} NODE`, "
    has_local = any(standby.is_complete for standby in standbys_of(state, copy))
    kept = ", which keeps its local standby as a volume that you can export" if has_local else ""
    return (
        f"volume {copy.name} has disappeared from node {host}: restore its directory or a backup, "
        f"{choose if has_others else ''}"
        f"or start without the data with `swarmctl volume rm --node {host} {copy.name}`{kept}"
    )


def _was_stopped_for_nothing(state: State, copy: VolumeCopy) -> bool:
    """Whether a move for a changed constraint has stopped the users of the copy and then failed."""
    moves = sorted(state.volumes.moves_of(copy.name), key=lambda move: move.created_at)
    for move in reversed(moves):
        if move.phase is MovePhase.DONE:
            break
        is_failed = move.phase is MovePhase.FAILED and move.source_id == copy.node_id
        if is_failed and move.stopped_at and move.cause is MoveCause.CONSTRAINT:
            return True
    return False


def _near_neighbours(state: State, service: Service, slot: int) -> frozenset[str]:
    """Where a new volume saves a later move: with the data, and within the constraints, of connected services."""
    neighbours = list(_neighbours(state, service, slot))
    if not neighbours:
        return frozenset()
    with_data = frozenset(
        copy.node_id for other in neighbours for copy in state.volumes.of_service(other.spec.name)
    )
    constrained = [one for one in neighbours if one.spec.task_template.placement is not None]
    if with_data or not constrained:
        return with_data
    return frozenset(node.id for node in state.nodes.values() if suits_all(constrained, node))


def _neighbours(state: State, service: Service, slot: int) -> Iterator[Service]:
    """The single-replica services that are connected with this one by shared volumes."""
    seen, queue = {service.id}, [service]
    while queue and len(seen) < NEIGHBOURS_MAX:
        present = queue.pop()
        for volume in volumes_of_service(present, slot):
            if not (volume.is_pinned and wants_one_copy(present, volume)) or volume.options_digest:
                continue
            for other in state.volumes.services_mounting(volume.name):
                if (
                    other.id not in seen
                    and follows_volumes(other)
                    and wants_one_copy(other, volume)
                ):
                    seen.add(other.id)
                    queue.append(other)
                    yield other
