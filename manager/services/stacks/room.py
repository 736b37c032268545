"""Finds the outgoing services of a release whose reservations keep a new task from starting. Pure."""

from collections.abc import Collection, Iterable, Sequence

from common.model.service import Service
from common.model.task import Task
from manager.orchestrator.slots import has_ended, is_unschedulable, is_wanted
from manager.scheduler.cluster import Cluster
from manager.scheduler.filters import all_filters
from manager.scheduler.requirements import requirement_of_service
from manager.store.state import State


def crowding_services(
    state: State, written: Iterable[Service], outgoing: Sequence[Service]
) -> dict[str, list[str]]:
    """By name. A task that would not fit without them either stops no service."""
    reserving = [
        service for service in outgoing if not requirement_of_service(service).takes_nothing
    ]
    by_node: dict[str, dict[str, None]] = {}
    for service in reserving:
        for task in filter(_stays, state.tasks_of_service(service.id)):
            if task.node_id in state.nodes:
                by_node.setdefault(task.node_id, {})[service.spec.name] = None
    found = {}
    for service in written if by_node else ():
        if unplaced := next(filter(_lacks_room, state.tasks_of_service(service.id)), None):
            options = (_in_the_way(state, unplaced, *item) for item in sorted(by_node.items()))
            if names := min(filter(None, options), key=len, default=None):
                found[service.spec.name] = names
    return found


def _stays(task: Task) -> bool:
    return is_wanted(task) and not has_ended(task)


def _lacks_room(task: Task) -> bool:
    return _stays(task) and is_unschedulable(task) and not task.status.needs_predecessor_stopped


def _in_the_way(state: State, task: Task, node_id: str, names: Collection[str]) -> list[str]:
    """The first of these services without which the task fits on the node. Tasks that are stopping do not count."""
    cluster = Cluster()
    cluster.node_changed(None, state.nodes[node_id])
    others = [
        other
        for other in filter(_stays, state.tasks_of_node(node_id))
        if other.service_id in state.services
    ]
    for other in others:
        cluster.task_changed(None, other)
    load, left, removed = cluster.node(node_id), list(names), list[str]()
    if load is None or task.node_id not in ("", node_id):
        return []
    filters = all_filters(cluster.requirement_of(task), cluster.service_tasks(task.service_id))
    while not all(check.room(load) for check in filters):
        if not left:
            return []
        removed.append(left.pop())
        for other in (other for other in others if other.service_name == removed[-1]):
            cluster.task_changed(other, None)
    return removed
