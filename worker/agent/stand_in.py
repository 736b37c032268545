"""Stands in for the agent, from its state file, while none runs: a manager is locked, or is loading its Raft log.

The kernel keeps forwarding without an agent. But the first sync of any published port replaces all rules, and
containers also need DNS names, the failure detector and WireGuard's key changes.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

from common.aio.background import BackgroundTasks
from common.errors import SwarmdError
from common.protocol.network_records import Record
from common.system.clock import Clock
from worker.agent.published import LiveTask, ports_of, published_ports, with_given_ports
from worker.agent.state_file import StateFile
from worker.balancer.mesh_ports import MeshPorts, published
from worker.balancer.port_owners import PortOwner, PortOwners
from worker.containers.record import Container, ContainerState
from worker.dataplane.cluster_networks import ClusterNetworks

DELAY_SECONDS: Final = 1.0
"""An agent usually starts within this time, and the records are then applied only once."""
_log = logging.getLogger(__name__)


class StandIn:
    """Keeps the ports of services published, and runs the data path from ``run_dataplane`` to ``stop``."""

    def __init__(
        self,
        state_path: Path,
        containers: Callable[[], Iterable[Container]],
        networks: ClusterNetworks,
        own: tuple[PortOwner, PortOwner],
        owners: PortOwners,
        clock: Clock,
    ) -> None:
        """``own`` are the owners of the ports of tasks and of the routing mesh, among ``owners``."""
        self._state_path, self._containers, self._networks = state_path, containers, networks
        (self._tasks, self._mesh), self._owners, self._clock = own, owners, clock
        self._background = BackgroundTasks()
        self._task: asyncio.Task[None] | None = None

    @asynccontextmanager
    async def opened(self) -> AsyncIterator[None]:
        """The context in which it stands in. Enter it before the engine, which publishes ports as it recovers."""
        if self._state_path.exists():
            self._owners.expect((self._tasks, self._mesh), self._restore_ports)
        await self._background.open()
        try:
            yield
        finally:
            await self._background.close(None)

    def run_dataplane(self, node_id: str) -> None:
        """Applies the saved state in the background, unless ``stop`` comes soon or a reboot has ended all tasks."""
        if self._networks.overlays.segments():
            self._task = self._background.spawn(self._run(node_id))

    async def stop(self) -> None:
        """Ends the data path, if it runs. The kernel's state and the DNS names stay."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait((self._task,))

    async def _run(self, node_id: str) -> None:
        await self._clock.sleep(DELAY_SECONDS)
        try:
            records = await self._restore_task_ports()
        except OSError as error:
            _log.warning("cannot read the saved network records: %s", error)
            return
        async with self._networks.dataplane(node_id) as dataplane:
            try:
                await dataplane.apply(records, records.keys())
            except SwarmdError as error:  # the data path retries
                _log.warning("cannot apply the saved network records yet: %s", error)
            await asyncio.Event().wait()

    async def _restore_task_ports(self) -> Mapping[str, Record]:
        """Restores the host ports of the tasks that still run; returns the saved network records."""
        state = await asyncio.to_thread(StateFile.read, self._state_path)
        running = {
            one.config.task_id: one
            for one in self._containers()
            if one.state is ContainerState.RUNNING
        }
        ports = published_ports(
            LiveTask(
                ports=with_given_ports(ports_of(saved.task), saved.status.port_status),
                state=saved.status.state,
                is_wanted=True,
                address=running[saved.task.id].attachment.address,
            )
            for saved in state.tasks()
            if saved.task.id in running
        )
        self._owners.restore(self._tasks, ports)
        return state.records()

    async def _restore_ports(self) -> None:
        """Restores all ports without a data path; none of the mesh if a reboot has removed the ingress network."""
        mesh = await asyncio.to_thread(_mesh_ports, await self._restore_task_ports())
        has_ingress = any(map(self._networks.overlays.namespace, mesh.ingress_networks))
        self._owners.restore(self._mesh, mesh.all() if has_ingress else ())


def _mesh_ports(records: Mapping[str, Record]) -> MeshPorts:
    ports = MeshPorts()
    ports.update(records, records.keys())
    for place, own in list(ports.deferred.items()):
        ports.put(place, published(own))
    return ports
