"""Sleep along ``swarmd.depends-on``: a service is awake while one that depends on it is, and starts before it. Pure.

Nothing is stored: the scaling loop and the service loop derive both from the state, whatever has woken the dependent.
A search passes only through services without tasks, such as a completed migration. Any other has its own dependencies
awake already.
"""

from collections.abc import Callable, Iterable, Iterator

from common.labels.table import DEPENDS_ON, SLEEP_AFTER
from common.model.service import Service
from common.model.task import TaskState
from common.services.depends_on import known_dependencies
from common.services.jobs import pending_run, stack_of
from common.services.scaling import is_asleep, sleep_after_seconds, wants_no_tasks
from manager.autoscaling.sleep import woken_at
from manager.orchestrator.slots import ended_by_itself
from manager.store.state import State


def is_active(service: Service) -> bool:
    """Whether it wants tasks now. A job does during a run."""
    return not wants_no_tasks(service) if service.job_status is None else bool(pending_run(service))


def active_dependent(state: State, service: Service) -> Service | None:
    """A service that keeps this one awake."""

    def dependents(one: Service) -> Iterator[Service]:
        found = state.services_depending_on(one.spec.name)
        return (other for other in found if _may_wake(other, one))

    return next(filter(is_active, _reachable(service, dependents)), None)


def needed_services(
    state: State, service: Service, *, only_required: bool = False
) -> list[Service]:
    """The services that this one keeps awake, the nearest first."""

    def dependencies(one: Service) -> Iterator[Service]:
        found = known_dependencies(one.spec.labels)
        names = (each.service for each in found if each.required or not only_required)
        others = filter(None, map(state.service_named, names))
        return (other for other in others if _may_wake(one, other))

    return list(_reachable(service, dependencies))


def sleep_warnings(state: State, service: Service, *, is_deploying: bool) -> Iterator[str]:
    """For a service that was just written: it keeps another awake for good, or is itself kept awake.

    A deploy writes the dependents later, and may change them, so it leaves the warning to their writes.
    """
    checks_dependents = sleep_after_seconds(service.spec) and not is_deploying
    # By name, since a plan has the new spec of a dependent only there.
    names = sorted(other.spec.name for other in state.services_depending_on(service.spec.name))
    dependents = map(state.service_named, names) if checks_dependents else ()
    for dependent in filter(None, (service, *dependents)):
        if dependent.job_status or sleep_after_seconds(dependent.spec) or wants_no_tasks(dependent):
            continue
        for needed in needed_services(state, dependent):
            if sleep_after_seconds(needed.spec) and service.id in (dependent.id, needed.id):
                yield (
                    f"service {needed.spec.name} never sleeps, because {dependent.spec.name} depends on it "
                    f"and always runs: remove that dependency, or the label {SLEEP_AFTER.name}"
                )


def newly_needed(state: State, old: Service | None, new: Service) -> list[str]:
    """The ids of the sleeping services that a change of this one may have to wake."""

    def needs(service: Service) -> tuple[str | None, str, bool]:
        return service.spec.labels.get(DEPENDS_ON.name), stack_of(service), is_active(service)

    if old is not None and needs(old) == needs(new):
        return []
    return [one.id for one in needed_services(state, new) if is_asleep(one)]


def waking_dependency(state: State, service: Service) -> Service | None:
    """A dependency that has to wake before the tasks of the service start.

    Whatever the condition, it must serve: a request is already waiting, and would fail on a task that has only started.
    """
    needed = needed_services(state, service, only_required=True) if is_active(service) else ()
    return next((one for one in needed if is_asleep(one) or _is_waking(state, one)), None)


def _is_waking(state: State, service: Service) -> bool:
    """Until a task has run or failed. From then on the condition of the dependency decides alone."""
    if woken_at(service) is None or not is_active(service):
        return False
    tasks = state.tasks_of_service(service.id)
    kept = (task for task in tasks if task.desired_state < TaskState.REMOVE)
    return not any(task.running_at or ended_by_itself(task) for task in kept)


def _may_wake(dependent: Service, dependency: Service) -> bool:
    """A credential can name a service that another stack creates later. Only administrators write outside of stacks."""
    return stack_of(dependent) in ("", stack_of(dependency))


def _reachable(
    start: Service, neighbours: Callable[[Service], Iterable[Service]]
) -> Iterator[Service]:
    seen, queue = {start.id}, [start]
    for service in queue:
        for other in neighbours(service):
            if other.id not in seen:
                seen.add(other.id)
                yield other
                if not is_active(other):
                    queue.append(other)
