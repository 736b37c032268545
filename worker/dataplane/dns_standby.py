"""The userland proxy as the standby of the DNS servers: it holds their sockets, and answers while swarmd is away."""

import asyncio
import socket
from collections.abc import Collection
from typing import Any, cast

from common.errors import SystemFailureError
from worker.balancer.userland_proxy import wire
from worker.balancer.userland_proxy.client import UserlandProxy
from worker.dns.server import Sockets, StandbyState
from worker.shim.client import DescriptorClient, ProcessLostError, check_root


class DnsStandby:
    """Implements ``worker.dns.name_servers.Standby``. Requests are sent one after another."""

    def __init__(self, doors: UserlandProxy) -> None:
        """Starts nothing yet."""
        self._doors = doors
        self._link: DescriptorClient | None = None
        """While it is open, the proxy does not read from the sockets."""
        self._sockets: dict[str, Sockets] = {}
        """The sockets that were sent over this connection, by container."""
        self._lock = asyncio.Lock()

    async def held(self) -> Collection[str]:
        """The containers whose sockets the proxy has.

        Raises:
            SwarmdError: the proxy does not answer.
        """
        try:
            return cast("Collection[str]", await self._doors.ask_living(wire.LIST_NAMES, None))
        except ProcessLostError:
            return ()

    async def take(self, container_id: str) -> tuple[Sockets, StandbyState] | None:
        """Returns the sockets and state of a container, or None. From now on this process reads from the sockets.

        Raises:
            SwarmdError: the userland proxy is gone.
        """
        async with self._lock:
            found, descriptors = await self._ask(wire.TAKE_NAMES, container_id)
            if found is None:
                return None
            udp, tcp = (socket.socket(fileno=one) for one in descriptors)
            self._sockets[container_id] = udp, tcp
        return (udp, tcp), StandbyState(*cast("tuple[Any, Any]", found))

    async def keep(self, container_id: str, sockets: Sockets) -> None:
        """Registers the sockets of a container; closed ones are skipped.

        Raises:
            SwarmdError: the userland proxy is gone.
        """
        async with self._lock:
            await self._keep(container_id, sockets)

    async def leave(self, container_id: str, sockets: Sockets, left: StandbyState) -> None:
        """Stores the answers to give while swarmd is away.

        Raises:
            SwarmdError: the userland proxy is gone.
        """
        async with self._lock:
            if container_id not in self._sockets:
                await self._keep(container_id, sockets)
            words = (container_id, dict(left.answers), list(left.questions))
            await self._ask(wire.LEAVE_NAMES, words)

    async def drop(self, container_ids: Collection[str]) -> None:
        """Closes the sockets of these containers. If no proxy runs, there are none.

        Raises:
            SwarmdError: the userland proxy is gone.
        """
        async with self._lock:
            for container_id in container_ids:
                self._sockets.pop(container_id, None)
            if self._doors.socket.exists():
                await self._ask(wire.DROP_NAMES, list(container_ids))

    async def check(self) -> bool:
        """Reconnects if the proxy was restarted, and registers all sockets again.

        Returns False then: it has no answers.

        Raises:
            SwarmdError: the userland proxy is not running.
        """
        async with self._lock:
            before = self._link
            return not self._sockets or await self._linked() is before

    def close(self) -> None:
        """From now on the proxy answers for all containers."""
        if self._link is not None:
            self._link.close()
            self._link = None

    async def _keep(self, container_id: str, sockets: Sockets) -> None:
        link = await self._linked()
        if sockets[0].fileno() >= 0:
            await link.ask(wire.KEEP_NAMES, container_id, sockets)
            self._sockets[container_id] = sockets

    async def _ask(self, verb: str, arguments: object) -> tuple[object, list[int]]:
        return await (await self._linked()).ask(verb, arguments)

    async def _linked(self) -> DescriptorClient:
        if self._link is None or not self._link.is_open:
            await self._doors.open()
            self._link = link = DescriptorClient(await self._connected(), wire.TITLE)
            for container_id, sockets in tuple(self._sockets.items()):
                if sockets[0].fileno() >= 0:
                    await link.ask(wire.KEEP_NAMES, container_id, sockets)
        return self._link

    async def _connected(self) -> socket.socket:
        peer = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        try:
            await asyncio.get_running_loop().sock_connect(peer, str(self._doors.socket))
            check_root(peer, self._doors.socket)
        except OSError as error:
            peer.close()
            raise ProcessLostError(wire.TITLE) from error
        except SystemFailureError:
            peer.close()
            raise
        return peer
