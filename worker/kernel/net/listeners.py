"""The listening TCP sockets in the network namespace of a process, and sockets that connect from there."""

import os
import socket
import struct
from collections.abc import Iterable, Iterator
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address
from itertools import islice
from typing import Final, NamedTuple

from worker.kernel.namespaces import in_network_namespace

LISTENERS_MAX: Final = 65536
"""Rows that are read of each table."""
_LISTEN: Final = "0A"


class Listener(NamedTuple):
    """A listening socket, with an address that reaches it from its own namespace."""

    address: IPv4Address | IPv6Address
    port: int
    is_local: bool = False
    """It is bound to a loopback address."""


class ProcessNetwork:
    """Holds the directory of a process in /proc, so that it never refers to a later process with the same PID.

    Raises:
        OSError: from any method, if the process has ended.
    """

    def __init__(self, pid: int) -> None:
        self._directory = os.open(f"/proc/{pid}", os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)

    def close(self) -> None:
        """Releases the directory; sockets stay open."""
        os.close(self._directory)

    def listeners(self) -> list[Listener]:
        """Those of IPv4 come first."""
        found = self._table("net/tcp")
        with suppress(FileNotFoundError):  # a kernel without IPv6
            found += self._table("net/tcp6")
        return found

    def new_socket(self, address: IPv4Address | IPv6Address) -> socket.socket:
        """A non-blocking TCP socket in the namespace, for the family of the address."""
        family = socket.AF_INET if isinstance(address, IPv4Address) else socket.AF_INET6
        namespace = self._open("ns/net")
        try:
            with in_network_namespace(namespace):
                return socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        finally:
            os.close(namespace)

    def _table(self, name: str) -> list[Listener]:
        with os.fdopen(self._open(name), encoding="ascii") as rows:
            return list(parse_listeners(islice(rows, 1, LISTENERS_MAX)))

    def _open(self, name: str) -> int:
        return os.open(name, os.O_RDONLY | os.O_CLOEXEC, dir_fd=self._directory)


def parse_listeners(rows: Iterable[str]) -> Iterator[Listener]:
    """The listeners in the rows of /proc/net/tcp or tcp6. The kernel lists them before all connections."""
    for row in rows:
        _, local, _, state, *_ = row.split()
        if state != _LISTEN:
            return
        words, _, port = local.partition(":")
        packed = b"".join(
            struct.pack("=I", *word) for word in struct.iter_unpack(">I", bytes.fromhex(words))
        )
        address = ip_address(packed)
        if isinstance(address, IPv6Address):
            address = address.ipv4_mapped or address
        if address == IPv6Address("::"):
            # Without IPv6 on lo, a socket for both families is still reachable over IPv4.
            yield Listener(IPv6Address("::1"), int(port, 16))
        yield Listener(
            IPv4Address("127.0.0.1") if address.is_unspecified else address,
            int(port, 16),
            address.is_loopback,
        )
