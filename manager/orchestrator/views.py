"""Builds the view of a service from the store, for the service loop."""

import re
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from typing import TypeVar

from common.features import RELEASES, is_enabled
from common.labels.table import MAX_ERROR_RATE
from common.model.service import Service
from common.model.stack import STACK_LABEL
from common.model.task import Task, TaskSpec
from common.services.revisions import is_rollback, is_under_way
from common.services.scaling import autoscale_of
from manager.autoscaling.autoscaler import busyness
from manager.autoscaling.view import Load
from manager.orchestrator.dependencies import (
    WaitingServices,
    awaited_wake,
    waits_for,
    waits_for_update,
)
from manager.orchestrator.deploys import gate_of
from manager.orchestrator.node_loss import takes_no_tasks
from manager.orchestrator.slots import ServiceView, is_running, is_wanted
from manager.orchestrator.stop_order import LOOK_SECONDS, awaited_dependents
from manager.orchestrator.task_reaper import HistoryView
from manager.store.decision import INLINE_TASKS_MAX, Decision, Deferred, soonest
from manager.store.indexes import dependencies_of
from manager.store.state import State
from manager.volumes.placed_tasks import placed_tasks, work_per_task

View = TypeVar("View", ServiceView, HistoryView)
IsPulling = Callable[[Task, Task], bool]
"""As ``EarlyPulls.is_pulling``."""
RECOVERIES_KEY = "recovery/"
"""Stands for all recoveries among the names of the services that others wait for."""
_NETWORK_ID = re.compile(r"[0-9a-z]{25}")
"""Other targets are names of node-local networks."""


class ServiceViews:
    """Notes which services wait for others, and since when this manager leads."""

    def __init__(
        self,
        seconds_since_behind: Callable[[], float],
        load_of: Callable[[State, Service], Load],
        is_pulling: IsPulling,
    ) -> None:
        self._is_pulling = is_pulling
        self._seconds_since_behind, self._load_of = seconds_since_behind, load_of
        self.waiting = WaitingServices()
        self._leads_since: float | None = None

    def clear(self) -> None:
        """Forgets what services wait for."""
        self.waiting.clear()

    def of(self, state: State, service: Service, now: float) -> ServiceView:
        """The view of a service with all of its tasks."""
        if self._leads_since is None:
            self._leads_since = now
        why = partial(waits_for, service, state)
        reason = why(now=now)
        gate = gate_of(service, state, now) if reason else None
        stack = stack_key(service.spec.labels.get(STACK_LABEL, ""))
        awaited = (*dependencies_of(service), stack, RECOVERIES_KEY) if reason else ()
        if reason and (waking := awaited_wake(service, state)):
            awaited = (*awaited, waking)  # it may be an indirect one
        volumes, until = placed_tasks(state, service), gate.until if gate else None
        spared = list(awaited_dependents(state, service, volumes))
        if volumes is not None and spared:
            volumes = replace(volumes, spared={task.id for task, _ in spared})
            until = soonest(until, now + LOOK_SECONDS)
        self.waiting.note(service.id, (*awaited, *(one.spec.name for _, one in spared)))
        is_autoscaled = autoscale_of(service.spec) is not None
        return ServiceView(
            service=service,
            tasks=state.tasks_of_service(service.id),
            nodes=state.nodes,
            waits_for=reason,
            blocks_restarts=bool(reason and why(is_restart=True)),
            waits_for_update=bool(reason and (gate or waits_for_update(service, state))),
            waits_until=until,
            volumes=volumes,
            can_run=partial(can_run, state),
            leads_since=self._leads_since,
            behind_at=now - self._seconds_since_behind(),
            load=self._load_of(state, service) if _is_judged_by_responses(service) else None,
            route_failure=state.route_failures.get(service.id),
            busy=busyness(self._load_of(state, service)) if is_autoscaled else {},
            data_sites=_data_sites(state, service) if state.has_sites() else (),
            queries_ports=is_enabled(state.cluster(), RELEASES),
            pulling=frozenset(self._pulling(state, service) if is_under_way(service) else ()),
        )

    def _pulling(self, state: State, service: Service) -> Iterator[str]:
        for task in state.tasks_of_service(service.id):
            if task.status.needs_predecessor_stopped and task.replacement and is_wanted(task):
                old = state.tasks.get(task.replacement.task_id)
                if old is not None and is_running(old) and self._is_pulling(task, old):
                    yield task.id


def _is_judged_by_responses(service: Service) -> bool:
    """Not a rollback: it must not wait, and has nothing to return to."""
    is_update = is_under_way(service) and not is_rollback(service)
    return is_update and MAX_ERROR_RATE.value_in(service.spec.labels) is not None


def stack_key(stack: str) -> str:
    """Stands for a stack's releases among the names of the services that others wait for."""
    return f"stack/{stack}"


def decided(
    view: View,
    decide: Callable[[View], Decision],
    then: Callable[[Decision], Decision] = lambda decision: decision,
) -> Decision | Deferred:
    """Decides now, or defers the decision about many tasks or volumes."""
    if _work(view) <= INLINE_TASKS_MAX:
        return then(decide(view))
    copy = replace(view, tasks=list(view.tasks), nodes=dict(view.nodes))
    if isinstance(copy, ServiceView):
        copy = replace(copy, volumes=copy.volumes and copy.volumes.detached())
    return Deferred(partial(decide, copy), then)


def _work(view: ServiceView | HistoryView) -> int:
    if isinstance(view, ServiceView) and view.volumes is not None:
        return len(view.tasks) * work_per_task(view.service)
    return len(view.tasks)


def needs_budget(view: ServiceView) -> bool:
    """Whether one of these tasks is a successor or may need one, which only a look at all slots can decide."""
    return any(
        task.replacement is not None
        or task.move_to
        or view.is_dirty(task)
        or (task.node_id and takes_no_tasks(view.node_of(task)))
        for task in view.tasks
        if is_wanted(task)
    )


def can_run(state: State, spec: TaskSpec) -> bool:
    """Whether the secrets, configs and networks of a task spec still exist."""
    container = spec.container_spec
    targets = (network.target for network in spec.networks)
    return (
        container is not None
        and all(one.secret_id in state.secrets for one in container.secrets)
        and all(one.config_id in state.configs for one in container.configs)
        and all(one in state.networks or not _NETWORK_ID.fullmatch(one) for one in targets)
    )


def _data_sites(state: State, service: Service) -> set[int]:
    from manager.volumes.data_sites import data_sites  # noqa: PLC0415 - only with sites

    return data_sites(state, service)
