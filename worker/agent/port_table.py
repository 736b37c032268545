"""Syncs the node's published ports with the state of its tasks."""

import asyncio
import logging
from collections.abc import Collection, Sequence
from typing import Final, Never

from common.errors import ConflictError, SwarmdError
from common.model.endpoint import PortConfig
from common.network.host_ports import overlap
from common.system.clock import Clock
from worker.agent.interfaces import PublishedPorts
from worker.agent.published import LiveTask, published_ports
from worker.balancer.table import Backend, PortFault, PublishedPort

RETRY_SECONDS: Final = 1.0
"""How long after a fault the table is synced again."""
_log = logging.getLogger(__name__)


class PortTable:
    """Collects the state of the tasks, and syncs all changes since the last sync at once."""

    def __init__(self, ports: PublishedPorts, clock: Clock) -> None:
        self._ports, self._clock = ports, clock
        self._tasks: dict[str, LiveTask] = {}
        self._synced: tuple[PublishedPort, ...] | None = None
        self._faults: tuple[PortFault, ...] = ()
        self._wanted_round, self._done_round = 1, 0
        self._dirty, self._faulty, self._round_done = (asyncio.Event() for _ in range(3))
        self._dirty.set()

    def update(self, task_id: str, live: LiveTask | None) -> None:
        """Sets the state of a task; None when it publishes no port any more."""
        if self._tasks.get(task_id) == live:
            return
        if live is None:
            del self._tasks[task_id]
        else:
            self._tasks[task_id] = live
        self._wanted_round += 1
        self._dirty.set()

    async def settle(self) -> None:
        """Returns once what was shown until now was synced, or was tried and failed (which is logged)."""
        target = self._wanted_round
        while self._done_round < target:
            await self._round_done.wait()

    async def reserve(self, ports: Sequence[PortConfig]) -> None:
        """Takes ports of the host ahead of their first backend.

        Raises:
            ConflictError: a port is taken by something that is not ours.
        """
        faults = await self._ports.reserve(ports)
        if faults:
            raise ConflictError("; ".join(fault.reason for fault in faults))

    async def drain(self, backends: Collection[Backend], *, limit_seconds: float) -> None:
        """Waits for open connections to removed backends, up to a limit."""
        await self.settle()
        try:
            is_drained = await self._ports.drained(backends, limit_seconds=limit_seconds)
        except (SwarmdError, OSError):
            _log.exception("cannot check for open connections to a task")
            return
        if not is_drained:
            _log.info("stopping a task with open connections")

    def is_held(self, port: PortConfig) -> bool:
        """Whether a task of this node holds that port."""
        return any(
            held.protocol is port.protocol
            and held.published_port == port.published_port
            and overlap(held.host_ip, port.host_ip)
            for live in self._tasks.values()
            for held in live.ports
        )

    async def run(self) -> Never:
        """Syncs whenever something changed, at once; after a fault also a little later."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._retry())
            while True:
                await self._dirty.wait()
                self._dirty.clear()
                this_round = self._wanted_round
                await self._sync(published_ports(self._tasks.values()))
                self._done_round = this_round
                self._round_done.set()
                self._round_done = asyncio.Event()
        raise AssertionError("unreachable")

    async def _sync(self, wanted: tuple[PublishedPort, ...]) -> None:
        if wanted == self._synced:
            return
        self._synced = None
        try:
            faults = tuple(await self._ports.sync(wanted))
        except (SwarmdError, OSError):
            _log.exception("cannot update the published ports")
            self._faulty.set()
            return
        if faults:
            self._faulty.set()
        else:
            self._synced = wanted
        if faults and faults != self._faults:
            _log.warning("cannot publish a port: %s", "; ".join(fault.reason for fault in faults))
        self._faults = faults

    async def _retry(self) -> Never:
        while True:
            await self._faulty.wait()
            self._faulty.clear()
            await self._clock.sleep(RETRY_SECONDS)
            self._dirty.set()
