"""Tasks that replace running or sleeping ones: what the outgoing tasks mean for their placement."""

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import replace

from common.model.container_spec import MountType
from common.model.task import Task, TaskState
from common.services.scaling import sleeping_slots
from manager.scheduler.cluster import Cluster
from manager.scheduler.decide import decide_on
from manager.scheduler.filters import all_filters
from manager.scheduler.node_load import NodeLoad
from manager.scheduler.pending import Group
from manager.scheduler.requirements import Requirement
from manager.store.changes import AssignTask
from manager.store.state import State


class Successors:
    """The successors that are wanted. Their predecessors are read from the store's state, which may be ahead."""

    def __init__(self, state: State, cluster: Cluster) -> None:
        self._state, self._cluster = state, cluster
        self._by_service: dict[str, dict[str, Task]] = {}

    def note(self, task: Task, *, is_gone: bool) -> None:
        """Takes in a committed change of a successor."""
        if not is_gone and _is_live(task) and self._predecessor(task) is not None:
            self._by_service.setdefault(task.service_id, {})[task.id] = task
        elif (tasks := self._by_service.get(task.service_id)) is not None:
            tasks.pop(task.id, None)
            if not tasks:
                del self._by_service[task.service_id]

    def has(self, service_id: str) -> bool:
        """Whether tasks of the service may be outgoing."""
        return service_id in self._by_service

    def outgoing(self, service_id: str) -> Mapping[NodeLoad, int]:
        """The service's tasks that are still wanted although they have a successor, by node."""
        tasks, counts = self._by_service[service_id], Counter[NodeLoad]()
        for task in list(tasks.values()):
            old = self._predecessor(task)
            if old is None:
                self.note(task, is_gone=True)
            elif (load := self._cluster.node(old.node_id)) is not None:
                counts[load] += 1
        return counts

    def staying(self, group: Group, now: float) -> tuple[Group, list[AssignTask]] | None:
        """Assigns successors to the nodes of their predecessors, if they have data there that no claim ties them to."""
        location = group.requirement.site.volumes
        if location.nodes is not None or not _writes_to_node(group.tasks[0]):
            return None
        olds = ((task, self._predecessor(task)) for task in group.tasks)
        return self._assign(group, ((task, old.node_id) for task, old in olds if old), now)

    def waking(self, group: Group, now: float) -> tuple[Group, list[AssignTask]] | None:
        """Assigns the tasks of a woken service to the nodes that have kept their image and their caches."""
        service = self._state.services.get(group.service_id)
        slots = sleeping_slots(service) if service else ()
        if not slots or group.requirement.site.volumes.nodes is not None:
            return None
        unable = {load.id for load in self._cluster.unable(group.tasks[0])}
        nodes = {slot.number: slot.node_id for slot in slots if slot.node_id not in unable}
        known = ((task, nodes[task.slot]) for task in group.tasks if task.slot in nodes)
        return self._assign(group, known, now)

    def _assign(
        self, group: Group, wishes: Iterable[tuple[Task, str]], now: float
    ) -> tuple[Group, list[AssignTask]] | None:
        """Assigns each task to the node with that id, if it has room."""
        by_node: dict[str, list[Task]] = {}
        for task, node_id in wishes:
            by_node.setdefault(node_id, []).append(task)
        assigned: list[Task] = []
        changes: list[AssignTask] = []
        for node_id, tasks in by_node.items():
            found = decide_on(node_id, Group(key=group.key, tasks=tasks), self._cluster, now)
            assigned += tasks[: len(found)]
            changes += found
        return (replace(group, tasks=assigned), changes) if changes else None

    def needs_predecessor_stopped(self, task: Task, requirement: Requirement) -> bool:
        """Whether an unschedulable task would fit on the node of its predecessor, if that one had stopped."""
        old = self._predecessor(task)
        load = None if old is None else self._cluster.node(old.node_id)
        count = 0 if load is None else self._cluster.service_tasks(task.service_id).get(load, 0)
        if old is None or load is None or not count or task.node_id not in ("", load.id):
            return False
        freed = load.without(self._cluster.requirement_of(old), old.generic_resources)
        return all(one.room(freed) for one in all_filters(requirement, {freed: count - 1}))

    def _predecessor(self, task: Task) -> Task | None:
        """The task that this one replaces, while it is wanted and has a node."""
        old = None if task.replacement is None else self._state.tasks.get(task.replacement.task_id)
        is_placed = old is not None and _is_live(old) and old.status.state >= TaskState.ASSIGNED
        return old if is_placed else None


def _is_live(task: Task) -> bool:
    return task.desired_state <= TaskState.COMPLETE and task.status.state <= TaskState.RUNNING


def _writes_to_node(task: Task) -> bool:
    container = task.spec.container_spec
    return container is not None and any(
        mount.type in (MountType.VOLUME, MountType.BIND) and not mount.read_only
        for mount in container.mounts
    )
