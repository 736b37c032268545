"""Watches nftables for changes by other programs, such as a reload of the host's firewall."""

import errno
import socket
import struct
from collections.abc import AsyncIterator, Callable, Collection, Iterator
from itertools import takewhile

from common.aio.readable import until_readable
from worker.kernel.net.netlink_socket import (
    SOL_NETLINK,
    Received,
    attributes,
    messages,
)
from worker.kernel.nft.nftables import TABLE
from worker.kernel.nft.sockets import open_socket

BUFFER_BYTES = 1 << 20
"""For news that come faster than we read them. More than fits counts as a change that matters."""
READ_MAX = 1000
"""Messages read before the change is reported."""
_SO_RCVBUFFORCE = 33
_ADD_MEMBERSHIP = 1
_GROUP_OF_RULES = 7
_SUBSYSTEM = 10
_TABLE, _CHAIN, _RULE, _SET, _ELEMENT = 2, 5, 8, 11, 14
_DELETED = frozenset((_SUBSYSTEM << 8) | kind for kind in (_TABLE, _CHAIN, _RULE, _SET, _ELEMENT))
_CHAINS = frozenset((_SUBSYSTEM << 8) | kind for kind in (3, 5))
_RULES = frozenset((_SUBSYSTEM << 8) | kind for kind in (6, 8))
"""Of what is made, changed or deleted."""
_GENERIC_BYTES = 4
_NAME = 1
"""The attribute with the table's name, for every kind of object."""
_CHAIN_OF_RULE, _NAME_OF_CHAIN, _HOOK_OF_CHAIN, _NUMBER_OF_HOOK = 2, 3, 4, 1
_FORWARD = struct.pack(">I", 2)
_RECEIVE_BYTES = 65536


def table_losses(own_ports: Collection[int]) -> AsyncIterator[None]:
    """Yields at once when it listens, then whenever something of our table may be gone.

    Args:
        own_ports: of the netlink sockets by which we ourselves change it: those deletions are meant.
    """
    return _changes(own_ports, is_loss)


def forward_changes(
    own_ports: Collection[int], names: Callable[[], Collection[str]]
) -> AsyncIterator[None]:
    """Yields once when it listens, and then whenever other programs change rules for forwarded packets.

    Args:
        own_ports: port ids of the netlink sockets that make our own changes.
        names: chains whose rules matter, in any table.
    """
    return _changes(own_ports, lambda message: is_forward_change(message, names()))


async def _changes(
    own_ports: Collection[int], matters: Callable[[Received], bool]
) -> AsyncIterator[None]:
    with open_socket(socket.SOCK_NONBLOCK) as kernel:
        kernel.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, BUFFER_BYTES)
        kernel.setsockopt(SOL_NETLINK, _ADD_MEMBERSHIP, _GROUP_OF_RULES)
        yield
        while True:
            await until_readable(kernel)
            if _read(kernel, own_ports, matters):
                yield


def _read(
    kernel: socket.socket, own_ports: Collection[int], matters: Callable[[Received], bool]
) -> bool:
    """Reads all pending messages; returns whether one of them matters."""
    found = False
    for _ in range(READ_MAX):
        try:
            news = kernel.recv(_RECEIVE_BYTES)
        except BlockingIOError:
            break
        except OSError as error:
            if error.errno != errno.ENOBUFS:
                raise
            found = True  # More happened than fits: it may have been among that.
        else:
            found = found or any(map(matters, foreign_messages(news, own_ports)))
    return found


def foreign_messages(datagram: bytes, own_ports: Collection[int]) -> Iterator[Received]:
    """The messages of a datagram, unless we made these changes.

    A datagram belongs to one transaction, so its first message decides. Ours have one for each backend of a port.
    """
    return takewhile(lambda message: message.port not in own_ports, messages(datagram))


def is_loss(message: Received) -> bool:
    """Whether something of our table was deleted."""
    if message.type not in _DELETED:
        return False
    name = attributes(message.body, _GENERIC_BYTES).get(_NAME, b"")
    return f"inet {name.rstrip(bytes(1)).decode(errors='replace')}" == TABLE


def is_forward_change(message: Received, names: Collection[str]) -> bool:
    """Whether a base chain of the forward hook was changed, or a chain of these names."""
    if message.type not in _CHAINS | _RULES:
        return False
    found = attributes(message.body, _GENERIC_BYTES)
    hook = b""
    if message.type in _CHAINS:
        hook = attributes(found.get(_HOOK_OF_CHAIN, b"")).get(_NUMBER_OF_HOOK, b"")
    name = found.get(_NAME_OF_CHAIN if message.type in _CHAINS else _CHAIN_OF_RULE, b"")
    return hook == _FORWARD or name.rstrip(bytes(1)).decode(errors="replace") in names
