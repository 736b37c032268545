"""Listening sockets that hold a published port, so that no other process of the host can bind it."""

import errno
import socket

TYPE_CHECKING = False
if TYPE_CHECKING:
    from worker.balancer.userland_proxy.wire import Key

BACKLOG = 1024
TCP = "tcp"
_ANY = ((socket.AF_INET, "0.0.0.0"), (socket.AF_INET6, "::"))  # noqa: S104 - a published port is published on all addresses
_NO_SUCH_FAMILY = frozenset({errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL})


def take(key: "Key") -> list[socket.socket]:
    """Binds a port on all host addresses (IPv4 and, if available, IPv6), or on the given one; all or nothing.

    Raises:
        OSError: EADDRINUSE when another process has it.
    """
    protocol, port, address = key
    places = ((family_of(address), address),) if address else _ANY
    taken: list[socket.socket] = []
    try:
        for family, at in places:
            opened = _open(family, protocol, (at, port))
            if opened is not None:
                taken.append(opened)
    except OSError:
        for opened in taken:
            opened.close()
        raise
    if not taken:  # published on all addresses of IPv6 alone
        raise OSError(errno.EAFNOSUPPORT, "IPv6 is not available in this host's kernel")
    return taken


def family_of(address: str) -> socket.AddressFamily:
    """Of an address that is one."""
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def _open(
    family: socket.AddressFamily, protocol: str, place: tuple[str, int]
) -> socket.socket | None:
    kind = socket.SOCK_STREAM if protocol == TCP else socket.SOCK_DGRAM
    try:
        opened = socket.socket(family, kind | socket.SOCK_NONBLOCK)
        try:
            _bind(opened, place)
        except OSError:
            opened.close()
            raise
    except OSError as error:
        if place[0] == _ANY[1][1] and error.errno in _NO_SUCH_FAMILY:
            return None
        raise
    return opened


def _bind(opened: socket.socket, place: tuple[str, int]) -> None:
    if opened.family == socket.AF_INET6:
        opened.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
    if opened.type == socket.SOCK_STREAM:
        # Connections of an earlier holder may linger; another listener is refused all the same.
        opened.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    opened.bind(place)
    if opened.type == socket.SOCK_STREAM:
        opened.listen(BACKLOG)
