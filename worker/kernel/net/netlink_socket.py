"""A minimal netlink client that sends messages in batches; a general encoder would take most of the time."""

import errno
import os
import socket
import struct
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple, Self, TypeVar

T = TypeVar("T")

NETLINK_NETFILTER = 12
SOL_NETLINK = 270
NLM_F_REQUEST = 0x01
NLM_F_ACK = 0x04
NLM_F_REPLACE = 0x100
NLM_F_EXCL = 0x200
NLM_F_CREATE = 0x400
NLM_F_DUMP = 0x300
_NLM_F_DUMP_INTR = 0x10
_NLMSG_ERROR = 2
_NLMSG_DONE = 3
_NLA_NESTED = 0x8000
_NLA_TYPE_MASK = 0x3FFF
_NETLINK_CAP_ACK = 10
_HEADER = struct.Struct("=IHHII")
_ATTRIBUTE = struct.Struct("=HH")
_ERROR = struct.Struct("=i")

BATCH_MAX = 100
"""Messages sent at once, so that their acknowledgements fit into the socket's buffer."""
RECEIVE_BYTES = 65536
ANSWER_SECONDS_MAX = 10.0
"""The kernel answers within the send; a longer silence is an error."""
LIST_TRIES_MAX = 100
"""Attempts to read a list that changes while it is read."""
LIST_CHANGED = "the list changed while it was read"


@dataclass(frozen=True, slots=True)
class Message:
    """A request."""

    type: int
    body: bytes
    flags: int = 0


def until_whole(ask: Callable[[], T]) -> T:
    """Repeats a dump that was interrupted by a change, until it is consistent.

    Raises:
        InterruptedError: it changes all the time.
    """
    for _ in range(LIST_TRIES_MAX):
        with suppress(InterruptedError):
            return ask()
    raise InterruptedError(errno.EINTR, LIST_CHANGED)


def attribute(kind: int, data: bytes) -> bytes:
    """Packs an attribute."""
    return _ATTRIBUTE.pack(4 + len(data), kind) + data + bytes(-len(data) % 4)


def nested(kind: int, *attributes: bytes) -> bytes:
    """Packs an attribute made of attributes."""
    return attribute(kind | _NLA_NESTED, b"".join(attributes))


def u32(kind: int, value: int) -> bytes:
    """Packs a number in the machine's order."""
    return attribute(kind, struct.pack("=I", value))


def text(kind: int, value: str) -> bytes:
    """Packs a string with its closing zero."""
    return attribute(kind, value.encode() + b"\0")


def u32_of(data: bytes | None) -> int:
    """Unpacks a number; 0 for a missing attribute."""
    return int(struct.unpack("=I", data)[0]) if data else 0


def text_of(data: bytes) -> str:
    """Unpacks a string."""
    return data.rstrip(b"\0").decode(errors="replace")


def attributes(data: bytes, start: int = 0) -> Mapping[int, bytes]:
    """Unpacks attributes by kind; of a repeated kind the last."""
    found: dict[int, bytes] = {}
    while start + 4 <= len(data):
        length, kind = _ATTRIBUTE.unpack_from(data, start)
        if length < 4 or start + length > len(data):  # noqa: PLR2004 - the attribute's own header
            break
        found[kind & _NLA_TYPE_MASK] = data[start + 4 : start + length]
        start += (length + 3) & ~3
    return found


class Received(NamedTuple):
    """A received message."""

    type: int
    port: int
    """The port id of the socket whose request caused the message."""
    body: bytes
    is_interrupted: bool = False
    """Of a list: something has changed since its beginning, and may be missing."""


def messages(data: bytes) -> Iterator[Received]:
    """Cuts what was received into messages."""
    start = 0
    while start + _HEADER.size <= len(data):
        length, kind, flags, _sequence, port = _HEADER.unpack_from(data, start)
        if length < _HEADER.size:
            break
        body = data[start + _HEADER.size : start + length]
        yield Received(kind, port, body, bool(flags & _NLM_F_DUMP_INTR))
        start += (length + 3) & ~3


class NetlinkSocket:
    """A netlink socket in the network namespace of the calling thread; for one thread at a time."""

    def __init__(self, protocol: int = socket.NETLINK_ROUTE) -> None:
        self._socket = socket.socket(
            socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, protocol
        )
        self._socket.setsockopt(SOL_NETLINK, _NETLINK_CAP_ACK, 1)
        self._socket.settimeout(ANSWER_SECONDS_MAX)
        self._sequence = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the socket."""
        self._socket.close()

    def run(self, requests: Sequence[Message], *, ignored: Collection[int] = ()) -> None:
        """Sends all requests in order; later ones are tried even if one fails.

        Args:
            requests: what to do.
            ignored: error numbers that are as good as success ("it is gone already").

        Raises:
            OSError: the kernel's error for the first request that failed.
        """
        failure = 0
        for start in range(0, len(requests), BATCH_MAX):
            chunk = requests[start : start + BATCH_MAX]
            self._send(chunk, NLM_F_ACK)
            is_done = False
            while not is_done:  # the kernel reports each failure, also without NLM_F_ACK
                for kind, _, body, _ in self._receive():
                    if kind == _NLMSG_ERROR:
                        if (code := _errno(body)) not in ignored:
                            failure = failure or code
                        is_done = _HEADER.unpack_from(body, _ERROR.size)[3] == self._sequence
        if failure:
            raise OSError(failure, os.strerror(failure))

    def get(self, message: Message) -> bytes:
        """Returns the single reply to a query.

        Raises:
            OSError: the kernel's error.
        """
        self._send([message], 0)
        for kind, _, body, _ in self._receive():
            if kind == _NLMSG_ERROR:
                raise OSError(_errno(body), os.strerror(_errno(body)))
            return body
        raise OSError(0, "empty netlink reply")

    def dump(self, message: Message, limit: int | None = None) -> list[bytes]:
        """Returns all objects that a query selects, or the first ``limit``; then the socket must be closed.

        Raises:
            InterruptedError: they change all the time.
            OSError: the kernel's error.
        """
        return until_whole(partial(self._dump, message, limit))

    def _dump(self, message: Message, limit: int | None) -> list[bytes]:
        self._send([message], NLM_F_DUMP)
        found: list[bytes] = []
        is_whole = True
        while True:
            for kind, _, body, is_interrupted in self._receive():
                if is_interrupted:
                    is_whole = False
                if kind == _NLMSG_DONE:
                    if is_whole:
                        return found
                    raise InterruptedError(errno.EINTR, LIST_CHANGED)
                if kind == _NLMSG_ERROR:
                    raise OSError(_errno(body), os.strerror(_errno(body)))
                found.append(body)
                if len(found) == limit:
                    return found

    def _send(self, requests: Sequence[Message], last_flags: int) -> None:
        packed = bytearray()
        for number, message in enumerate(requests, 1):
            flags = last_flags if number == len(requests) else 0
            self._sequence = (self._sequence + 1) & 0xFFFFFFFF
            packed += _HEADER.pack(
                _HEADER.size + len(message.body),
                message.type,
                message.flags | flags | NLM_F_REQUEST,
                self._sequence,
                0,
            )
            packed += message.body
            packed += bytes(-len(message.body) % 4)
        self._socket.send(packed)

    def _receive(self) -> Iterator[Received]:
        return messages(self._socket.recv(RECEIVE_BYTES))


def _errno(body: bytes) -> int:
    return -int(_ERROR.unpack_from(body)[0])
