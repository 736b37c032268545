"""Tasks without a node: unassigned ones in groups, and those of global services by node."""

from collections import OrderedDict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice

from common.model.task import Task
from manager.scheduler.node_load import NodeLoad
from manager.scheduler.requirements import Requirement

GroupKey = tuple[str, int, Requirement]
"""The service id, the version of its spec, and the requirements."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Group:
    """Tasks that are scheduled together: the same version of the same service."""

    key: GroupKey
    tasks: Sequence[Task]
    outgoing: Mapping[NodeLoad, int] | None = None
    """The service's tasks that are being replaced, by node. They do not count against spreading."""

    @property
    def service_id(self) -> str:
        """The id of the service."""
        return self.key[0]

    @property
    def requirement(self) -> Requirement:
        """The requirements of each task."""
        return self.key[2]


class UnassignedTasks:
    """Unassigned tasks in groups. A group is ready, or parked until a node has room for it."""

    def __init__(self) -> None:
        self._tasks: dict[GroupKey, dict[str, Task]] = {}
        self._group_of: dict[str, GroupKey] = {}
        self._last_key: GroupKey | None = None
        self._ready: OrderedDict[GroupKey, None] = (
            OrderedDict()
        )  # popping the first item takes constant time
        self._parked: dict[Requirement, dict[GroupKey, None]] = {}

    def add(self, task: Task, requirement: Requirement) -> None:
        """Adds or updates a task; a new one makes its group ready."""
        key = (task.service_id, task.spec_version, requirement)
        if key == self._last_key:
            key = self._last_key  # a tuple per task would prolong each full garbage collection
        self._last_key = key
        is_new = self._group_of.get(task.id) != key
        if is_new:
            self.discard(task.id)
            self._group_of[task.id] = key
            self._wake(key)
        self._tasks.setdefault(key, {})[task.id] = task

    def discard(self, task_id: str) -> None:
        """Removes a task."""
        key = self._group_of.pop(task_id, None)
        if key is None:
            return
        tasks = self._tasks[key]
        del tasks[task_id]
        if not tasks:
            del self._tasks[key]
            self._ready.pop(key, None)
            self._unpark(key)

    def next_group(self, limit: int) -> Group | None:
        """The first ready group, limited to that many tasks."""
        if not self._ready:
            return None
        key = next(iter(self._ready))
        return Group(key=key, tasks=list(islice(self._tasks[key].values(), limit)))

    def alone(self, task_id: str) -> Group | None:
        """A group of only that task, whether it is ready or parked."""
        key = self._group_of.get(task_id)
        return None if key is None else Group(key=key, tasks=[self._tasks[key][task_id]])

    def park(self, key: GroupKey) -> None:
        """Parks a group: no node has room for it now."""
        if key in self._tasks:
            self._ready.pop(key, None)
            self._parked.setdefault(key[2], {})[key] = None

    def wake(self, requirement: Requirement) -> None:
        """Makes the parked groups with these requirements ready."""
        for key in self._parked.pop(requirement, {}):
            self._ready[key] = None

    def ids_of(self, key: GroupKey) -> list[str]:
        """The ids of the tasks of a group."""
        return list(self._tasks.get(key, ()))

    def task_in(self, key: GroupKey, task_id: str) -> Task | None:
        """A task, if it is still in that group."""
        return self._tasks.get(key, {}).get(task_id)

    @property
    def parked_requirements(self) -> list[Requirement]:
        """The requirements of the parked groups."""
        return list(self._parked)

    def parked(self) -> Iterator[GroupKey]:
        """The parked groups."""
        for keys in self._parked.values():
            yield from keys

    @property
    def has_ready(self) -> bool:
        """Whether a group is ready."""
        return bool(self._ready)

    def __len__(self) -> int:
        return len(self._group_of)

    def _wake(self, key: GroupKey) -> None:
        self._unpark(key)
        self._ready[key] = None

    def _unpark(self, key: GroupKey) -> None:
        keys = self._parked.get(key[2])
        if keys is not None:
            keys.pop(key, None)
            if not keys:
                del self._parked[key[2]]


class PreassignedTasks:
    """Tasks of global services by node; retried when the node gains room."""

    def __init__(self) -> None:
        self._tasks: dict[str, dict[str, Task]] = {}
        self._ready: OrderedDict[str, None] = OrderedDict()

    def add(self, task: Task) -> None:
        """Adds or updates a task."""
        tasks = self._tasks.setdefault(task.node_id, {})
        if task.id not in tasks:
            self._ready[task.node_id] = None
        tasks[task.id] = task

    def discard(self, task: Task) -> None:
        """Removes a task."""
        tasks = self._tasks.get(task.node_id)
        if tasks is None or tasks.pop(task.id, None) is None:
            return
        if not tasks:
            del self._tasks[task.node_id]
            self._ready.pop(task.node_id, None)

    def wake(self, node_ids: Iterable[str]) -> None:
        """Makes the tasks of these nodes ready."""
        for node_id in node_ids:
            if node_id in self._tasks:
                self._ready[node_id] = None

    def next_tasks(self) -> list[Task]:
        """Removes and returns the tasks of the first ready node."""
        if not self._ready:
            return []
        node_id = next(iter(self._ready))
        del self._ready[node_id]
        return list(self._tasks[node_id].values())

    def all(self) -> list[Task]:
        """All tasks."""
        return [task for tasks in self._tasks.values() for task in tasks.values()]

    @property
    def has_ready(self) -> bool:
        """Whether a node's tasks are ready."""
        return bool(self._ready)

    def __len__(self) -> int:
        return sum(map(len, self._tasks.values()))
