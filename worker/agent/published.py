"""Pure: the published ports of this node, computed from its tasks and their state."""

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, replace

from common.model.endpoint import PortConfig, PublishMode
from common.model.task import PortStatus, Task, TaskState
from common.network.host_ports import ports_at_of
from worker.balancer.table import Backend, Key, PublishedPort


@dataclass(frozen=True, slots=True, kw_only=True)
class LiveTask:
    """The ports and the state of one task."""

    ports: tuple[PortConfig, ...]
    """With the port of the host that each one got; those still at 0 are left out."""
    state: TaskState
    is_wanted: bool
    """Not to be stopped: neither unwanted, nor failing, nor being stopped."""
    address: str
    """"" while its container has none."""


def ports_of(task: Task) -> tuple[PortConfig, ...]:
    """The ports that this node publishes for this task alone.

    Ports of mode ingress belong to the routing mesh (``worker.balancer.routing_mesh``), unless the task has no network
    attachment: managers of release 0.1.0 without networks send none. A task on the host's network publishes none, as in
    Docker.
    """
    if any(network.target == "host" for network in task.spec.networks):
        return ()
    ports = task.ports
    if task.networks:
        ports = tuple(port for port in ports if port.publish_mode is PublishMode.HOST)
    return (*ports, *ports_at_of(task.spec))


def with_given_ports(
    ports: tuple[PortConfig, ...], status: PortStatus | None
) -> tuple[PortConfig, ...]:
    """The task's ports, with the host ports that an earlier agent has chosen."""
    given: dict[PortConfig, deque[PortConfig]] = {}
    for one in (*status.ports, *status.at_addresses) if status else ():
        given.setdefault(replace(one, published_port=0), deque()).append(one)
    if not given:
        return ports
    return tuple(known.popleft() if (known := given.get(port)) else port for port in ports)


def published_ports(tasks: Iterable[LiveTask]) -> tuple[PublishedPort, ...]:
    """All ports that tasks hold; a task is a backend while it is RUNNING (and so healthy) and wanted.

    A port is held from PREPARING on, before its first backend, so that no other task takes it.
    """
    table: dict[Key, set[Backend]] = {}
    for task in tasks:
        if not TaskState.PREPARING <= task.state <= TaskState.RUNNING:
            continue
        answers = task.state is TaskState.RUNNING and task.is_wanted and task.address
        for port in task.ports:
            if not port.published_port:
                continue
            backends = table.setdefault((port.protocol, port.published_port, port.host_ip), set())
            if answers:
                backends.add(Backend(address=task.address, port=port.target_port))
    return tuple(
        PublishedPort(
            protocol=protocol, port=number, address=address, backends=tuple(sorted(backends))
        )
        for (protocol, number, address), backends in sorted(table.items())
    )
