"""Readiness for published ports that change their service: the new one must listen where the old one did. Pure.

As in an update (``orchestrator.readiness``), the old tasks are asked for their listening ports first.
"""

from collections.abc import Collection
from dataclasses import replace

from common.features import RELEASES, is_enabled, supports
from common.model.service import Service, ServiceSpec
from common.model.stack import PendingWrite, Release
from common.model.task import AWAITED_PORTS_MAX, Task, is_serving
from common.releases.footprint import ports_of
from common.services.jobs import stack_of
from manager.orchestrator.readiness import REPORT_SECONDS_MAX
from manager.services.stacks.history import services_of
from manager.store.changes import Update
from manager.store.decision import Decision
from manager.store.state import State


def query_old_owners(
    state: State, release: Release, pending: Collection[PendingWrite], now: float
) -> Decision | None:
    """What to do while a service that gives up a port has not reported; None once the release may continue."""
    wanted = {number for write in pending for number in _tcp_ports(write.spec)}
    for write in pending if wanted and is_enabled(state.cluster(), RELEASES) else ():
        service = state.services.get(write.service_id)
        if service is None or wanted.isdisjoint(_tcp_ports(service.spec) - _tcp_ports(write.spec)):
            continue
        tasks = [task for task in state.tasks_of_service(service.id) if _can_report(state, task)]
        if not tasks or any(_has_reported(task, release) for task in tasks):
            continue
        if service.rollout.port_query != release.number:
            rollout = replace(service.rollout, port_query=release.number)
            return Decision(changes=(Update(object=replace(service, rollout=rollout)),))
        if now < (due := service.updated_at + REPORT_SECONDS_MAX):
            return Decision(look_again_at=due)
    return None


def with_awaited_ports(state: State, before: Service | None, after: Service) -> Service:
    """The service with the ports that it gains, as far as tasks of its stack have served them."""
    gained = _tcp_ports(after.spec) - _tcp_ports(before.spec if before else None)
    served = {
        mapping
        for service in (services_of(state, stack_of(after)) if gained else ())
        for task in state.tasks_of_service(service.id)
        for mapping in (task.status.listening.ports if task.status.listening else ())
        if mapping[0] in gained and service.id != after.id
    }
    if not served or after.job_status is not None:
        return after
    ports = tuple(sorted(served)[:AWAITED_PORTS_MAX])
    return replace(after, rollout=replace(after.rollout, awaited_ports=ports))


def _tcp_ports(spec: ServiceSpec | None) -> set[int]:
    return {port.number for port in ports_of(spec) if port.protocol == "tcp"} if spec else set()


def _can_report(state: State, task: Task) -> bool:
    node = state.nodes.get(task.node_id)
    return node is not None and is_serving(task, state.nodes) and supports(node, RELEASES)


def _has_reported(task: Task, release: Release) -> bool:
    return task.status.listening is not None and task.status.listening.query == release.number
