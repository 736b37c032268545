"""The listening TCP sockets in the network namespace of a process, and sockets that connect from there."""

import os
import socket
import struct
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import cache
from ipaddress import IPv4Address, IPv6Address, ip_address
from itertools import islice
from typing import Final, NamedTuple

from worker.kernel.namespaces import in_network_namespace
from worker.kernel.net.idle_connections import NETLINK_SOCK_DIAG, SOCK_DIAG_BY_FAMILY
from worker.kernel.net.netlink_socket import Message, NetlinkSocket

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

    def open_ports(self) -> set[int]:
        """The ports that listen on other addresses than loopback.

        ``sock_diag`` is a hundred times faster than /proc, which walks the connection table of the whole machine.
        """
        with suppress(OSError):  # /proc needs neither a privilege nor a kernel module
            if _has_sock_diag():
                with (
                    os.fdopen(self._open("ns/net"), "rb") as namespace,
                    in_network_namespace(namespace.fileno()),
                ):
                    return {port for port, is_local in _query_listeners() if not is_local}
        return {listener.port for listener in self.listeners() if not listener.is_local}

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


@cache
def _has_sock_diag() -> bool:
    """Without the module tcp_diag, a query returns no sockets and no error."""
    with socket.create_server(("127.0.0.1", 0)):
        return bool(list(_query_listeners()))


def _query_listeners() -> Iterator[tuple[int, bool]]:
    """Each listening port of this thread's namespace, and whether its address is a loopback address."""
    for family, size in ((socket.AF_INET, 4), (socket.AF_INET6, 16)):
        request = struct.pack("=BBxxI48x", family, socket.IPPROTO_TCP, 1 << int(_LISTEN, 16))
        with NetlinkSocket(NETLINK_SOCK_DIAG) as netlink:
            bodies = netlink.dump(Message(SOCK_DIAG_BY_FAMILY, request), LISTENERS_MAX)
        for body in bodies:
            port, packed = struct.unpack_from(f">4xH2x{size}s", body)  # inet_diag_msg
            address = ip_address(packed)
            yield port, (getattr(address, "ipv4_mapped", None) or address).is_loopback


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
