"""A handle of another network namespace: its file descriptor, and a netlink socket in it."""

import os
from pathlib import Path
from typing import Self

from worker.kernel.namespaces import in_network_namespace
from worker.kernel.net.netlink_socket import NetlinkSocket


class NetworkNamespace:
    """A network namespace by its path. Descriptor and socket are opened on first use; the context closes them."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._descriptor: int | None = None
        self._socket: NetlinkSocket | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def descriptor(self) -> int:
        """The namespace's descriptor.

        Raises:
            OSError: the file that stands for it is gone.
        """
        if self._descriptor is None:
            self._descriptor = os.open(self.path, os.O_RDONLY | os.O_CLOEXEC)
        return self._descriptor

    @property
    def socket(self) -> NetlinkSocket:
        """To configure its interfaces by; the calling thread was there for a moment to open it."""
        if self._socket is None:
            with in_network_namespace(self.descriptor):
                self._socket = NetlinkSocket()
        return self._socket

    def close(self) -> None:
        """Closes what was opened; the namespace stays."""
        if self._socket is not None:
            self._socket.close()
        if self._descriptor is not None:
            os.close(self._descriptor)
        self._socket = self._descriptor = None
