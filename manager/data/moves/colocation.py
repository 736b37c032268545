"""Plans and starts the moves that bring the volumes of a protected stack's group to one node."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from common.model.node import Node, Role, node_name
from common.model.service import Service
from common.model.standby import Standby
from common.model.volume import MoveCause, MovePhase, VolumeCopy
from common.text.wording import and_more, named
from manager.cluster.quorum import can_be_lost
from manager.data.moves import transitions
from manager.data.moves.checks import why_cannot_take_tasks, why_not_ready
from manager.data.moves.planner import (
    BLOCKED_SECONDS,
    Refusal,
    cause_of_move,
    recent_failure,
    refusals_text,
)
from manager.services.reachability import nodes_to_avoid
from manager.store.changes import Change
from manager.store.decision import Decision, NewId
from manager.store.indexes import group_key
from manager.store.state import State
from manager.volumes.claims import (
    CLAIMS_PER_TASK_MAX,
    active_move,
    has_data,
    name_of_node,
    was_never_created,
)
from manager.volumes.groups import (
    VolumeGroup,
    colocated_copies,
    colocated_volumes,
    group_of,
    joined,
)
from manager.volumes.histories import history_id
from manager.volumes.inventory import InBackup, Inventory
from manager.volumes.move_checks import why_cannot_leave, why_cannot_take_volumes
from manager.volumes.standbys import complete_standby, created_empty_at

ATTEMPTS_MAX: Final = 3
SETTLE_SECONDS: Final = 10.0
"""How long the leader waits after a change of a service or a copy: a deploy or a recovery may have more of them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Colocation:
    """How the volumes of one group get to one node."""

    parts: tuple[VolumeGroup, ...]
    """What each node has of them now."""
    target_id: str = ""
    blocked: str = ""
    """Why they stay apart; there is no target then."""

    @property
    def moves(self) -> list[VolumeGroup]:
        """The parts that go to the target, each with one move."""
        return [part for part in self.parts if self.target_id not in ("", part.node_id)]


def plan_colocations(state: State, services: Iterable[Service], now: float) -> list[Colocation]:
    """For services with their ``protection``, which need not be stored yet: the groups that move, or are split.

    A group that is whole moves only from a node whose loss would end the quorum. The leader does not start that
    move by itself, since it would undo a ``volume move``: commit ``start`` with the protection.
    """
    plans = (_plan(state, members, now) for members in by_group(services))
    return [one for one in plans if one.moves or one.blocked]


def start(state: State, plan: Colocation, new_id: NewId) -> Iterator[Change]:
    """Starts the moves of a plan that have not started yet."""
    for part in plan.moves:
        if not any(copy.move_id for copy in part.copies):
            yield from transitions.start(state, new_id(), part, plan.target_id, MoveCause.SHARING)


def colocate(state: State, key: str, now: float, new_id: NewId) -> Decision:
    """Starts the moves for the group with that ``group_key``, if it is split."""
    services = list(state.services_by_group.of(key))
    copies = _copies(state, services)
    if len({copy.node_id for copy in copies}) <= 1:
        return Decision()
    changed_at = (*(one.updated_at for one in services), *(one.chosen_at for one in copies))
    if any(0 <= now - at < SETTLE_SECONDS for at in changed_at):
        return Decision(look_again_at=now + BLOCKED_SECONDS)
    changes = tuple(start(state, _plan(state, services, now), new_id))
    return Decision(changes=changes, look_again_at=now + BLOCKED_SECONDS)


def disagreements(state: State, services: Iterable[Service], now: float) -> list[str]:
    """Which volumes of a stack's protected services a failover would take from different instants, and why."""
    groups = by_group(services)
    return [*filter(None, (*(why_split(state, one, now) for one in groups), why_separate(groups)))]


def why_separate(groups: Sequence[Sequence[Service]]) -> str:
    """Why the volumes of a stack are in several groups; "" if they are not."""
    if len(groups) <= 1:
        return ""
    names = [
        sorted({one.name for each in group for one in colocated_volumes(each)}) for group in groups
    ]
    first, *others = (named("volume", one) for one in names)
    why = (
        f"at most {CLAIMS_PER_TASK_MAX} volumes stay together"
        if sum(map(len, names)) > CLAIMS_PER_TASK_MAX
        else "no two nodes satisfy the constraints of all their services"
    )
    return f"{first} can disagree with {and_more(others)} after a failover: {why}"


