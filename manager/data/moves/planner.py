"""Starts the moves that drains, constraints and shared volumes require, or records why they cannot start."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import chain

from common.aio.backoff import backoff_seconds
from common.model.node import Node, NodeState, node_name
from common.model.service import Service
from common.model.task import TaskState, may_run
from common.model.volume import MoveCause, MovePhase, VolumeMove
from manager.cluster.quorum import can_be_lost
from manager.data.moves import transitions
from manager.data.moves.checks import why_cannot_take_tasks, why_not_ready
from manager.services.reachability import nodes_to_avoid
from manager.store.changes import Change, Update
from manager.store.decision import Decision, NewId, soonest
from manager.store.state import State
from manager.volumes.claims import (
    has_data,
    is_evacuated,
    is_left_behind,
    is_missing,
    name_of_node,
    single_writers,
    suits,
    why_unusable,
)
from manager.volumes.groups import VolumeGroup, group_of, groups_on, parts_of, suits_all
from manager.volumes.location import Locator
from manager.volumes.move_checks import why_cannot_leave, why_cannot_take_volumes
from manager.volumes.standbys import base_for_move, standbys_of

MOVES_PER_NODE_MAX = 2
"""Automatic moves from one node at a time."""
RETRY_SECONDS = 2.0
RETRY_SECONDS_MAX = 300.0
"""The pause after a failed move doubles with each failure of the last hour, up to this."""
FAILURE_WINDOW_SECONDS = 3600.0
BLOCKED_SECONDS = 5.0
"""How often a blocked move is planned again."""
BLOCKED_PER_LOOK = 20
"""With more blocked moves on a node that interval grows."""
SETTLE_SECONDS = 60.0
"""How long the next move of a service waits for the task that the last one has stopped."""
SPLIT_SECONDS = 5.0
"""How long a split waits after an update: a deploy changes the constraints of one service after the other."""
WAIT_SECONDS = 0.5
"""How often a move that waits for another one is planned again."""
REASONS_MAX = 3
"""The nodes whose reasons a message gives."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What is to happen to a group of volumes; without any field set it waits for a moment."""

    target_id: str = ""
    staying: tuple[str, ...] = ()
    leaves_data: bool = False
    """Its replicas or readers go to other nodes' copies: no node without one can take them."""
    blocked: str = ""


