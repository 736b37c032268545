"""Plans moves that spread a service's tasks more evenly. Pure.

The spread is the sum of the squared task counts, compared level by level: first per branch of each spread preference,
then per node. A move must make it strictly smaller, so moves cannot undo each other. After a swarm restore a last
level counts the tasks of all services, so that single replicas spread too. Among equal spreads, the one with more
tasks in the sites of the service's data is better.
"""

from collections import Counter
from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace
from typing import Final

from common.model.container_spec import MountType
from common.model.node import Node
from common.model.policies import RestartCondition
from common.model.service import Replicated, Service
from common.model.task import Task
from common.services.constraints import attribute
from common.services.revisions import is_unfinished
from common.services.volume_labels import keeps_anonymous_volumes
from manager.orchestrator.restart import policy_of
from manager.orchestrator.slots import (
    has_ended,
    is_running,
    is_unschedulable,
    is_wanted,
    was_assigned,
)
from manager.orchestrator.tasks import is_dirty
from manager.scheduler.filters import load_filters, site_filters
from manager.scheduler.node_load import NodeLoad
from manager.scheduler.requirements import Requirements
from manager.services.reachability import nodes_to_avoid
from manager.store.changes import Change, Update
from manager.store.state import State
from manager.volumes.data_sites import data_sites

MOVES_MAX: Final = 100
"""Per plan, so that it fits into one entry."""
NODE_CHECKS_MAX: Final = 50_000
"""Each move compares all nodes: a plan for a large swarm has fewer moves."""
BALANCED: Final = "no move would improve the spread"

Path = tuple[str, ...]
"""The values of the spread keys of a node, then its id."""


@dataclass(frozen=True, slots=True)
class Move:
    """A task and the node that its successor is to run on."""

    task: Task
    node_id: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Moves:
    """The moves that are under way and the new ones."""

    moves: tuple[Move, ...] = ()
    reason: str
    """Why there are no further ones."""

    @property
    def changes(self) -> tuple[Change, ...]:
        """Marks the tasks; the orchestrator replaces them within the service's budget."""
        new = (move for move in self.moves if not move.task.move_to)
        return tuple(Update(object=replace(move.task, move_to=move.node_id)) for move in new)


