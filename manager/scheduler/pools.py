"""Pools of eligible nodes per kind of task, ordered by their number of tasks.

A ``Pool`` exists for each site that was used lately. It reads changes from changelogs when
it is used, so that a change costs the same whatever the number of pools, and a decision costs what has changed
since the pool was last used, not the number of nodes.

A requirement that recurs often gets its own pool, which also leaves out the nodes that are full for it. Otherwise
nodes filled by a few large tasks would stay first in the order and be skipped on every decision.
"""

from collections import OrderedDict
from collections.abc import Iterator, Mapping, Sequence
from typing import Generic, TypeVar

from common.cache import BoundedCache
from common.services.constraints import spread_branch
from manager.scheduler.filters import Filter, load_filters, site_filters
from manager.scheduler.node_load import NodeLoad
from manager.scheduler.requirements import Requirement, Site

T = TypeVar("T")

JOURNAL_MAX = 32_768
"""Items kept; a reader that lags further must read everything."""
POOLS_MAX = 64
"""The cache size; the least recently used pool is dropped."""
OWN_POOL_AFTER = 16
"""The number of decisions after which a requirement gets its own pool."""
USES_MAX = 4096
"""Requirements whose decisions are counted."""
Branch = tuple[str, ...]
"""The values of the spread keys of a node; empty without spread preferences."""


class Changelog(Generic[T]):
    """An append-only list with stable positions; old items are dropped."""

    def __init__(self, limit: int = JOURNAL_MAX) -> None:
        self._items: list[T] = []
        self._dropped = 0
        self._limit = limit

    @property
    def end(self) -> int:
        """The position after the last item."""
        return self._dropped + len(self._items)

    def append(self, item: T) -> None:
        """Appends an item; drops the older half if there are too many."""
        self._items.append(item)
        if len(self._items) > self._limit:
            half = len(self._items) // 2
            del self._items[:half]
            self._dropped += half

    def since(self, position: int) -> Sequence[T] | None:
        """The items from a position on; None if some were dropped."""
        start = position - self._dropped
        return None if start < 0 else self._items[start:]


class NodesByTasks:
    """Nodes ordered by number of tasks; every operation takes constant time."""

    def __init__(self) -> None:
        self._buckets: dict[int, OrderedDict[NodeLoad, None]] = {}
        self._tasks: dict[NodeLoad, int] = {}

    def put(self, load: NodeLoad) -> None:
        """Adds a node, or updates its position."""
        tasks, before = load.tasks, self._tasks.get(load)
        if before == tasks:
            return
        if before is not None:
            self._leave(load, before)
        self._tasks[load] = tasks
        bucket = self._buckets.get(tasks)
        if bucket is None:
            bucket = self._buckets[tasks] = OrderedDict()
        bucket[load] = None

    def remove(self, load: NodeLoad) -> None:
        """Removes a node."""
        self._leave(load, self._tasks.pop(load))

    def _leave(self, load: NodeLoad, tasks: int) -> None:
        bucket = self._buckets[tasks]
        del bucket[load]
        if not bucket:
            del self._buckets[tasks]

    def __iter__(self) -> Iterator[NodeLoad]:
        for tasks in sorted(self._buckets):
            yield from self._buckets[tasks]

    def __contains__(self, load: object) -> bool:
        return load in self._tasks

    def __len__(self) -> int:
        return len(self._tasks)

    @property
    def least(self) -> int:
        """The lowest number of tasks on a node."""
        return min(self._buckets)


