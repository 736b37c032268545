"""The ports that the agent last published, from its state file. They stay published until an agent runs again."""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

from worker.agent.published import LiveTask, ports_of, published_ports, with_given_ports
from worker.agent.state_file import StateFile
from worker.balancer.mesh_ports import MeshPorts, published
from worker.balancer.table import PublishedPort
from worker.containers.record import Container, ContainerState


async def saved_task_ports(
    state_path: Path, containers: Callable[[], Iterable[Container]]
) -> Sequence[PublishedPort]:
    """The host ports of the tasks that are still running.

    Raises:
        OSError: the file cannot be read.
    """
    state = await asyncio.to_thread(StateFile.read, state_path)
    running = {
        one.config.task_id: one for one in containers() if one.state is ContainerState.RUNNING
    }
    return published_ports(
        LiveTask(
            ports=with_given_ports(ports_of(saved.task), saved.status.port_status),
            state=saved.status.state,
            is_wanted=True,
            address=running[saved.task.id].attachment.address,
        )
        for saved in state.tasks()
        if saved.task.id in running
    )


async def saved_mesh_ports(
    state_path: Path, namespace_of: Callable[[str], Path | None]
) -> Sequence[PublishedPort]:
    """The ports of the routing mesh; none if the host has lost the ingress network in a reboot.

    Raises:
        OSError: the file cannot be read.
    """
    ports = await asyncio.to_thread(_mesh_ports, state_path)
    return ports.all() if any(map(namespace_of, ports.ingress_networks)) else ()


def _mesh_ports(state_path: Path) -> MeshPorts:
    records, ports = StateFile.read(state_path).records(), MeshPorts()
    ports.update(records, records.keys())
    for place, own in list(ports.deferred.items()):
        ports.put(place, published(own))
    return ports
