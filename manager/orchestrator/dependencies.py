"""Decides what a service waits for before its new tasks run: the label ``swarmd.depends-on``.

Tasks of a waiting service are created with the desired state READY: their nodes prepare them, and they start once the
services that they depend on are started, healthy or completed. Tasks that run already are left alone.
"""

from collections.abc import Callable, Collection, Iterable

from common.depends_on import Condition, known_dependencies
from common.model.service import Outcome, Replicated, Service
from common.model.task import Task, TaskState
from common.revisions import is_under_way, revisions_of
from manager.orchestrator.tasks import is_dirty
from manager.store.indexes import dependencies_of

FindService = Callable[[str], Service | None]
TasksOfService = Callable[[str], Collection[Task]]

_NOT_YET = {
    Condition.STARTED: "waiting for service {} to start",
    Condition.HEALTHY: "waiting for service {} to be healthy",
    Condition.COMPLETED: "waiting for service {} to complete",
}


def waits_for(
    service: Service, find: FindService, tasks_of: TasksOfService, *, is_restart: bool = False
) -> str:
    """Why new tasks of the service do not start yet, as a sentence for users; "" if they may.

    A task of a revision that already serves ``is_restart``: it waits neither for the update of a dependency, nor for
    another run of one that has completed before.
    """
    for dependency in known_dependencies(service.spec.labels):
        other = find(dependency.service)
        if other is None:
            if dependency.required:
                return f"waiting for service {dependency.service}, which does not exist"
        elif (
            is_restart
            and dependency.condition is Condition.COMPLETED
            and _has_succeeded_before(other)
        ):
            continue
        elif dependency.restart and is_under_way(other) and not is_restart:
            return f"waiting for the update of service {dependency.service}"
        elif not _is_met(dependency.condition, other, tasks_of(other.id)):
            return _NOT_YET[dependency.condition].format(dependency.service)
    return ""


def waits_for_update(service: Service, find: FindService) -> bool:
    """Whether the service is restarted after the update of another one that is still under way."""
    others = (find(one.service) for one in known_dependencies(service.spec.labels) if one.restart)
    return any(other is not None and is_under_way(other) for other in others)


def circle(name: str, needed: Iterable[str], find: FindService) -> tuple[str, ...]:
    """The names along a circle that a service would close by these dependencies; empty if there is none."""
    ways: list[tuple[str, ...]] = [(name, one) for one in needed]
    seen: set[str] = set()
    while ways:
        way = ways.pop()
        if way[-1] == name:
            return way
        if way[-1] not in seen:
            seen.add(way[-1])
            other = find(way[-1])
            ways += [(*way, one) for one in dependencies_of(other)] if other is not None else []
    return ()


def _has_succeeded_before(service: Service) -> bool:
    return any(one.outcome is Outcome.SUCCEEDED for one in revisions_of(service)[:-1])


def _is_met(condition: Condition, service: Service, tasks: Collection[Task]) -> bool:
    match condition:
        case Condition.STARTED:
            return any(TaskState.STARTING <= state <= TaskState.RUNNING for state in _live(tasks))
        case Condition.HEALTHY:  # a task with a healthcheck counts as running once that succeeds
            return any(state == TaskState.RUNNING for state in _live(tasks))
        case Condition.COMPLETED:
            return _has_completed(service, tasks)


def _live(tasks: Iterable[Task]) -> Iterable[TaskState]:
    return (task.status.state for task in tasks if task.desired_state <= TaskState.RUNNING)


def _has_completed(service: Service, tasks: Collection[Task]) -> bool:
    """Whether each replica, or each node's task, has ended well with the current revision."""
    present = [task for task in tasks if not is_dirty(task, service, None)]
    done = {
        (task.slot, task.node_id if not task.slot else "")
        for task in present
        if task.status.state == TaskState.COMPLETE
    }
    if isinstance(service.spec.mode, Replicated):
        return len(done) >= service.spec.mode.replicas
    return bool(done) and {(0, task.node_id) for task in present} <= done


class WaitingServices:
    """The services that wait, by the names of those that they wait for."""

    def __init__(self) -> None:
        self._names: dict[str, tuple[str, ...]] = {}
        self._waiting: dict[str, dict[str, None]] = {}

    def clear(self) -> None:
        """Forgets all of them."""
        self._names.clear()
        self._waiting.clear()

    def note(self, service_id: str, names: Iterable[str] = ()) -> None:
        """Sets the names that a service waits for; without any it waits no longer."""
        for name in self._names.pop(service_id, ()):
            waiting = self._waiting[name]
            del waiting[service_id]
            if not waiting:
                del self._waiting[name]
        named = tuple(dict.fromkeys(names))
        if named:
            self._names[service_id] = named
        for name in named:
            self._waiting.setdefault(name, {})[service_id] = None

    def on(self, name: str) -> Collection[str]:
        """The ids of the services that wait for the service of that name."""
        return tuple(self._waiting.get(name, ()))
