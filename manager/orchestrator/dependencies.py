"""Decides what a service waits for before its new tasks run: the label ``swarmd.depends-on``.

Tasks of a waiting service are created with the desired state READY: their nodes prepare them, and they start once the
services that they depend on are started, healthy or completed. Tasks that run already are left alone.
"""

from collections.abc import Callable, Collection, Iterable

from common.labels.table import DEPENDS_ON
from common.model.service import Outcome, Service
from common.model.task import Task, TaskState, is_known_to_run, keeps_running, was_refused
from common.services.depends_on import Condition, Dependency, known_dependencies
from common.services.jobs import Kind, is_of_run, kind_of, last_run, pending_run
from common.services.revisions import current_revision, is_paused, is_under_way, revisions_of
from common.services.scaling import wants_no_tasks
from common.services.service_volumes import mounts_volumes
from manager.orchestrator.deploys import awaits_predecessor, gate_of, migrations_before
from manager.orchestrator.runs import have_all_completed
from manager.orchestrator.slot_rollouts import has_completed
from manager.orchestrator.slots import ended_by_itself, is_wanted
from manager.orchestrator.stop_order import must_stop
from manager.orchestrator.tasks import is_dirty
from manager.store.indexes import dependencies_of
from manager.store.state import State
from manager.volumes.migrations import (
    awaited_migrations,
    is_being_repeated,
    is_undone_since,
    waiting_text,
)
from manager.volumes.placed_tasks import placed_tasks

FindService = Callable[[str], Service | None]

_NOT_YET = {
    Condition.STARTED: "waiting for service {} to start",
    Condition.HEALTHY: "waiting for service {} to be healthy",
    Condition.COMPLETED: "waiting for service {} to complete",
}


def waits_for(
    service: Service, swarm: State, *, is_restart: bool = False, now: float | None = None
) -> str:
    """Why new tasks of the service do not start yet, as a sentence for users; "" if they may.

    A task of a revision that already serves ``is_restart``: it waits neither for the update of a dependency, nor for
    another run of a migration, unless a recovery repeats it. ``now`` is needed to see a deploy that has no release
    (``deploys``).
    """
    found = known_dependencies(service.spec.labels)
    if waking := awaited_wake(service, swarm):
        return f"waiting for service {waking} to wake"
    if awaits_predecessor(service, swarm):
        return "waiting for the service that it replaces to stop"
    if not found or is_restart:
        return unmet(found, swarm, is_restart=True)
    is_scheduled = service.job_status is not None and kind_of(service) is Kind.SCHEDULED
    if is_scheduled and not current_revision(service).awaits_dependencies:
        own = (one for one in found if _is_own_migration(one, service, swarm))
        return unmet(own, swarm) or unmet(found, swarm, is_restart=True)
    # An update that has paused for its migration must not release the services that wait for it.
    outcomes = (current_revision(one).outcome for one in migrations_before(service, swarm))
    is_migrating = any(outcome is not Outcome.SUCCEEDED for outcome in outcomes)
    if reason := unmet(found, swarm, is_deploy=is_migrating) or _lost_migration(service, swarm):
        return reason
    gate = gate_of(service, swarm, now)
    return gate.reason if gate else ""


def awaited_wake(service: Service, swarm: State) -> str:
    """The name of a dependency, direct or not, that has to wake first; or ""."""
    if DEPENDS_ON.name not in service.spec.labels:
        return ""
    from manager.orchestrator.sleeping_dependencies import waking_dependency  # noqa: PLC0415 - only with dependencies

    waking = waking_dependency(swarm, service)
    return waking.spec.name if waking else ""


def _lost_migration(service: Service, swarm: State) -> str:
    """A rollout does not continue on data that has gone back to before its migration since it began.

    A later revision may be meant for the older data.
    """
    revision = current_revision(service)
    if revision.outcome is not Outcome.PENDING or revision.restores:
        return ""
    awaited = awaited_migrations(swarm, service.spec.labels)
    lost = (one for one in awaited if is_undone_since(swarm, one, revision.created_at))
    return next(map(waiting_text, lost), "")


