"""Unassigned tasks with named volumes. Each is located again when something that its location depends on changes."""

from collections.abc import Iterable

from common.model.cluster import Cluster
from common.model.node import Node
from common.model.service import Service
from common.model.standby import Standby
from common.model.task import Task, TaskState
from common.model.volume import VolumeCopy, VolumeMove
from common.services.service_volumes import mounts_volumes, volumes_of_task
from manager.store.indexes import ObjectsByKeys
from manager.store.kinds import StoredObject
from manager.store.state import State
from manager.volumes.location import Located, Location, Locator

VOLUME_KINDS = (Cluster, Service, VolumeCopy, VolumeMove, Standby)
"""What locations depend on, besides nodes and tasks."""


class VolumeTasks:
    """Locations are read from the store's state, which may be ahead of the scheduler: claims are checked on commit."""

    def __init__(self, state: State) -> None:
        self._state = state
        self.tasks: dict[str, Task] = {}
        """By id. Usually empty: the scheduler's hot path checks that before it calls anything."""
        self._by_volume: ObjectsByKeys[str, Task] = ObjectsByKeys(_names)
        self._located: dict[str, Located] = {}
        self._unlocated: dict[str, None] = {}  # an ordered set
        self._is_all_unlocated = False

    @property
    def has_unlocated(self) -> bool:
        """Whether ``locate`` has work."""
        return bool(self.tasks) and (bool(self._unlocated) or self._is_all_unlocated)

    def add(self, task: Task) -> None:
        """Adds or updates a task."""
        self._by_volume.note(self.tasks.get(task.id), task)
        self.tasks[task.id] = task
        self._unlocated[task.id] = None

    def discard(self, task_id: str) -> Located | None:
        """Removes a task; returns its last location."""
        task = self.tasks.pop(task_id, None)
        if task is None:
            return None
        self._by_volume.note(task, None)
        self._unlocated.pop(task_id, None)
        return self._located.pop(task_id, None)

    def observe(self, old: StoredObject | None, new: StoredObject | None) -> None:
        """Takes in a committed change."""
        match new or old:
            case VolumeCopy(name=name):
                self._mark((name,))
            case Standby(names=names):
                self._mark(names)
            case VolumeMove() as move if not isinstance(old, VolumeMove) or old.phase != move.phase:
                self._mark(move.volumes)
            case Task() as task if task.status.state is TaskState.ASSIGNED:
                self._mark(_names(task))  # it may have taken the place of another replica
            case Node() | Cluster():
                self._is_all_unlocated = True
            case Service():
                services = (one for one in (old, new) if isinstance(one, Service))
                if any(mounts_volumes(service.spec.task_template) for service in services):
                    self._is_all_unlocated = True
            case _:
                pass

    def locate(self) -> list[tuple[Task, Location]]:
        """Locates the tasks that need it."""
        if not self.has_unlocated:
            return []
        ids = self.tasks if self._is_all_unlocated else self._unlocated
        self._unlocated, self._is_all_unlocated = {}, False
        locator = Locator(self._state)
        for task_id in ids:
            self._located[task_id] = locator.locate(self.tasks[task_id])
        return [(self.tasks[task_id], self._located[task_id].location) for task_id in ids]

    def goes_first(self, task: Task) -> bool:
        """Whether the task must be assigned before the other slots of its service."""
        found = self._located.get(task.id)
        return found is not None and found.goes_first

    def _mark(self, names: Iterable[str]) -> None:
        for name in names:
            self._unlocated.update((task.id, None) for task in self._by_volume.of(name))


def _names(task: Task) -> list[str]:
    return [volume.name for volume in volumes_of_task(task)]
