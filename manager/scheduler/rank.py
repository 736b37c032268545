"""Ranks nodes: spread preferences first, then failures, then the number of tasks.

The values of the first spread key divide the nodes into branches, those of the second key divide each branch, and so
on. A task goes to the branch with the fewest tasks of its service that has room, level by level, and there to the
best node. Full branches are skipped.

Among the nodes of a branch SwarmKit's ranking applies: nodes with repeated recent failures of this service version
come last, whatever their branch; then fewer tasks of the service win, then a site with its data, then fewer
tasks in all.
"""

from collections.abc import Collection, Container, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from heapq import heapify, heappop, heapreplace
from itertools import chain, filterfalse
from typing import Protocol

from manager.scheduler.filters import UNLIMITED, Filter
from manager.scheduler.node_load import NodeLoad
from manager.scheduler.pools import Branch, NodesByTasks, Pool


@dataclass(frozen=True, slots=True, kw_only=True)
class Ranking:
    """The inputs of a ranking besides the load of each node."""

    filters: Sequence[Filter]
    service_tasks: Mapping[NodeLoad, int]
    failing: Mapping[NodeLoad, int]
    data_sites: Collection[int] = ()

    def is_far(self, load: NodeLoad) -> bool:
        """Whether the service's data is in other sites than the node."""
        return bool(self.data_sites and load.node and load.node.site not in self.data_sites)

    def room(self, load: NodeLoad) -> int:
        """How many more of these tasks the node can take."""
        room = UNLIMITED
        for one in self.filters:
            room = min(room, one.room(load))
            if not room:
                break
        return room


def ranked(order: NodesByTasks, ranking: Ranking) -> Iterator[NodeLoad]:
    """Yields the best node for each next task, counting those already yielded, until no node has room.

    Nodes without tasks of the service and without failures come first, in the order of the pool, which is read
    only as far as needed. The others are compared afterwards.
    """
    service_tasks, failing = ranking.service_tasks, ranking.failing
    taken: list[tuple[NodeLoad, int]] = []
    near_first = chain(filterfalse(ranking.is_far, order), filter(ranking.is_far, order))
    for load in near_first if ranking.data_sites else order:
        if load in service_tasks or load in failing:
            continue
        room = ranking.room(load)
        if room:
            yield load
            taken.append((load, room - 1))
    yield from _compared(order, ranking, taken)


def _compared(
    order: NodesByTasks, ranking: Ranking, taken: list[tuple[NodeLoad, int]]
) -> Iterator[NodeLoad]:
    service_tasks, failing = ranking.service_tasks, ranking.failing
    heap: list[tuple[int, int, bool, int, int, int, NodeLoad]] = [
        (0, 1, ranking.is_far(load), load.tasks + 1, number, room, load)
        for number, (load, room) in enumerate(taken)
        if room
    ]
    others = [load for load in {**service_tasks, **failing} if load in order]
    for number, load in enumerate(others, len(taken)):
        if room := ranking.room(load):
            count, is_far = service_tasks.get(load, 0), ranking.is_far(load)
            heap.append((failing.get(load, 0), count, is_far, load.tasks, number, room, load))
    heapify(heap)
    while heap:
        failures, count, is_far, tasks, number, room, load = heap[0]
        yield load
        if room > 1:
            heapreplace(heap, (failures, count + 1, is_far, tasks + 1, number, room - 1, load))
        else:
            heappop(heap)


class _Branch(Protocol):
    """A subtree of a spread preference."""

    tasks: int
    """The number of the service's tasks in it."""
    least: tuple[bool, int]
    """Whether it is far from the data, and the number of tasks on its least loaded node. They break ties."""

    def take(self) -> NodeLoad | None:
        """The node for the next task; None if there is no room."""
        ...


class _LeafBranch:
    """The nodes with the same values of all spread keys."""

    def __init__(self, order: NodesByTasks, ranking: Ranking, tasks: int) -> None:
        self.tasks, self.least = tasks, (all(map(ranking.is_far, order)), order.least)
        self._nodes = ranked(order, ranking)

    def take(self) -> NodeLoad | None:
        load = next(self._nodes, None)
        if load is not None:
            self.tasks += 1
        return load


class _InnerBranch:
    """The branches below one spread key."""

    def __init__(self, parts: list[_Branch]) -> None:
        self.tasks = sum(part.tasks for part in parts)
        self.least = min(part.least for part in parts)
        self._heap = [(part.tasks, part.least, number, part) for number, part in enumerate(parts)]
        heapify(self._heap)

    def take(self) -> NodeLoad | None:
        while self._heap:
            _, least, number, part = self._heap[0]
            load = part.take()
            if load is not None:
                heapreplace(self._heap, (part.tasks, least, number, part))
                self.tasks += 1
                return load
            heappop(self._heap)
        return None


class _Failing:
    """Passes only nodes on which the service fails, or only the others."""

    def __init__(self, failing: Container[NodeLoad], *, wanted: bool) -> None:
        self._failing, self._wanted = failing, wanted

    def room(self, load: NodeLoad) -> int:
        """``UNLIMITED`` or 0."""
        return UNLIMITED if (load in self._failing) is self._wanted else 0


def spread(pool: Pool, ranking: Ranking) -> Iterator[NodeLoad]:
    """Yields the node for each next task so that the branches stay balanced, until none has room."""
    if not ranking.failing:
        yield from _spread(pool, ranking)
        return
    for wanted in (False, True):
        only = _Failing(ranking.failing, wanted=wanted)
        yield from _spread(pool, replace(ranking, filters=(only, *ranking.filters)))


def _spread(pool: Pool, ranking: Ranking) -> Iterator[NodeLoad]:
    if not pool.branches:
        return
    tasks: dict[Branch, int] = {}
    for load, count in ranking.service_tasks.items():
        branch = pool.branch_of(load)
        tasks[branch] = tasks.get(branch, 0) + count
    root = _tree(dict(sorted(pool.branches.items())), 0, ranking, tasks)
    while (chosen := root.take()) is not None:
        yield chosen


def _tree(
    orders: dict[Branch, NodesByTasks], depth: int, ranking: Ranking, tasks: dict[Branch, int]
) -> _Branch:
    path, order = next(iter(orders.items()))
    if depth == len(path):
        return _LeafBranch(order, ranking, tasks.get(path, 0))
    below: dict[str, dict[Branch, NodesByTasks]] = {}
    for path, order in orders.items():
        below.setdefault(path[depth], {})[path] = order
    return _InnerBranch([_tree(part, depth + 1, ranking, tasks) for part in below.values()])