def evacuate(state: State, node: Node, now: float, new_id: NewId) -> Decision:
    """Moves the volumes of a drained node, and those whose services' constraints exclude the node."""
    changes: list[Change] = []
    again: float | None = None
    moves = state.volumes.moves_of_node(node.id)
    has_turn = sum(one.is_active and one.source_id == node.id for one in moves) < MOVES_PER_NODE_MAX
    needed: set[str] = set()
    blocked = 0
    for group in _movable_groups(state, node) if _may_need_moves(state, node) else ():
        cause = cause_of_move(group, node)
        if cause is None or any(one.move_id or is_left_behind(state, one) for one in group.copies):
            continue
        needed.update(group.names)
        waits = not has_turn or _waits_for_other_move(state, group, now)
        found = Plan() if waits else plan(state, group, cause, now)
        has_turn = has_turn and not found.target_id  # the next one is planned with this one's load
        # A long decision is split into entries: the changes that start a move must be in the first one.
        place = 0 if found.target_id else len(changes)
        changes[place:place] = _carry_out(state, found, group, cause, new_id)
        blocked += bool(found.blocked)
        again = again if found.blocked else now + WAIT_SECONDS
    if blocked:
        again = soonest(again, now + BLOCKED_SECONDS * (1 + blocked // BLOCKED_PER_LOOK))
    freed = (
        one for one in state.volumes.on_node(node.id) if one.blocked and one.name not in needed
    )
    changes += [Update(object=replace(copy, blocked="")) for copy in freed]
    return Decision(changes=tuple(changes), look_again_at=again)


def _movable_groups(state: State, node: Node) -> Iterator[VolumeGroup]:
    """If no node suits all services of a stack's group, each part goes its own way: a split would copy them all."""
    for group in groups_on(state, node.id):
        services = group.services
        if any(suits_all(services, one) for one in chain((node,), state.nodes.values())):
            yield group
        else:
            yield from parts_of(state, group)


def _may_need_moves(state: State, node: Node) -> bool:
    """A quick check for the usual case, in which every service may stay."""
    names = {user.service for copy in state.volumes.on_node(node.id) for user in copy.users}
    return is_evacuated(node) or not suits_all(filter(None, map(state.service_named, names)), node)


def cause_of_move(group: VolumeGroup, node: Node) -> MoveCause | None:
    """Why the volumes must leave their node; None if they stay."""
    if why_unusable(node):
        return None
    if is_evacuated(node):
        return MoveCause.DRAIN
    return None if suits_all(group.services, node) else MoveCause.CONSTRAINT


def plan(state: State, group: VolumeGroup, cause: MoveCause, now: float) -> Plan:
    """Chooses the target for volumes that must leave their node."""
    source = state.nodes[group.node_id]
    if source.status.state is not NodeState.READY:
        return Plan()
    staying = _separated(state, group, source) if cause is MoveCause.CONSTRAINT else ()
    if staying and any(0 <= now - one.updated_at < SPLIT_SECONDS for one in group.services):
        return Plan()
    source_reason = why_cannot_leave(state, group)
    failures: list[str] = []
    refusals: list[Refusal] = []
    has_room = False
    for node in _by_load(state, group):
        why = why_not_ready(node) or why_cannot_take_tasks(state, group, node, staying)
        has_room = has_room or (not why and _has_usable_copies(state, group, node))
        is_unsuitable = bool(why)
        if why := why or why_cannot_take_volumes(state, group, node) or source_reason:
            refusals.append(Refusal.of(group, node, why, is_unsuitable=is_unsuitable))
        elif failure := recent_failure(state, group, node, now):
            failures.append(failure)
        else:
            return Plan(target_id=node.id, staying=staying)
    if failures:
        return Plan(blocked=failures[0])
    if has_room and can_use_other_copies(group):
        return Plan(leaves_data=True)
    return Plan(blocked=source_reason or f"no other node can take it ({refusals_text(refusals)})")


@dataclass(frozen=True, slots=True, order=True)
class Refusal:
    """Why a node cannot take a group. Those that come closest to taking it sort first."""

    is_excluded: bool
    """By constraints or platforms."""
    is_unsuitable: bool
    """For the services, whatever data it has."""
    text: str

    @classmethod
    def of(cls, group: VolumeGroup, node: Node, why: str, *, is_unsuitable: bool) -> "Refusal":
        """The refusal of a node for that reason."""
        is_excluded = is_unsuitable and not suits_all(group.services, node)
        return cls(is_excluded, is_unsuitable, f"{node_name(node)}: {why}")


def refusals_text(refusals: Sequence[Refusal]) -> str:
    """The reasons of the first few nodes."""
    shown = "; ".join(one.text for one in sorted(refusals)[:REASONS_MAX])
    more = f"; {len(refusals) - REASONS_MAX} more" if len(refusals) > REASONS_MAX else ""
    return shown + more or "there is no other node"


def gather(state: State, service: Service, now: float, new_id: NewId) -> Decision:
    """Moves a volume that a waiting task shares with other services to a node that suits them all."""
    locator = Locator(state)
    waits = False
    for task in state.tasks_of_service(service.id):
        if task.status.state is not TaskState.PENDING or task.desired_state > TaskState.RUNNING:
            continue
        waits = True
        wanted = locator.locate(task).gather
        if wanted is not None and not wanted[0].move_id:
            group, target = group_of(state, wanted[0]), state.nodes[wanted[1]]
            if not why_cannot_move(state, group, target, now):
                return Decision(
                    changes=transitions.start(state, new_id(), group, target.id, MoveCause.SHARING),
                    look_again_at=now + BLOCKED_SECONDS,
                )
    return Decision(look_again_at=now + BLOCKED_SECONDS if waits else None)


def why_cannot_move(
    state: State, group: VolumeGroup, target: Node, now: float | None = None
) -> str:
    """Why the volumes cannot move to a given node; "" if they can. With ``now`` a recent failure counts."""
    source = state.nodes.get(group.node_id)
    if source is not None and why_not_ready(source):
        return f"node {node_name(source)} is {source.status.state.value}"
    if any(copy.move_id for copy in group.copies):
        return "it is already being moved"
    if why := why_cannot_leave(state, group):
        return why
    why = (
        why_not_ready(target)
        or why_cannot_take_tasks(state, group, target)
        or why_cannot_take_volumes(state, group, target)
    )
    if why:
        return f"node {node_name(target)} cannot take it: {why}"
    return "" if now is None else recent_failure(state, group, target, now)


def _carry_out(
    state: State, found: Plan, group: VolumeGroup, cause: MoveCause, new_id: NewId
) -> Iterable[Change]:
    if found.target_id:
        return transitions.start(state, new_id(), group, found.target_id, cause, found.staying)
    if found.leaves_data:
        names = {service.spec.name for service in group.services}
        return [
            Update(
                object=replace(
                    copy,
                    users=tuple(one for one in copy.users if one.service not in names),
                    blocked="",
                )
            )
            for copy in group.copies
        ]
    outdated = (copy for copy in group.copies if found.blocked not in ("", copy.blocked))
    return [Update(object=replace(copy, blocked=found.blocked)) for copy in outdated]


def can_use_other_copies(group: VolumeGroup) -> bool:
    """Whether the users are replicas with one copy per node, or readers."""
    return not group.has_single_writer


def _has_usable_copies(state: State, group: VolumeGroup, node: Node) -> bool:
    """Whether the users could run on the node without their own copies: readers that want one copy need data there."""
    for user in group.users:
        copy = state.volumes.copy(user.volume.name, node.id)
        is_usable = copy is not None and not copy.stale and not is_missing(copy)
        if user.wants_one_copy and (
            copy is None or not has_data(copy) or any(single_writers(state, copy.name))
        ):
            return False
        if copy is not None and not is_usable and not user.is_scaled_away:
            return False
    return True


def _separated(state: State, group: VolumeGroup, source: Node) -> tuple[str, ...]:
    """The services that stay, because no node satisfies the constraints of all."""
    services = group.services
    if len(services) == 1 or any(suits_all(services, node) for node in state.nodes.values()):
        return ()
    return tuple(one.spec.name for one in services if suits(one.spec.task_template, source))


def _by_load(state: State, group: VolumeGroup) -> list[Node]:
    """The other nodes: that of the standby first, then those without data and with the fewest tasks and moves.

    A protected stack avoids the nodes from which it could not fail over at once: a move uses the standby up, and the
    loss of the only manager stops everything.
    """
    is_protected = any(one.protection for one in group.services)
    keeping = {one.target_id for one in standbys_of(state, group.copies[0]) if one.is_complete}
    unable = nodes_to_avoid(state, group.services)

    def load(node: Node) -> tuple[bool, bool, bool, bool, bool, int, str]:
        tasks = sum(map(may_run, state.tasks_of_node(node.id)))
        moves = state.volumes.moves_of_node(node.id)
        incoming = sum(move.is_active and move.target_id == node.id for move in moves)
        copies = filter(None, (state.volumes.copy(name, node.id) for name in group.names))
        is_taken = any(not one.stale and has_data(one) for one in copies)
        return (
            node.id in unable,
            is_protected and not can_be_lost(state, node),
            is_protected and node.id in keeping,
            base_for_move(state, group, node.id) is None,
            is_taken,
            tasks + incoming,
            node.id,
        )

    return sorted((node for node in state.nodes.values() if node.id != group.node_id), key=load)


def recent_failure(state: State, group: VolumeGroup, target: Node, now: float) -> str:
    """A failed move that rules out the target for now. One that stopped the users rules out every target.

    Only automatic attempts count, and only since the user last changed the node or one of the services.
    """
    source = state.nodes[group.node_id]
    since = max((source.spec_version, *(one.spec_version for one in group.services)))
    failed = [
        move
        for move in state.volumes.moves_of(group.names[0])
        if move.phase is MovePhase.FAILED
        and move.cause is not MoveCause.USER
        and move.version > since
        and move.source_id == group.node_id
        and (move.target_id == target.id or move.stopped_at)
        and now - move.ended_at < FAILURE_WINDOW_SECONDS
    ]
    if not failed:
        return ""
    last = max(failed, key=lambda move: move.ended_at)
    if now >= last.ended_at + backoff_seconds(RETRY_SECONDS, RETRY_SECONDS_MAX, len(failed) - 1):
        return ""
    return f"the move to {name_of_node(state, last.target_id)} failed and will be retried: {last.error}"


def _waits_for_other_move(state: State, group: VolumeGroup, now: float) -> bool:
    """Whether another slot of one of the services is being moved, or has not started since: one at a time."""
    return any(
        move.is_active or (now - move.ended_at < SETTLE_SECONDS and _is_starting(state, service))
        for service in group.services
        for move in _other_moves(state, service, group.names, group.node_id)
    )


def _other_moves(
    state: State, service: Service, names: Sequence[str], node_id: str
) -> Iterator[VolumeMove]:
    for copy in state.volumes.of_service(service.spec.name):
        if copy.node_id != node_id or copy.name not in names:
            for move in state.volumes.moves_of_node(copy.node_id):
                if copy.name in move.volumes and move.phase is not MovePhase.FAILED:
                    yield move


def _is_starting(state: State, service: Service) -> bool:
    return any(
        task.desired_state <= TaskState.RUNNING and task.status.state < TaskState.RUNNING
        for task in state.tasks_of_service(service.id)
    )
