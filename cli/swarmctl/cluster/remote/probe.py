"""Sends packets to other hosts, and reports the packets that arrive. It exits when its input ends.

It runs before swarmd is installed, so it uses only the standard library of Python 3.9. Each line of input is a JSON
request, and gets one line in response: the first one opens ports, and each later one sends packets.
"""

from __future__ import annotations

import contextlib
import ctypes
import json
import os
import socket
import struct
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

TIMEOUT_SECONDS = 3.0
SENDERS_MAX = 64
DATAGRAM_BYTES_MAX = 65_535
_CLONE_NEWNET, _SIOCGIFMTU = 0x40000000, 0x8921
_IP_MTU_DISCOVER, _DO_NOT_FRAGMENT = 10, 2


class Probe:
    """The open ports of one host, and the IDs of the packets that are known to have arrived."""

    def __init__(self, nonce: str) -> None:
        """Every ID starts with ``nonce``; other packets are ignored."""
        self._nonce = nonce.encode()
        self._arrived: set[str] = set()

    def listen(self, port: str, *, is_ipv6: bool) -> bool:
        """Opens a port such as ``2377/tcp``; false if it is in use."""
        number, protocol = port.split("/")
        is_tcp = protocol == "tcp"
        family = socket.AF_INET6 if is_ipv6 else socket.AF_INET
        sock = socket.socket(family, socket.SOCK_STREAM if is_tcp else socket.SOCK_DGRAM)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, is_tcp)
        try:
            sock.bind(("", int(number)))
            if is_tcp:
                sock.listen(socket.SOMAXCONN)
        except OSError:
            sock.close()
            return False
        serve = self._accept if is_tcp else self._receive
        threading.Thread(target=serve, args=(sock,), daemon=True).start()
        return True

    def send_all(self, packets: list[dict[str, Any]]) -> list[str]:
        """Sends the packets; returns the IDs of all successful connections and received datagrams."""
        with ThreadPoolExecutor(SENDERS_MAX) as pool:
            list(pool.map(self._send, packets))
        return sorted(self._arrived.copy())

    def _receive(self, sock: socket.socket) -> None:
        while True:
            name = sock.recv(DATAGRAM_BYTES_MAX).rstrip(b" ")
            if name.startswith(self._nonce):
                self._arrived.add(name.decode(errors="replace"))

    def _accept(self, sock: socket.socket) -> None:
        while True:
            threading.Thread(target=_count_bytes, args=(sock.accept()[0],), daemon=True).start()

    def _send(self, packet: dict[str, Any]) -> None:
        number, protocol = packet["port"].split("/")
        peer, size = (packet["address"], int(number)), packet["size"]
        with contextlib.suppress(OSError):  # reported as a packet that has not arrived
            if protocol == "udp":
                _send_datagram(peer, packet["id"].encode().ljust(size))
            elif _transfers(peer, size):
                self._arrived.add(packet["id"])


def _send_datagram(peer: tuple[str, int], data: bytes) -> None:
    family = socket.AF_INET6 if ":" in peer[0] else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as sock:
        sock.setsockopt(socket.IPPROTO_IP, _IP_MTU_DISCOVER, _DO_NOT_FRAGMENT)
        sock.sendto(data, peer)


def _transfers(peer: tuple[str, int], size: int) -> bool:
    """Connects, and sends this many bytes, which another probe must confirm."""
    with socket.create_connection(peer, TIMEOUT_SECONDS) as sock:
        if not size:
            return True
        sock.sendall(bytes(size))
        sock.shutdown(socket.SHUT_WR)
        return sock.recv(DATAGRAM_BYTES_MAX) == str(size).encode()


def _count_bytes(sock: socket.socket) -> None:
    with sock, contextlib.suppress(OSError):  # the sender reports the failure
        sock.settimeout(TIMEOUT_SECONDS)
        count = sum(map(len, iter(lambda: sock.recv(DATAGRAM_BYTES_MAX), b"")))
        sock.sendall(str(count).encode())


def _enter_container(pid: int) -> int:
    """Joins the network namespace of a process; returns the MTU of its eth0."""
    libc = ctypes.CDLL(None, use_errno=True)
    with Path(f"/proc/{pid}/ns/net").open("rb") as namespace:
        if libc.setns(namespace.fileno(), _CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    request = ctypes.create_string_buffer(b"eth0", 40)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        if libc.ioctl(sock.fileno(), _SIOCGIFMTU, request):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return int(struct.unpack_from("i", request, 16)[0])


def _respond(response: dict[str, Any]) -> None:
    sys.stdout.write(f"{json.dumps(response)}\n")
    sys.stdout.flush()


def main() -> None:
    """Handles the requests on standard input."""
    setup = json.loads(sys.stdin.readline())
    mtu = _enter_container(setup["pid"]) if setup["pid"] else 0
    probe = Probe(setup["nonce"])
    busy = [port for port in setup["ports"] if not probe.listen(port, is_ipv6=setup["ipv6"])]
    _respond({"busy": busy, "mtu": mtu})
    for line in sys.stdin:
        _respond({"arrived": probe.send_all(json.loads(line))})


if __name__ == "__main__":
    main()