def why_split(state: State, services: Sequence[Service], now: float) -> str:
    """Why a failover would take the volumes of one group from different instants; "" if it would not."""
    copies = _copies(state, services)
    if len({copy.node_id for copy in copies}) <= 1:
        return _why_synced_apart(state, copies)
    plan = _plan(state, services, now)
    first, *others = (
        f"{named('volume', part.names)} on {name_of_node(state, part.node_id)}"
        for part in plan.parts
    )
    text = f"{first} can disagree with {and_more(others)} after a failover"
    if plan.blocked:
        return f"{text}, and cannot move to one node: {plan.blocked}"
    return f"{text}, until they have moved to {name_of_node(state, plan.target_id)}"


def _why_synced_apart(state: State, copies: Sequence[VolumeCopy]) -> str:
    """Volumes that have just come together still fail over to the standbys that they had before."""
    standbys = {one.id: one for copy in copies if (one := complete_standby(state, copy))}
    lacking = {key: _older_volumes_outside(one, copies) for key, one in standbys.items()}
    if not standbys or not all(lacking.values()):
        return ""
    first = min(standbys.values(), key=lambda one: one.names)
    inside = sorted({copy.name for copy in copies}.intersection(first.names))
    return (
        f"{named('volume', inside)} can disagree with {named('volume', lacking[first.id])} "
        "after a failover, until one standby has them all"
    )


def _older_volumes_outside(standby: Standby, copies: Iterable[VolumeCopy]) -> list[str]:
    """The others did not exist at its instant, so a failover rightly starts them empty."""
    older = (one for one in copies if one.is_created and created_empty_at(one) <= standby.data_at)
    inside = (one.name for one in (*standby.volumes, *standby.joining))
    return sorted({one.name for one in older}.difference(inside))


def by_group(services: Iterable[Service]) -> list[list[Service]]:
    """The services of each group."""
    groups: dict[str, list[Service]] = {}
    for service in services:
        groups.setdefault(group_key(service), []).append(service)
    return [members for key, members in sorted(groups.items()) if key]


def _copies(state: State, services: Iterable[Service]) -> list[VolumeCopy]:
    """A claim whose volume was never created binds no slot."""
    copies = (copy for one in services for copy in colocated_copies(state, one))
    return [copy for copy in copies if not was_never_created(state, copy)]


def _parts(state: State, services: Sequence[Service]) -> tuple[VolumeGroup, ...]:
    by_node: dict[str, list[VolumeGroup]] = {}
    seen: set[str] = set()
    for copy in _copies(state, services):
        if copy.id not in seen:
            group = group_of(state, copy)
            seen.update(one.id for one in group.copies)
            by_node.setdefault(copy.node_id, []).append(group)
    return tuple(sorted(map(joined, by_node.values()), key=lambda part: part.names))


def _plan(state: State, services: Sequence[Service], now: float) -> Colocation:
    parts = _parts(state, services)
    plan = Colocation(parts=parts)
    if len(parts) > 1:
        why = next(filter(None, (_why_must_wait(state, part) for part in parts)), "")
        return (
            replace(plan, blocked=why)
            if why
            else _with_target(state, plan, state.nodes.values(), now)
        )
    if (
        not parts
        or _why_must_wait(state, parts[0])
        or can_be_lost(state, state.nodes[parts[0].node_id])
    ):
        return plan
    safe = (node for node in state.nodes.values() if node.spec.role is Role.WORKER)
    return replace(_with_target(state, plan, safe, now), blocked="")


def _why_must_wait(state: State, part: VolumeGroup) -> str:
    """A failover, a recovery, a drain and a constraint come first."""
    node = state.nodes.get(part.node_id)
    if node is None:
        return f"the node of {named('volume', part.names)} was removed"
    if why_not_ready(node):
        return f"node {node_name(node)} is {node.status.state.value}"
    if cause_of_move(part, node) is not None and not _targets(state, (part,)):
        return f"{named('volume', part.names)} must leave node {node_name(node)} first"
    for copy in part.copies:
        if copy.facts is None:
            return f"node {node_name(node)} has not reported volume {copy.name} yet"
        if any(not one.is_finished for one in state.restore.named(copy.name)):
            return f"volume {copy.name} is being restored"
    groups = (each for one in state.recoveries.values() if one.is_active for each in one.groups)
    busy = {volume.name for group in groups for volume in group.volumes}.intersection(part.names)
    return f"volume {min(busy)} is being recovered" if busy else ""


