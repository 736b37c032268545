"""Arbitrates the node's published ports between their owners: tasks, the routing mesh and containers of ``docker run``.

Each owner syncs its own ports only. A port that one owner holds is refused to the others.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from typing import Protocol as Interface

from common.model.endpoint import PortConfig
from common.network.host_ports import port_text
from common.system.clock import Clock
from worker.balancer.table import (
    Backend,
    Key,
    PortFault,
    PublishedPort,
    key_of,
    overlap,
)

FIRST_SYNC_SECONDS_MAX = 10.0
"""How long the first sync waits for owners that had ports before swarmd was restarted: until then the rules of the
earlier swarmd stay in force. After that, their saved ports are published."""
_log = logging.getLogger(__name__)


class Ports(Interface):
    """Publishes the ports of all owners (implemented by ``worker.balancer.published_ports``)."""

    async def sync(self, wanted: Sequence[PublishedPort]) -> Sequence[PortFault]:
        """Publishes exactly these ports; returns those that cannot be published, and why."""
        ...

    async def change(
        self, released: Collection[Key], wanted: Sequence[PublishedPort]
    ) -> Sequence[PortFault]:
        """Releases some ports and publishes others; returns those that cannot be published, and why."""
        ...

    async def drained(self, backends: Collection[Backend], *, limit_seconds: float) -> bool:
        """Waits until no connection to these backends is open; returns False if the limit passed first."""
        ...


class PortOwners:
    """The ports of all owners, published together."""

    def __init__(self, ports: Ports, clock: Clock) -> None:
        self._ports, self._clock = ports, clock
        self._owners: list[PortOwner] = []
        self._expected: set[PortOwner] = set()
        self._on_late: Callable[[], Awaitable[None]] | None = None
        self._lock = asyncio.Lock()
        self._all_synced = asyncio.Event()
        self._all_synced.set()

    def owner(self, holder: Callable[[Key], str]) -> "PortOwner":
        """Adds an owner; ``holder`` describes the holder of one of its ports, for the error that others get."""
        made = PortOwner(self, self._ports, holder)
        self._owners.append(made)
        return made

    def expect(self, owners: Iterable["PortOwner"], on_late: Callable[[], Awaitable[None]]) -> None:
        """The owners had ports before swarmd was restarted: they stay published until the first sync of each.

        If one is late, ``on_late`` is to ``restore`` their ports. It may raise ``OSError``.
        """
        self._expected, self._on_late = set(owners), on_late
        self._all_synced.clear()

    def restore(self, owner: "PortOwner", ports: Iterable[PublishedPort]) -> None:
        """Gives an owner that has not synced yet its saved ports; the others no longer wait for it."""
        if owner in self._expected:
            self._claim(owner, ports)

    async def sync(
        self, owner: "PortOwner", wanted: Iterable[PublishedPort]
    ) -> Sequence[PortFault]:
        """Publishes these ports of one owner, and leaves those of the others as they are.

        Raises:
            SystemFailureError: the kernel refused.
        """
        # Before any await: the first owner to ask gets the port, and the first sync has the ports of all owners.
        faults = self._claim(owner, wanted)
        await self._wait_for_first_syncs()
        async with self._lock:
            everything = [port for one in self._owners for port in one.table.values()]
            found = await self._ports.sync(everything)
            return [*faults, *(fault for fault in found if key_of(fault) in owner.table)]

    async def change(
        self, owner: "PortOwner", released: Collection[Key], wanted: Iterable[PublishedPort]
    ) -> Sequence[PortFault]:
        """Releases ports of one owner and publishes others, after its first ``sync``; all else stays as it is.

        Raises:
            SystemFailureError: the kernel refused.
        """
        for key in released:
            owner.table.pop(key, None)
        faults = []
        claimed: list[PublishedPort] = []
        other_holder = self._other_holders(owner)
        for port in wanted:
            other = other_holder(key_of(port))
            if other:
                faults.append(_already_allocated(port, other))
            else:
                owner.table[key_of(port)] = port
                claimed.append(port)
        await self._wait_for_first_syncs()
        async with self._lock:
            found = await self._ports.change(released, claimed)
        for fault in found:
            owner.table.pop(key_of(fault), None)
        return [*faults, *found]

    def _claim(self, owner: "PortOwner", wanted: Iterable[PublishedPort]) -> list[PortFault]:
        """Assigns these ports to the owner, except for those that another one holds."""
        faults = []
        claimed: dict[Key, PublishedPort] = {}
        other_holder = self._other_holders(owner)
        for port in wanted:
            key = key_of(port)
            other = other_holder(key)
            if other:
                faults.append(_already_allocated(port, other))
            else:
                claimed[key] = port
        owner.table = claimed
        self._expected.discard(owner)
        if not self._expected:
            self._all_synced.set()
        return faults

    async def _wait_for_first_syncs(self) -> None:
        if self._all_synced.is_set():
            return
        async with asyncio.TaskGroup() as group:
            syncing = group.create_task(self._all_synced.wait())
            timer = group.create_task(self._clock.sleep(FIRST_SYNC_SECONDS_MAX))
            await asyncio.wait((syncing, timer), return_when=asyncio.FIRST_COMPLETED)
            syncing.cancel()
            timer.cancel()
        async with self._lock:
            if self._on_late is not None and not self._all_synced.is_set():
                try:
                    await self._on_late()
                except OSError as error:
                    _log.warning("cannot read the saved ports of services: %s", error)
                self._all_synced.set()

    def _other_holders(self, owner: "PortOwner") -> Callable[[Key], str]:
        """A function that describes the other owner that holds a port, or returns ""."""
        by_number: dict[int, list[tuple[Key, PortOwner]]] = {}
        for other in self._owners:
            for held in other.table if other is not owner else ():
                by_number.setdefault(held[1], []).append((held, other))

        def holder(key: Key) -> str:
            found = by_number.get(key[1], ())
            return next((other.holder(held) for held, other in found if overlap(held, key)), "")

        return holder


class PortOwner:
    """Implements ``worker.agent.interfaces.PublishedPorts`` and ``worker.containers.interfaces.HostPorts``."""

    def __init__(self, owners: PortOwners, ports: Ports, holder: Callable[[Key], str]) -> None:
        self._owners = owners
        self.drained = ports.drained
        """Waits until no connection to the given backends is open."""
        self.holder = holder
        self.table: dict[Key, PublishedPort] = {}
        """The ports that this owner holds."""
        self.on_faults: Callable[[Sequence[PortFault]], None] = lambda _: None
        """Called with the result of each ``sync``."""

    async def sync(self, wanted: Sequence[PublishedPort]) -> Sequence[PortFault]:
        """Publishes exactly these ports of this owner; returns those that cannot be published, and why."""
        faults = await self._owners.sync(self, wanted)
        self.on_faults(faults)
        return faults

    async def change(
        self, released: Collection[Key], wanted: Sequence[PublishedPort]
    ) -> Sequence[PortFault]:
        """Releases some ports of this owner and publishes others; returns those that cannot be published, and why."""
        return await self._owners.change(self, released, wanted)

    async def reserve(self, ports: Sequence[PortConfig]) -> Sequence[PortFault]:
        """Holds these ports before their first backend, until a ``sync`` without them."""
        asked = {
            key_of(port): port
            for port in (
                PublishedPort(protocol=one.protocol, port=one.published_port, address=one.host_ip)
                for one in ports
                if one.published_port
            )
        }
        faults = await self._owners.sync(self, {**asked, **self.table}.values())
        failed = [fault for fault in faults if key_of(fault) in asked]
        for fault in failed:
            self.table.pop(key_of(fault), None)  # not held, so another owner may have it
        return failed


def _already_allocated(port: PublishedPort, holder: str) -> PortFault:
    return PortFault(
        protocol=port.protocol,
        port=port.port,
        address=port.address,
        reason=f"port {port_text(port.address, port.port)}/{port.protocol.value} is already allocated to {holder}",
    )
