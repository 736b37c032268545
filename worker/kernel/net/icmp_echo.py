"""ICMP echo requests (RFC 792, RFC 4443): answered by a host's kernel, whatever its processes do."""

import errno
import socket
import struct
from collections.abc import Iterator

from worker.kernel.net.stray_segment import checksum

_V4_REQUEST, _V4_ANSWER, _V6_REQUEST, _V6_ANSWER = 8, 0, 128, 129
_HEADER = struct.Struct("!BBHHH")
_SOL_RAW, _ICMP_FILTER = 255, 1
_ICMP6_FILTER = 1
_RECEIVE_BYTES = 2048
_BUFFER_BYTES = 1 << 20
READ_MAX = 10_000
"""Answers taken at once."""


class Echo:
    """A raw socket of one address family, for requests with this ``identifier``."""

    def __init__(
        self, family: socket.AddressFamily, identifier: int, device: str = "", sequence: int = 0
    ) -> None:
        """With ``device`` requests leave by that link alone.

        Raises:
            OSError: the kernel refused, or there is no such link.
        """
        self._is_ipv6 = family == socket.AF_INET6
        self._identifier = identifier & 0xFFFF
        kind = _V6_REQUEST if self._is_ipv6 else _V4_REQUEST
        self._request = _HEADER.pack(kind, 0, 0, self._identifier, sequence)
        if not self._is_ipv6:  # The kernel fills in that of IPv6.
            self._request = _HEADER.pack(
                kind, 0, checksum(self._request), self._identifier, sequence
            )
        protocol = socket.IPPROTO_ICMPV6 if self._is_ipv6 else socket.IPPROTO_ICMP
        self._socket = socket.socket(family, socket.SOCK_RAW | socket.SOCK_NONBLOCK, protocol)
        try:
            if device:
                name = device.encode()
                self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, name)
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _BUFFER_BYTES)
            self._take_answers_alone()
        except OSError:
            self._socket.close()
            raise

    def _take_answers_alone(self) -> None:
        """Sets a filter that drops all other ICMP messages; a set bit means an unwanted type."""
        if self._is_ipv6:
            words = [0xFFFFFFFF] * 8
            words[_V6_ANSWER >> 5] &= ~(1 << (_V6_ANSWER & 31))
            self._socket.setsockopt(
                socket.IPPROTO_ICMPV6, _ICMP6_FILTER, struct.pack("=8I", *words)
            )
        else:
            wanted = struct.pack("=I", 0xFFFFFFFF & ~(1 << _V4_ANSWER))
            self._socket.setsockopt(_SOL_RAW, _ICMP_FILTER, wanted)

    def ask(self, address: str) -> None:
        """Sends one request.

        Raises:
            OSError: it cannot be sent now.
        """
        self._socket.sendto(self._request, (address, 0))

    def answers(self) -> Iterator[str]:
        """The addresses whose replies have arrived since the last call."""
        for _ in range(READ_MAX):
            try:
                message, (address, *_) = self._socket.recvfrom(_RECEIVE_BYTES)
            except BlockingIOError:
                return
            except OSError as error:
                if error.errno in (errno.EHOSTUNREACH, errno.ENETUNREACH, errno.ECONNREFUSED):
                    continue  # An ICMP error for an earlier request.
                raise
            start = 0 if self._is_ipv6 else (message[0] & 0x0F) * 4
            if len(message) >= start + _HEADER.size:
                kind, _, _, identifier, _ = _HEADER.unpack_from(message, start)
                if identifier == self._identifier and kind in (_V4_ANSWER, _V6_ANSWER):
                    yield address

    def close(self) -> None:
        """Ends it."""
        self._socket.close()