def plan(
    state: State,
    service: Service,
    avoided: Collection[str] = (),
    totals: Counter[str] | None = None,
) -> Moves:
    """The moves for one service; no task moves to one of the ``avoided`` nodes.

    ``totals`` (from ``task_totals``) are evened out as well, and are updated with the new moves.
    """
    tasks = [task for task in state.tasks_of_service(service.id) if is_wanted(task)]
    begun = tuple(Move(task, task.move_to) for task in tasks if task.move_to)
    if begun:
        return Moves(moves=begun, reason="a rebalance is in progress")
    if why := _why_not_rebalanced(state, service, tasks):
        return Moves(reason=why)
    running = sorted(filter(is_running, tasks), key=lambda task: task.slot)
    avoided = {*avoided, *nodes_to_avoid(state, (service,))}
    spread = _Spread(state, service, running, avoided, totals)
    limit = max(1, min(MOVES_MAX, NODE_CHECKS_MAX // len(state.nodes)))
    moves: list[Move] = []
    while len(moves) < limit and (move := spread.next_move()) is not None:
        moves.append(move)
    reason = (
        BALANCED if len(moves) < limit else f"at most {limit} tasks move at a time: run it again"
    )
    return Moves(moves=tuple(moves), reason=reason)


def task_totals(state: State) -> Counter[str]:
    """By node, the slots of all services that it has once the moves under way have ended."""
    slots = {
        (task.move_to or task.node_id, task.service_id, task.slot)
        for task in state.tasks.values()
        if task.node_id and is_wanted(task) and not has_ended(task)
    }
    return Counter(node_id for node_id, _, _ in slots)


def _why_not_rebalanced(state: State, service: Service, tasks: Collection[Task]) -> str:
    if not isinstance(service.spec.mode, Replicated) or service.job_status is not None:
        return "only replicated services are rebalanced"
    if has_local_data(service):
        return "its tasks have volumes or bind mounts; `swarmctl volume move` moves a volume"
    is_outdated = any(is_dirty(task, service, state.nodes.get(task.node_id)) for task in tasks)
    if is_unfinished(service) or is_outdated:
        return "its update has not completed"
    placed = [task for task in tasks if not is_unschedulable(task)]
    if (
        not placed
        or not all(map(is_running, placed))
        or len({task.slot for task in tasks}) < len(tasks)
    ):
        return "not all of its tasks are running" if placed else "it has no running task"
    is_final = policy_of(placed[0]).condition is RestartCondition.NONE
    return "its tasks are never restarted" if is_final else ""


def has_local_data(service: Service) -> bool:
    """Whether a task would leave data behind on its node."""
    container = service.spec.task_template.container_spec
    mounts = () if container is None else container.mounts
    is_mounted = any(mount.type in (MountType.VOLUME, MountType.BIND) for mount in mounts)
    return is_mounted or keeps_anonymous_volumes(service.spec.labels)


class _Spread:
    """Where the tasks of a service are, including the moves so far. Targets pass the scheduler's filters."""

    def __init__(
        self,
        state: State,
        service: Service,
        tasks: list[Task],
        avoided: Collection[str],
        totals: Counter[str] | None,
    ) -> None:
        self._nodes, self._totals = state.nodes, totals
        self._data_sites = data_sites(state, service) if state.has_sites() else ()
        self._requirements = Requirements()
        successor = replace(tasks[0], spec=service.spec.task_template)
        self._requirement = requirement = self._requirements.of(successor)
        self._filters = load_filters(requirement)
        self._counts: Counter[Path] = Counter()
        """Tasks by each beginning of a path."""
        self._loads: dict[Path, NodeLoad] = {}
        """The nodes that may get a task."""
        self._movable: dict[Path, list[Task]] = {}
        eligible, paths = site_filters(requirement), {}
        for node in state.nodes.values():
            load = self._load(state, node)
            if all(one.room(load) for one in eligible):
                paths[node.id] = self._path(node)
                if node.id not in avoided:
                    self._loads[paths[node.id]] = load
        for task in tasks:
            if (own := state.nodes.get(task.node_id)) is not None:
                self._add(self._path(own), 1)
            if task.node_id in paths:  # a paused node keeps its tasks
                self._movable.setdefault(paths[task.node_id], []).append(task)

    def _load(self, state: State, node: Node) -> NodeLoad:
        load = NodeLoad(node.id)
        load.set_node(node)
        tasks = state.tasks_of_node(node.id)
        load.tasks = len(tasks) if self._totals is None else self._totals[node.id]
        for task in () if self._requirement.takes_nothing else tasks:
            if was_assigned(task) and not has_ended(task):
                load.take(self._requirements.of(task), task.generic_resources)
        return load

    def _path(self, node: Node) -> Path:
        return (
            *(attribute(node, key) or "" for key in self._requirement.site.spread_over),
            node.id,
        )

    def _add(self, path: Path, count: int) -> None:
        for part in _beginnings(path):
            self._counts[part] += count

    def _weight(self, path: Path) -> tuple[int, ...]:
        return *(self._counts[part] for part in _beginnings(path)), self._is_far(path)

    def _is_far(self, path: Path) -> bool:
        return self._nodes[path[-1]].site not in self._data_sites

    def next_move(self) -> Move | None:
        """The move from the fullest node that has a better target; it counts from now on."""
        targets = self._best_targets()
        for source in sorted(
            self._movable, key=lambda path: (self._weight(path), path), reverse=True
        ):
            candidates = (targets.get(source[:depth]) for depth in range(len(source)))
            # The best one, not the first: a task that has arrived cannot move again in this plan.
            gains = {one: self._gains(source, one) for one in candidates if one}
            target = max(gains, key=gains.__getitem__, default=None)
            if target is not None and gains[target] > (0,) * len(gains[target]):
                return self._move(source, target)
        return None if self._totals is None else self._next_by_totals(self._totals, targets)

    def _next_by_totals(self, totals: Counter[str], targets: dict[Path, Path]) -> Move | None:
        """A move to a node with fewer tasks overall that leaves the service's own spread as it is.

        The node must have joined since the task was created, so a changing load does not restart a replica repeatedly.
        """
        for source in sorted(self._movable, key=lambda path: (-totals[path[-1]], path)):
            for target in filter(
                None, (targets.get(source[:depth]) for depth in range(len(source)))
            ):
                is_new = self._nodes[target[-1]].created_at >= self._movable[source][-1].created_at
                is_emptier = totals[source[-1]] - totals[target[-1]] > 1
                if is_new and is_emptier and not any(self._gains(source, target)):
                    return self._move(source, target)
        return None

    def _best_targets(self) -> dict[Path, Path]:
        """The emptiest node with room in the whole swarm, and in each branch."""
        best: dict[Path, Path] = {}
        with_room = (path for path in self._loads if self._has_room(path))
        for path in sorted(
            with_room, key=lambda one: (self._weight(one), self._loads[one].tasks, one)
        ):
            for depth in range(len(path)):
                best.setdefault(path[:depth], path)
        return best

    def _has_room(self, path: Path) -> bool:
        limit = self._requirement.max_replicas
        is_full = bool(limit) and self._counts[path] >= limit
        return not is_full and all(one.room(self._loads[path]) for one in self._filters)

    def _gains(self, source: Path, target: Path) -> tuple[int, ...]:
        """How much a move improves each level: the target must have at least two tasks fewer for a gain."""
        levels = zip(_beginnings(source), _beginnings(target), strict=True)
        counts = self._counts
        spread = (0 if old == new else counts[old] - counts[new] - 1 for old, new in levels)
        return *spread, self._is_far(source) - self._is_far(target)

    def _move(self, source: Path, target: Path) -> Move:
        task = self._movable[source].pop()
        if not self._movable[source]:
            del self._movable[source]
        load = self._loads[target]
        load.take(self._requirement, load.claim(self._requirement, ()))
        load.tasks += 1
        if self._totals is not None:
            self._totals.update({task.node_id: -1, load.id: 1})
        self._add(source, -1)
        self._add(target, 1)
        return Move(task, load.id)


def _beginnings(path: Path) -> Iterator[Path]:
    return (path[:length] for length in range(1, len(path) + 1))
