"""The routing mesh: every node publishes the ports of all services, and forwards to their tasks on any node."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from typing import Final, Never

from common.errors import SwarmdError
from common.protocol.network_records import Record
from common.system.clock import Clock
from worker.balancer.mesh_ports import MeshPorts, published
from worker.balancer.table import PortFault, PublishedPort

Publish = Callable[[Sequence[PublishedPort]], Awaitable[Sequence[PortFault]]]
RETRY_SECONDS: Final = 1.0
"""Between attempts to take a port that something else has."""
log = logging.getLogger(__name__)


class RoutingMesh:
    """The routing mesh as a part of the data path (``worker.dataplane``). Level-triggered."""

    def __init__(self, publish: Publish, is_complete: Callable[[], Awaitable[bool]]) -> None:
        """Publishes nothing yet.

        Args:
            publish: makes the node publish exactly these, of what the mesh publishes.
            is_complete: whether the kernel has what was made last.
        """
        self._publish, self._is_complete = publish, is_complete
        self._ports = MeshPorts()
        self._wanted: tuple[PublishedPort, ...] = ()
        self._published: tuple[PublishedPort, ...] | None = None
        """As of the last successful sync; None: unknown."""
        self._faults: tuple[PortFault, ...] = ()
        self._has_faults = asyncio.Event()
        self._lock = asyncio.Lock()

    async def sync(self, records: Mapping[str, Record], changed: Collection[str]) -> None:
        """Publishes the ports that the records name.

        A port that another owner or process has is left to it, and reported as a difference. Without any records the
        ports of an earlier swarmd stay published.

        Raises:
            SystemFailureError: the kernel refused; the next call does all of it.
        """
        async with self._lock:
            self._ports.update(records, changed)
            for place, own in list(self._ports.deferred.items()):
                self._ports.put(place, await asyncio.to_thread(published, own))
            if not records:
                return
            self._wanted = self._ports.all()
            if self._wanted != self._published:
                await self._publish_wanted()

    async def check(self) -> None:
        """Tries again to get the ports that something else had.

        Raises:
            SystemFailureError: the kernel refused.
        """
        async with self._lock:
            if self._faults or self._published is None:
                await self._publish_wanted()

    async def retry_ports(self, clock: Clock) -> Never:
        """Takes ports soon after something else has released them, until cancelled."""
        while True:
            await self._has_faults.wait()
            await clock.sleep(RETRY_SECONDS)
            try:
                await self.check()
            except (SwarmdError, OSError) as error:
                log.warning("cannot update the published ports", extra={"error": error})

    async def differences(self) -> Sequence[tuple[str, str]]:
        """Differences between the published ports and the records: network id and description."""
        async with self._lock:
            network_id = min(self._ports.ingress_networks, default="")
            problems = [fault.reason for fault in self._faults]
            if self._published != self._wanted or not await self._is_complete():
                problems.append("the nftables rules for published ports were modified")
            return [(network_id, problem) for problem in problems]

    async def clear(self) -> None:
        """Publishes nothing any more: the node is in no swarm.

        Raises:
            SystemFailureError: the kernel refused.
        """
        async with self._lock:
            self._ports, self._wanted = MeshPorts(), ()
            await self._publish_wanted()

    async def _publish_wanted(self) -> None:
        self._published = None
        faults = tuple(await self._publish(self._wanted))
        self._published = self._wanted
        if faults and faults != self._faults:
            log.warning("cannot publish a port: %s", "; ".join(fault.reason for fault in faults))
        self._faults = faults
        if faults:
            self._has_faults.set()
        else:
            self._has_faults.clear()
