"""Adds the ports and routes of a stack to the assigned tasks of its rehearsals, for their nodes to block. Pure."""

from collections.abc import Iterator, Sequence
from functools import cache, partial

from common.features import REWINDS, is_enabled, supports
from common.model.clone import Clone
from common.model.copy import changed
from common.model.endpoint import PortConfig, Protocol
from common.model.service import Service
from common.model.task import BlockedEndpoints, Task, may_run
from common.network.host_ports import ports_at_of
from common.routes.labels import plain_routes
from manager.routes.dns.record_routers import public_addresses
from manager.routes.proxies import source_addresses
from manager.routes.routers import PORTS
from manager.services.stacks.history import services_of
from manager.store.state import State


def is_enforced(state: State, clone: Clone) -> bool:
    """Whether any leader and any node would block the source of a clone. Release 0.4.0 does not."""
    if clone.rehearsal is None or not is_enabled(state.cluster(), REWINDS):
        return False
    return all(supports(node, REWINDS) for node in state.nodes.values())


def with_blocked_endpoints(state: State, tasks: Sequence[Task]) -> list[Task]:
    """The tasks as their agent gets them."""
    endpoints_of = cache(partial(_endpoints, state))

    def assigned(task: Task) -> Task:
        clone = state.clones.get(task.log_owner)
        if clone and clone.rehearsal and clone.allows_outbound and may_run(task):
            return changed(task, blocked=endpoints_of(clone.source))
        return task

    return [*map(assigned, tasks)]


def _endpoints(state: State, stack: str) -> BlockedEndpoints | None:
    services = services_of(state, stack)
    names = {route.host for service in services for route in plain_routes(service.spec.labels)}
    published = (port for service in services for port in _ports(state, service))
    # Agents report some of these, and an invalid number would invalidate the rules.
    ports = {
        (port.protocol, port.published_port)
        for port in published
        if 0 < port.published_port < 1 << 16
    }
    ports.update((Protocol.TCP, port) for port in PORTS if names)
    if not ports:
        return None
    addresses = {
        address
        for node in state.nodes.values()
        for address in (*source_addresses(node), *public_addresses(node))
    }
    return BlockedEndpoints(
        addresses=tuple(sorted(addresses)),
        ports=tuple(PortConfig(protocol=kind, published_port=port) for kind, port in sorted(ports)),
        names=tuple(sorted(names)),
    )


def _ports(state: State, service: Service) -> Iterator[PortConfig]:
    """The ports of a service, including those that nodes have chosen, and those of an earlier revision's tasks."""
    yield from service.endpoint.ports
    yield from ports_at_of(service.spec.task_template)
    for task in filter(may_run, state.tasks_of_service(service.id)):
        if status := task.status.port_status:
            yield from (*status.ports, *status.at_addresses)
