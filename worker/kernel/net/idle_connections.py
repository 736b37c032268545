"""How long the TCP connections of this network namespace have been idle, from the kernel's ``sock_diag``."""

import socket
import struct
from collections.abc import Container
from typing import Final

from worker.kernel.net.netlink_socket import Message, NetlinkSocket, attributes

NETLINK_SOCK_DIAG: Final = 4
SOCK_DIAG_BY_FAMILY: Final = 20
_INET_DIAG_INFO: Final = 2
_ESTABLISHED: Final = 1
_REQUEST: Final = struct.pack(
    "=BBBxI48x", socket.AF_INET, socket.IPPROTO_TCP, 1 << (_INET_DIAG_INFO - 1), 1 << _ESTABLISHED
)
"""``inet_diag_req_v2``"""
_SOCKET: Final = struct.Struct("=24x4s44x")
"""The peer's address in ``inet_diag_msg``."""
_LAST_DATA: Final = struct.Struct("=44xI4xI")
"""In ``tcp_info``, the milliseconds since data was sent, and since data was received."""


def idle_seconds(peers: Container[str]) -> dict[str, float]:
    """For each of these IPv4 addresses that has connections, the time since any carried data. It blocks."""
    found: dict[str, float] = {}
    with NetlinkSocket(NETLINK_SOCK_DIAG) as netlink:
        for body in netlink.dump(Message(SOCK_DIAG_BY_FAMILY, _REQUEST)):
            peer = socket.inet_ntoa(*_SOCKET.unpack_from(body))
            if peer in peers:
                info = attributes(body, _SOCKET.size).get(_INET_DIAG_INFO)
                seconds = min(_LAST_DATA.unpack_from(info)) / 1000 if info else 0.0
                found[peer] = min(seconds, found.get(peer, seconds))
    return found