def _is_own_migration(dependency: Dependency, job: Service, swarm: State) -> bool:
    """Whether a scheduled job's revision without ``awaits_dependencies`` may still have to wait for this migration.

    Release 0.2.0 never sets it. A revision's own migration is the one that was current when the job got the revision.
    """
    other = swarm.service_named(dependency.service)
    is_migration = dependency.condition is Condition.COMPLETED
    if other is None or not is_migration or current_revision(job).restores:
        return False
    since, revisions = current_revision(job).created_at, revisions_of(other)
    later = [one for one in revisions if one.created_at > since]
    own = [one for one in revisions if one.created_at <= since][-1:]
    return not later or not any(one.outcome is Outcome.SUCCEEDED for one in (*own, *later))


def unmet(
    found: Iterable[Dependency], swarm: State, *, is_restart: bool = False, is_deploy: bool = False
) -> str:
    """The first of the dependencies that is not met, as a sentence; "" if all are.

    Old tasks of a dependency count for a restart, and while its update is paused, except for a deploy of the stack.
    """
    for dependency in found:
        name, condition = dependency.service, dependency.condition
        if not dependency.required:
            continue
        other = swarm.service_named(name)
        if condition is Condition.COMPLETED and other and is_being_repeated(swarm, other):
            return waiting_text(other)
        if condition is Condition.COMPLETED and is_restart:
            continue
        if other is None:
            return f"waiting for service {name}, which does not exist"
        if dependency.restart and is_under_way(other) and not is_restart:
            return f"waiting for the update of service {name}"
        takes_old = is_restart or (is_paused(other) and not is_deploy)
        if not _is_met(condition, other, swarm, takes_old=takes_old, is_restart=is_restart):
            run = last_run(other)
            has_failed = run is not None and run.outcome is Outcome.FAILED
            return _NOT_YET[condition].format(name) + (", which has failed" if has_failed else "")
    return ""


def waits_for_update(service: Service, swarm: State) -> bool:
    """Whether an update, a run or a recovery of one of its dependencies is under way, which has its own limits."""
    names = (one.service for one in known_dependencies(service.spec.labels) if one.required)
    return any(
        is_under_way(other) or pending_run(other) or is_being_repeated(swarm, other)
        for other in filter(None, map(swarm.service_named, names))
    )


def awaits_completion(service: Service, name: str) -> bool:
    """Whether the service waits for the completion of the one with that name."""
    found = known_dependencies(service.spec.labels)
    return any(
        one.service == name and one.condition is Condition.COMPLETED and one.required
        for one in found
    )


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


def _is_met(
    condition: Condition, service: Service, swarm: State, *, takes_old: bool, is_restart: bool
) -> bool:
    if service.job_status is None and wants_no_tasks(service):
        return True
    tasks = swarm.tasks_of_service(service.id)
    if service.job_status is not None and condition is not Condition.HEALTHY:
        return _is_met_by_job(condition, service, tasks, takes_old=takes_old)
    if condition is Condition.COMPLETED:
        return have_all_completed(service, tasks)
    volumes = placed_tasks(swarm, service) if mounts_volumes(service.spec.task_template) else None
    own = (
        task
        for task in tasks
        if takes_old or not is_dirty(task, service, swarm.nodes.get(task.node_id))
        if not must_stop(task, volumes)
    )
    if condition is Condition.HEALTHY:  # a task with a healthcheck runs once that succeeds
        # The loss of its node must not keep other services from restarting.
        return any(
            keeps_running(task) and (is_restart or is_known_to_run(task, swarm.nodes))
            for task in own
        )
    is_over = not any(map(is_wanted, tasks))
    return any(
        _has_started(task)
        and ((is_over or has_completed(task)) if ended_by_itself(task) else is_wanted(task))
        for task in own
    )


def _is_met_by_job(
    condition: Condition, service: Service, tasks: Iterable[Task], *, takes_old: bool
) -> bool:
    if kind_of(service) is Kind.SCHEDULED:
        runs = service.job_status.runs if service.job_status is not None else ()
        return condition is Condition.STARTED or any(r.outcome is Outcome.SUCCEEDED for r in runs)
    if takes_old or current_revision(service).outcome is Outcome.SUCCEEDED:
        return True
    run = last_run(service)
    return condition is Condition.STARTED and any(
        is_of_run(task, run) and _has_started(task) for task in tasks
    )


def _has_started(task: Task) -> bool:
    state = task.status.state
    is_exit = state is TaskState.FAILED and not was_refused(task)
    return is_exit or TaskState.STARTING <= state <= TaskState.COMPLETE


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
