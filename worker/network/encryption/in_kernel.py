"""A WireGuard device of the kernel."""

import asyncio
import errno
import os

from worker.kernel.namespaces import in_network_namespace
from worker.kernel.net import links, wireguard
from worker.kernel.net.netlink_socket import NetlinkSocket
from worker.kernel.net.wireguard import WireguardDevice
from worker.network.encryption.peers import Change


class KernelDevice:
    """Implements ``Device``."""

    def __init__(self, name: str) -> None:
        """Nothing is done yet."""
        self._name = name
        self._links: NetlinkSocket | None = None
        self._generic: NetlinkSocket | None = None

    @property
    def name(self) -> str:
        """Of its link."""
        return self._name

    async def open(self, namespace: int) -> None:
        """Makes the link.

        Raises:
            OSError: the kernel refused.
        """
        self.forget()
        with in_network_namespace(namespace):
            self._links, self._generic = (
                NetlinkSocket(),
                NetlinkSocket(wireguard.NETLINK_GENERIC),
            )
        if not links.exists(self._links, self._name):
            with NetlinkSocket() as host:
                wireguard.create(host, self._name, namespace=namespace)

    async def look(self) -> WireguardDevice:
        """Reads the state of the device.

        Raises:
            OSError: there is no such device.
        """
        return wireguard.look(self._socket(), self._name)

    async def configure(self, change: Change) -> None:
        """Sets it.

        Raises:
            OSError: the kernel refused.
        """
        own = wireguard.settings(change.private_key, change.port)
        bodies = [own] if own else []
        bodies += wireguard.peers(change.upserts, change.removals)
        # The kernel waits for an RCU grace period for each peer that it removes.
        await asyncio.to_thread(wireguard.set_device, self._socket(), self._name, bodies)

    def is_alive(self) -> bool:
        """Always true for a device of the kernel."""
        return self._generic is not None

    async def close(self) -> None:
        """Deletes the link."""
        if self._links is not None:
            links.delete(self._links, self._name)
        self.forget()

    def forget(self) -> None:
        """Closes open descriptors; the device stays."""
        for opened in (self._links, self._generic):
            if opened is not None:
                opened.close()
        self._links = self._generic = None

    def _socket(self) -> NetlinkSocket:
        if self._generic is None:
            raise OSError(errno.ENODEV, os.strerror(errno.ENODEV))
        return self._generic
