"""The nodes' latest reports on the load of services. They are only in the leader's memory."""

import math
from collections import defaultdict
from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from common.model.service import Service
from common.model.task import Task
from common.protocol.load_messages import LoadReport, ServiceTraffic, TaskResponses
from common.services.measures import Measure, measures_of
from manager.autoscaling.view import Load, Responses
from manager.routes.routers import down_routers, is_router, may_get_requests, selected_nodes
from manager.store.state import State

if TYPE_CHECKING:
    from manager.autoscaling.service_load import ServiceLoad

VALUE_MAX: Final = 10_000_000
"""A report's entry with a larger number is ignored."""


class Measurements:
    """Implements ``Loads``. The dispatcher writes them, and the control loops read them."""

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self._services: defaultdict[str, ServiceLoad] = defaultdict(_new_service)

    def clear(self) -> None:
        """Forgets all services."""
        self._services.clear()

    def forget(self, service_id: str) -> None:
        """The service is no longer measured."""
        self._services.pop(service_id, None)

    def take(self, state: State, node_id: str, report: LoadReport) -> None:
        """A node counts only for the CPU of its own tasks, and for requests only if it is a router."""
        now = self._monotonic()
        for use in report.cpu:
            task = state.tasks.get(use.task_id)
            if task is None or task.node_id != node_id or not _are_plausible(use.cores):
                continue
            if _is_measured(state, task.service_id, Measure.CPU):
                self._services[task.service_id].cores[task.id].add(use.cores, now)
        if is_router(state, node_id):
            self._take_requests(state, node_id, report, now)

    def _take_requests(self, state: State, node_id: str, report: LoadReport, now: float) -> None:
        reported: dict[str, list[tuple[Task, Responses]]] = {}
        for one in report.traffic:
            is_plausible = _are_plausible(one.concurrency) and one.idle_seconds >= 0
            if is_plausible and _is_measured(state, one.service_id, Measure.TRAFFIC):
                self._services[one.service_id].add_traffic(node_id, _known_tasks(state, one), now)
                self._services[one.service_id].counts_attempts[node_id] = report.counts_attempts
                reported[one.service_id] = []
                # Idleness also restarts with each new task, so responses are the better sign of use.
                is_exact = _is_measured(state, one.service_id, Measure.RESPONSES)
                idle = 0.0 if one.concurrency else math.inf if is_exact else one.idle_seconds
                self._services[one.service_id].note_request(node_id, now - idle)
        for counts in report.responses:
            task, found = state.tasks.get(counts.task_id), _responses(counts, report)
            if task is not None and _are_plausible(*found, found.answered):
                reported.setdefault(task.service_id, []).append((task, found))
        for service_id, tasks in reported.items():
            if _is_measured(state, service_id, Measure.RESPONSES):
                service = state.services[service_id]
                self._services[service_id].responses.add(service, node_id, tasks, now)
                if any(any(found) for _, found in tasks):
                    self._services[service_id].note_request(node_id, now)

    def load_of(self, state: State, service: Service) -> Load:
        """A copy. A router has to report until its node is down."""
        nodes = selected_nodes(state) if Measure.TRAFFIC in measures_of(service) else ()
        routers = [node.id for node in nodes if may_get_requests(state, node)]
        if service.id not in self._services:
            return Load(silent_routers=tuple(routers))
        down = down_routers(state) if routers else ()
        return self._services[service.id].load(service, routers, down, self._monotonic())


def _new_service() -> "ServiceLoad":
    from manager.autoscaling.service_load import ServiceLoad  # noqa: PLC0415 - only if one is measured

    return ServiceLoad()


def _known_tasks(state: State, traffic: ServiceTraffic) -> ServiceTraffic:
    found = traffic.open_by_task.items()
    kept = {key: count for key, count in found if key in state.tasks and _are_plausible(count)}
    return replace(traffic, open_by_task=kept)


def _responses(counts: TaskResponses, report: LoadReport) -> Responses:
    begun = counts.begun if report.counts_attempts else counts.total
    return Responses(
        counts.total, counts.errors, begun, counts.abandoned, counts.waiting, counts.unverified
    )


def _is_measured(state: State, service_id: str, measure: Measure) -> bool:
    service = state.services.get(service_id)
    return service is not None and measure in measures_of(service)


def _are_plausible(*values: float) -> bool:
    """False for NaN, too."""
    return all(0 <= value <= VALUE_MAX for value in values)