class Pool:
    """The nodes that pass some filters, ordered within each branch of a spread."""

    def __init__(
        self,
        site_filters: Sequence[Filter],
        load_filters: Sequence[Filter],
        spread_over: Sequence[str],
    ) -> None:
        self._site_filters, self._load_filters = site_filters, load_filters
        self._spread_over = spread_over
        self._full: set[NodeLoad] = set()
        """Eligible nodes without room."""
        self._order_of: dict[NodeLoad, NodesByTasks] = {}
        self.branches: dict[Branch, NodesByTasks] = {}
        self.seen_moves = 0
        self.seen_changes = 0

    def branch_of(self, load: NodeLoad) -> Branch:
        """The branch of a node."""
        node = load.node
        if node is None or not self._spread_over:
            return ()
        return spread_branch(node, self._spread_over)

    def judge(self, load: NodeLoad) -> None:
        """Evaluates a new or changed node."""
        self._take_out(load)
        self._full.discard(load)
        if _all_have_room(self._site_filters, load):
            self._place(load)

    def move(self, load: NodeLoad) -> None:
        """Updates the position of a node whose load has changed."""
        order = self._order_of.get(load)
        if order is None:
            if load in self._full:
                self._place(load)
        elif _all_have_room(self._load_filters, load):
            order.put(load)
        else:
            self._take_out(load)
            self._full.add(load)

    def _place(self, load: NodeLoad) -> None:
        if not _all_have_room(self._load_filters, load):
            self._full.add(load)
            return
        self._full.discard(load)
        branch = self.branch_of(load)
        order = self.branches.get(branch)
        if order is None:
            order = self.branches[branch] = NodesByTasks()
        self._order_of[load] = order
        order.put(load)

    def _take_out(self, load: NodeLoad) -> None:
        order = self._order_of.pop(load, None)
        if order is None:
            return
        order.remove(load)
        if not order:
            self.branches = {path: other for path, other in self.branches.items() if other}


def _all_have_room(filters: Sequence[Filter], load: NodeLoad) -> bool:
    for one in filters:  # noqa: SIM110 - a plain loop: this is asked of every node when a pool is made
        if not one.room(load):
            return False
    return True


class Pools:
    """A cache of pools."""

    def __init__(self, nodes: Mapping[str, NodeLoad]) -> None:
        self._nodes = nodes
        self._pools: OrderedDict[Site | Requirement, Pool] = OrderedDict()
        self._uses = BoundedCache[Requirement, int](USES_MAX)
        self.moves: Changelog[NodeLoad] = Changelog()
        """Nodes whose load changed."""
        self.changes: Changelog[NodeLoad] = Changelog()
        """Nodes that were added, changed or removed."""

    def of(self, requirement: Requirement) -> Pool:
        """The up-to-date pool for a requirement; it may contain nodes without room."""
        key = self._key(requirement)
        pool = self._pools.get(key)
        if pool is None:
            return self._fill(key, requirement)
        self._pools.move_to_end(key)
        changes, moves = self.changes.since(pool.seen_changes), self.moves.since(pool.seen_moves)
        if changes is None or moves is None:
            return self._fill(key, requirement)
        for load in changes:
            pool.judge(load)
        for load in moves:
            pool.move(load)
        self._mark_read(pool)
        return pool

    def clear(self) -> None:
        """Forgets the order among equal nodes, which earlier decisions have left."""
        self._pools.clear()
        self._uses = BoundedCache[Requirement, int](USES_MAX)

    def _key(self, requirement: Requirement) -> Site | Requirement:
        if requirement.takes_nothing:
            return requirement.site
        uses = self._uses[requirement] = self._uses.pop(requirement, 0) + 1
        return requirement if uses > OWN_POOL_AFTER else requirement.site

    def _fill(self, key: Site | Requirement, requirement: Requirement) -> Pool:
        is_own = isinstance(key, Requirement)
        pool = Pool(
            site_filters(requirement),
            load_filters(requirement) if is_own else (),
            requirement.site.spread_over,
        )
        for load in self._nodes.values():
            pool.judge(load)
        self._mark_read(pool)
        self._pools[key] = pool
        if len(self._pools) > POOLS_MAX:
            forgotten, _ = self._pools.popitem(last=False)
            if isinstance(forgotten, Requirement):
                self._uses.pop(forgotten, None)
        return pool

    def _mark_read(self, pool: Pool) -> None:
        pool.seen_changes, pool.seen_moves = self.changes.end, self.moves.end
