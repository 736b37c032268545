"""Sleeping services that could not wake. They have no pending task that would show it, so the scheduler is asked.

Each is placed alone, together with the dependencies that would wake with it, beside the tasks that run now.
"""

from collections import Counter
from collections.abc import Generator, Iterator
from dataclasses import replace
from itertools import chain, count, islice
from typing import Final, NamedTuple

from common.model.node import NodeState
from common.model.service import Service
from common.model.task import Task
from common.services.depends_on import known_dependencies
from common.services.scaling import awake_replicas, is_asleep, sleeping_slots
from common.services.service_volumes import mounts_volumes
from manager.cluster.reasons import swarmctl
from manager.orchestrator.dependencies import unmet
from manager.orchestrator.sleeping_dependencies import needed_services
from manager.orchestrator.slots import is_unschedulable, is_wanted
from manager.orchestrator.tasks import new_task
from manager.scheduler.cluster import Cluster
from manager.scheduler.decide import decide, decide_on
from manager.scheduler.explain import explain
from manager.scheduler.pending import Group
from manager.scheduler.requirements import Requirement, located, requirement_of_service
from manager.status.problems.problem import ObjectType, Problem, Severity
from manager.store.changes import AssignTask
from manager.store.filtered import unfiltered
from manager.store.state import State
from manager.volumes.claims import active_move
from manager.volumes.location import Locator

SLOTS_MAX: Final = 20
"""Of each service, the slots that are placed. With room for these it wakes, and the others show as pending."""
DEPENDENCIES_MAX: Final = 10
"""The sleeping dependencies that are placed with a service. Each also has a check of its own."""


class _Shortage(NamedTuple):
    reason: str
    is_total: bool = True
    """Otherwise some replicas would serve."""


class WakeCheck:
    """Checks the sleeping services of one survey."""

    def __init__(self, state: State, now: float) -> None:
        self._state, self._now = state, now
        self._cluster = Cluster()
        self._has_tasks = False
        self._reserved: list[tuple[str, AssignTask, Requirement]] = []
        """The room of the services that are being checked, with their ids."""
        self._refusals: dict[tuple[Requirement, tuple[tuple[str, Requirement], ...]], str] = {}
        """By requirement and reserved room. Each costs a pass over all nodes, and previews are alike."""
        self.problems: list[Problem] = []

    def steps(self, services: list[Service]) -> Iterator[None]:
        """Runs the check; yields after each node, task and placement."""
        for node in list(self._state.nodes.values()):
            is_reconnecting = node.status.state is NodeState.UNKNOWN  # as after each election
            ready = replace(node.status, state=NodeState.READY) if is_reconnecting else node.status
            self._cluster.node_changed(None, replace(node, status=ready))
            yield
        for service in services:
            if shortage := (yield from self._check(service)):
                self.problems.append(_problem(service, shortage))
            while self._reserved:
                service_id, change, needs = self._reserved.pop()
                self._cluster.release(service_id, change.node_id, needs, change.generic_resources)
            yield

    def _check(self, service: Service) -> Generator[None, None, _Shortage | None]:
        state = self._state
        asleep = list(filter(is_asleep, needed_services(state, service)))[:DEPENDENCIES_MAX]
        required = {one.id for one in needed_services(state, service, only_required=True)}
        own = yield from self._place(service)
        if own and own.is_total:
            return own
        if reason := _blocking_dependency(state, service):
            return _Shortage(f"its tasks would be {reason}")
        for other in asleep:
            found = yield from self._place(other)
            if found and found.is_total and other.id in required:
                return _Shortage(f"its dependency {other.spec.name} cannot wake: {found.reason}")
        return own

    def _place(self, service: Service) -> Generator[None, None, _Shortage | None]:
        """Reserves room for its slots."""
        state = self._state
        if any(active_move(state, one) for one in state.volumes.of_service(service.spec.name)):
            return None  # the move ends by itself, or is reported
        model = new_task(service, task_id="", now=self._now)
        needs = requirement_of_service(service)
        features = self._cluster.requirement_of(model).site.features
        needs = replace(needs, site=replace(needs.site, features=features))
        if not needs.takes_nothing:
            yield from self._count_tasks()
        has_volumes = mounts_volumes(model.spec)
        is_one_for_all = needs.takes_nothing and not needs.max_replicas and not has_volumes
        former = {slot.number: slot.node_id for slot in sleeping_slots(service)}
        numbers = chain(former, (one for one in count(1) if one not in former))
        slots = list(islice(numbers, 1 if is_one_for_all else _checked_slots(service)))
        refusals = Counter[str]()
        for slot in slots:
            task = replace(model, slot=slot)
            own = located(needs, Locator(state).locate(task).location) if has_volumes else needs
            if refusal := self._assign(task, own, former.get(slot, "")):
                refusals[refusal] += 1
            yield
        if not refusals:
            return None
        reason, placed = next(iter(refusals)), len(slots) - refusals.total()
        if not placed:
            return _Shortage(reason)
        return _Shortage(
            f"only {placed} of {awake_replicas(service)} tasks could start: {reason}",
            is_total=False,
        )

    def _assign(self, task: Task, needs: Requirement, former_id: str) -> str:
        """Why the task would get no node; "" if it has got one."""
        cluster, now = self._cluster, self._now
        key = needs, tuple((change.node_id, taken) for _, change, taken in self._reserved)
        if key in self._refusals and not needs.max_replicas:
            return self._refusals[key]
        group = Group(key=(task.service_id, task.spec_version, needs), tasks=[task])
        changes = decide_on(former_id, group, cluster, now) or decide(group, cluster, now)
        if not changes:
            self._refusals[key] = str(explain(needs, task.service_id, cluster))
            return self._refusals[key]
        cluster.reserve(task.service_id, changes[0].node_id, needs, changes[0].generic_resources)
        self._reserved.append((task.service_id, changes[0], needs))
        return ""

    def _count_tasks(self) -> Iterator[None]:
        """Only once, and only if a service reserves something. Tasks that are stopping will leave their room."""
        if not self._has_tasks:
            self._has_tasks = True
            for task in list(unfiltered(self._state).tasks.values()):  # other stacks take room, too
                if is_wanted(task):
                    self._cluster.task_changed(None, task)
                yield


def _checked_slots(service: Service) -> int:
    return min(awake_replicas(service), SLOTS_MAX)


def _blocking_dependency(state: State, service: Service) -> str:
    """A dependency that is awake or missing, is not met, and has no task on its way."""
    for dependency in known_dependencies(service.spec.labels):
        other = state.service_named(dependency.service)
        tasks = state.tasks_of_service(other.id) if other else ()
        is_coming = any(is_wanted(task) and not is_unschedulable(task) for task in tasks)
        is_stuck = other is None or (bool(tasks) and not is_coming)
        if is_stuck and (reason := unmet((dependency,), state, is_restart=True)):
            return reason
    return ""


def _problem(service: Service, shortage: _Shortage) -> Problem:
    return Problem(
        type=ObjectType.SERVICE,
        id=service.id,
        name=service.spec.name,
        kind="cannot-wake",
        state="cannot wake" if shortage.is_total else "cannot wake all tasks",
        severity=Severity.CRITICAL if shortage.is_total else Severity.WARNING,
        command=swarmctl("service inspect --pretty", service.spec.name),
        reasons=(shortage.reason,),
    )
