"""Allocates published ports: keeps requested and present ones, picks free ones for the rest."""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from functools import cached_property
from typing import Protocol as Port

from common.model.endpoint import EndpointSpec, PortConfig, Protocol, PublishMode
from common.model.service import Service, ServiceSpec, UpdateState
from common.model.task import Task, TaskState
from common.network.host_ports import ports_at_of

DYNAMIC_PORT_MIN = 30000
DYNAMIC_PORT_MAX = 32767
_NO_ENDPOINT = EndpointSpec()
_UPDATED = (UpdateState.COMPLETED, UpdateState.ROLLBACK_COMPLETED)


class PortsError(Exception):
    """The ports of a service cannot be allocated: a sentence for the user."""


class OtherServices(Port):
    """The ingress ports of all other services."""

    def holder(self, protocol: Protocol, port: int) -> Service | None:
        """The service that has the port."""
        ...

    def want(self, protocol: Protocol, port: int) -> bool:
        """Whether a service has the port or requests it by number."""
        ...


def allocate_ports(service: Service, others: OtherServices) -> tuple[PortConfig, ...]:
    """Allocates the ingress ports of a service; host-mode ports are chosen by each node.

    Raises:
        PortsError: a requested port is taken, or no port is free.
    """
    requested = (service.spec.endpoint_spec or _NO_ENDPOINT).ports
    own = {_port_key(port) for port in requested if _is_fixed(port)}
    for protocol, number in sorted(own):
        holder = others.holder(protocol, number)
        if holder is not None:
            raise PortsError(in_use(number, holder, PublishMode.INGRESS))
    dynamic = _DynamicPorts(service.endpoint.ports, own, others)
    return tuple(
        port if port.published_port or port.publish_mode == PublishMode.HOST else dynamic.take(port)
        for port in requested
    )


class _DynamicPorts:
    """Chooses the numbers of one service's ports, in time linear in their count."""

    def __init__(
        self, held: Sequence[PortConfig], own: set[tuple[Protocol, int]], others: OtherServices
    ) -> None:
        self._held, self._own, self._others = held, own, others
        self._unseen: dict[Protocol, Iterator[int]] = {}

    @cached_property
    def _present(self) -> dict[PortConfig, deque[int]]:
        """The numbers that the service has, by the request that they satisfy."""
        found: dict[PortConfig, deque[int]] = {}
        for port in self._held:
            found.setdefault(replace(port, published_port=0), deque()).append(port.published_port)
        return found

    def take(self, port: PortConfig) -> PortConfig:
        """Keeps the present port of the service, or allocates the lowest free one."""
        present = self._present.get(port)
        unseen = self._unseen.setdefault(
            port.protocol, iter(range(DYNAMIC_PORT_MIN, DYNAMIC_PORT_MAX + 1))
        )
        while number := present.popleft() if present else next(unseen, 0):
            port_key = (port.protocol, number)
            if port_key not in self._own and not self._others.want(*port_key):
                self._own.add(port_key)
                return replace(port, published_port=number)
        raise PortsError(
            f"no free {port.protocol} port between {DYNAMIC_PORT_MIN} and {DYNAMIC_PORT_MAX}"
        )


def _is_fixed(port: PortConfig) -> bool:
    return bool(port.published_port) and port.publish_mode == PublishMode.INGRESS


def _port_key(port: PortConfig) -> tuple[Protocol, int]:
    return port.protocol, port.published_port


def in_use(number: int, holder: Service, mode: PublishMode) -> str:
    """Docker's error for a port in use."""
    kind = "an ingress port" if mode == PublishMode.INGRESS else "a host-published port"
    return (
        f"port '{number}' is already in use by service '{holder.spec.name}' ({holder.id}) as {kind}"
    )


def requested_ports(spec: ServiceSpec) -> tuple[PortConfig, ...]:
    """All ports that a service asks for, also those at one address of the host."""
    return (*(spec.endpoint_spec or _NO_ENDPOINT).ports, *ports_at_of(spec.task_template))


def port_conflict(
    requested: Iterable[PortConfig],
    services: Iterable[Service],
    tasks_of: Callable[[str], Iterable[Task]],
    own_id: str = "",
) -> str | None:
    """Docker's error if these ports conflict with another service; None if not.

    Args:
        requested: what a service is to publish, as ``requested_ports`` gives it.
        services: at least all that have one of these ports, or whose tasks still do.
        tasks_of: gives the tasks of one of them.
        own_id: the id of that service when it exists already: it cannot be in its own way.
    """
    by_mode: dict[PublishMode, set[tuple[Protocol, int]]] = {mode: set() for mode in PublishMode}
    for port in requested:
        if port.published_port:
            by_mode[port.publish_mode].add((port.protocol, port.published_port))
    ingress, host = by_mode[PublishMode.INGRESS], by_mode[PublishMode.HOST]
    if not ingress and not host:
        return None
    for service in services:
        for port in _published_by(service, tasks_of) if service.id != own_id else ():
            port_key = _port_key(port)
            is_ingress = port.publish_mode == PublishMode.INGRESS
            if port_key in ingress or (is_ingress and port_key in host):
                return in_use(port.published_port, service, port.publish_mode)
    return None


def _published_by(
    service: Service, tasks_of: Callable[[str], Iterable[Task]]
) -> Iterator[PortConfig]:
    """The requested and allocated ports of a service, and during an update those of its old tasks."""
    requested = requested_ports(service.spec)
    yield from (port for port in (*requested, *service.endpoint.ports) if port.published_port)
    if service.update_status is None or service.update_status.state in _UPDATED:
        return
    at_addresses = ports_at_of(service.spec.task_template)
    for task in tasks_of(service.id):
        if task.desired_state > TaskState.COMPLETE:
            continue
        if task.ports != service.endpoint.ports:
            yield from (port for port in task.ports if port.published_port)
        if (former := ports_at_of(task.spec)) != at_addresses:
            yield from (port for port in former if port.published_port)