def _targets(state: State, parts: Iterable[VolumeGroup]) -> set[str]:
    """Of the moves in progress."""
    moves = (active_move(state, copy) for part in parts for copy in part.copies)
    return {move.target_id for move in moves if move is not None}


def _with_target(state: State, plan: Colocation, nodes: Iterable[Node], now: float) -> Colocation:
    parts, targets = plan.parts, _targets(state, plan.parts)
    if len(targets) > 1:
        return replace(plan, blocked="they are moving to different nodes")
    sizes = {part.node_id: _size(state, part) for part in parts}
    unable = nodes_to_avoid(state, (service for part in parts for service in part.services))

    def rank(node: Node) -> tuple[bool, bool, int, int, int, str]:
        known_bytes, filled = sizes.get(node.id, (0, -1))
        tasks = len(state.tasks_of_node(node.id))
        return (
            node.id in unable,
            not can_be_lost(state, node),
            -known_bytes,
            -filled,
            tasks,
            node.id,
        )

    whole, refusals = joined(parts), []
    for node in sorted((one for one in nodes if not targets or one.id in targets), key=rank):
        unsuitable = why_not_ready(node) or why_cannot_take_tasks(state, whole, node)
        away = (part for part in parts if part.node_id != node.id)
        reasons = (_why_cannot_arrive(state, part, node, parts) for part in away)
        if not (
            why := unsuitable or _why_unsafe(state, parts, node) or next(filter(None, reasons), "")
        ):
            failure = "" if targets else _failure(state, parts, node, now)
            return replace(plan, blocked=failure) if failure else replace(plan, target_id=node.id)
        refusals.append(Refusal.of(whole, node, why, is_unsuitable=bool(unsuitable)))
    return replace(plan, blocked=refusals_text(refusals))


def _why_cannot_arrive(
    state: State, part: VolumeGroup, target: Node, parts: Sequence[VolumeGroup]
) -> str:
    others = {name for one in parts if one is not part for name in one.names}
    if twice := sorted(others.intersection(part.names)):
        return f"the services use several copies of volume {twice[0]}"
    if any(copy.move_id for copy in part.copies):
        return ""
    return why_cannot_leave(state, part) or why_cannot_take_volumes(state, part, target)


def _why_unsafe(state: State, parts: Sequence[VolumeGroup], target: Node) -> str:
    """Volumes that can fail over now must not lose that."""
    if can_be_lost(state, target) or not any(
        can_be_lost(state, state.nodes[one.node_id]) for one in parts
    ):
        return ""
    return "the managers would lose their quorum with it"


def _failure(state: State, parts: Sequence[VolumeGroup], target: Node, now: float) -> str:
    """Each attempt may stop the services, so they are limited until one of those is updated, or a move succeeds."""
    since = max(one.spec_version for part in parts for one in part.services)
    moves = {
        one.id: one for part in parts for one in state.volumes.moves_of(part.names[0])
    }.values()
    since = max((since, *(one.version for one in moves if one.phase is MovePhase.DONE)))
    failed = [
        one for one in moves if one.cause is MoveCause.SHARING and one.error and one.version > since
    ]
    if len({one.created_at for one in failed}) >= ATTEMPTS_MAX:
        last = max(failed, key=lambda one: one.ended_at)
        return (
            f"{ATTEMPTS_MAX} attempts have failed ({last.error}); "
            f"`swarmctl volume move {last.volumes[0]} {node_name(target)}` tries again"
        )
    return next(filter(None, (recent_failure(state, part, target, now) for part in parts)), "")


def _size(state: State, part: VolumeGroup) -> tuple[int, int]:
    """Its bytes, as far as a standby or a backup has told them, and how many of its volumes have files."""
    standbys = filter(None, (complete_standby(state, copy) for copy in part.copies))
    synced = sum({one.id: one.target.size_bytes for one in standbys}.values())
    inventory = Inventory(state)
    saved = filter(None, (_newest_backup(inventory, copy) for copy in part.copies))
    return max(synced, sum(one.volume.size_bytes for one in saved)), sum(map(has_data, part.copies))


def _newest_backup(inventory: Inventory, copy: VolumeCopy) -> InBackup | None:
    return inventory.of(copy.name).newest_backup(history_id(copy))
