"""Unassigned tasks with named volumes. Each is located again when something that its location depends on changes."""

from collections.abc import Iterable
from dataclasses import replace
from functools import cache

from common.model.cluster import Cluster
from common.model.node import Node
from common.model.service import Service
from common.model.stack import Stack
from common.model.standby import Standby
from common.model.task import Task, TaskState
from common.model.volume import VolumeCopy, VolumeMove
from common.services.service_volumes import mounts_volumes, volumes_of_task
from manager.scheduler.cluster import Cluster as Loads
from manager.store.indexes import ObjectsByKeys, group_key
from manager.store.kinds import StoredObject
from manager.store.state import State
from manager.volumes.location import Located, Location, Locator

VOLUME_KINDS = (Cluster, Service, Stack, VolumeCopy, VolumeMove, Standby)
"""What locations depend on, besides nodes and tasks."""


class VolumeTasks:
    """Locations are read from the store's state, which may be ahead of the scheduler: claims are checked on commit."""

    def __init__(self, state: State, loads: Loads) -> None:
        self._state, self._loads = state, loads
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

    def needs_host(self, task: Task) -> bool:
        """Whether it is protected and has a bind, a device or a host port. It is then located even without a volume."""
        if not self._state.protected_stacks.keys():
            return False
        from manager.volumes.host_needs import has_needs, stack_protection  # noqa: PLC0415 - only with protection

        service = self._state.services.get(task.service_id)
        return bool(service and stack_protection(self._state, service) and has_needs(task))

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
            case VolumeCopy(name=name) as copy:
                self._mark((name,))
                self._mark_groups(copy)
            case Standby(names=names):
                self._mark(names)
            case VolumeMove() as move if not isinstance(old, VolumeMove) or old.phase != move.phase:
                self._mark(move.volumes)
            case Task() as task if task.status.state is TaskState.ASSIGNED:
                self._mark(_names(task))  # it may have taken the place of another replica
            case Node() | Cluster() | Stack():
                self._is_all_unlocated = True
            case Service():
                services = (one for one in (old, new) if isinstance(one, Service))
                if self._state.protected_stacks.keys() or any(
                    mounts_volumes(service.spec.task_template) for service in services
                ):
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
        nodes_for = cache(self._nodes_for_group)
        for task_id in ids:
            found = locator.locate(self.tasks[task_id])
            if found.first_of_group:
                location = replace(found.location, preferred=nodes_for(found.first_of_group))
                found = replace(found, location=location)
            if self.needs_host(task := self.tasks[task_id]):
                from manager.volumes.host_needs import narrowed  # noqa: PLC0415 - only with protection

                found = replace(found, location=narrowed(self._state, task, found.location))
            self._located[task_id] = found
        return [(self.tasks[task_id], self._located[task_id].location) for task_id in ids]

    def goes_first(self, task: Task) -> bool:
        """Whether the task must be assigned before the other slots of its service."""
        found = self._located.get(task.id)
        return found is not None and found.goes_first

    def _nodes_for_group(self, key: str) -> frozenset[str]:
        from manager.scheduler.group_room import nodes_for_group  # noqa: PLC0415 - only with protection

        services = list(self._state.services_by_group.of(key))
        return nodes_for_group(self._state, services, self._loads.nodes)

    def _mark_groups(self, copy: VolumeCopy) -> None:
        """The new volumes of a protected stack follow those that it has."""
        state = self._state
        services = filter(None, map(state.service_named, {user.service for user in copy.users}))
        for key in sorted(set(map(group_key, services))):
            for service in state.services_by_group.of(key):
                ids = (task.id for task in state.tasks_of_service(service.id))
                self._unlocated.update((one, None) for one in ids if one in self.tasks)

    def _mark(self, names: Iterable[str]) -> None:
        for name in names:
            self._unlocated.update((task.id, None) for task in self._by_volume.of(name))


def _names(task: Task) -> list[str]:
    return [volume.name for volume in volumes_of_task(task)]
