"""Connections to a shim: with concurrent requests (``Link``), or with descriptors (``DescriptorClient``)."""

import asyncio
import itertools
import logging
import socket
import struct
from abc import ABC, abstractmethod
from collections.abc import Collection
from pathlib import Path
from typing import cast

from typing_extensions import override

from common.aio.pending import PendingRequests
from common.errors import (
    ConflictError,
    InvalidInputError,
    NotFoundError,
    SwarmdError,
    SystemFailureError,
    UnavailableError,
)
from worker.shim import errors, frames


class Framed(asyncio.Protocol, ABC):
    """Splits a stream into frames; subclasses handle each value, and errors."""

    def __init__(self) -> None:
        self._reader = frames.FrameReader()
        self._transport: asyncio.Transport | None = None

    @abstractmethod
    def _take(self, value: object) -> None:
        """Handles a value.

        Raises:
            FrameError: it means nothing.
        """

    @abstractmethod
    def _cannot_read(self, error: frames.FrameError) -> None:
        """Handles invalid data."""

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(
            "asyncio.Transport", transport
        )  # uvloop's are not of asyncio's classes

    @override
    def data_received(self, data: bytes) -> None:
        try:
            for value in self._reader.feed(data):
                self._take(value)
        except frames.FrameError as error:
            self._cannot_read(error)

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None

    def _abort(self) -> None:
        """Closes the connection now, unless it is closed: asyncio does not allow that twice."""
        if self._transport is not None:
            self._transport.abort()


logger = logging.getLogger(__name__)

_PEER_FORMAT = "3i"

_ERRORS: dict[str, type[SwarmdError]] = {
    errors.INVALID: InvalidInputError,
    errors.CONFLICT: ConflictError,
    errors.NOT_FOUND: NotFoundError,
    errors.UNAVAILABLE: UnavailableError,
    errors.SYSTEM: SystemFailureError,
}


class ProcessLostError(UnavailableError):
    """The connection ended before the answer came."""

    def __init__(self, name: str) -> None:
        super().__init__(f"the {name} exited or was replaced")


class Link(Framed):
    """One connection with concurrent requests; answers are matched by number."""

    def __init__(self, name: str) -> None:
        """``name`` is the shim's, for messages."""
        super().__init__()
        self._name = name
        self._pending = PendingRequests[int, None, object]()
        self._numbers = itertools.count(1)
        self.lost = asyncio.Event()
        self.peer_pid = 0
        """Of the process at the other end, once that is known."""

    @override
    def _cannot_read(self, error: frames.FrameError) -> None:
        logger.error("cannot read the response of the %s", self._name, exc_info=error)
        self.close()

    @override
    def _take(self, value: object) -> None:
        match value:
            case (int() as number, frames.OK, answer):
                self._pending.resolve(number, answer)
            case (int() as number, str() as outcome, answer):
                self._pending.fail(number, refused(outcome, answer))
            case _:
                raise frames.FrameError(f"invalid response: {value!r}")

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self.lost.set()
        for number in self._pending.waiting():
            self._pending.fail(number, ProcessLostError(self._name))

    async def ask(self, verb: str, arguments: object, seconds: float | None) -> object:
        """Sends a request and waits for its answer.

        Raises:
            SwarmdError: what was answered instead, or that the time was up.
        """
        if self._transport is None:
            raise ProcessLostError(self._name)
        number = next(self._numbers)
        try:
            frame = frames.encode_frame((number, verb, arguments))
        except frames.FrameError as error:
            raise InvalidInputError(f"request too large for the {self._name}: {error}") from error
        try:
            with self._pending.expect(number, None) as answer:
                self._transport.write(frame)
                async with asyncio.timeout(seconds):
                    return await answer
        except TimeoutError as error:
            raise SystemFailureError(f"the {self._name} did not respond in {seconds} s") from error

    def close(self) -> None:
        """Closes the connection now; ``lost`` is set a moment later."""
        self._abort()


def refused(kind: str, message: object) -> SwarmdError:
    """The exception for an error from a shim."""
    return _ERRORS.get(kind, SystemFailureError)(str(message))


def check_root(peer: socket.socket, path: Path) -> int:
    """Checks that root serves a socket, before anything is read from it; returns the pid of the process.

    Raises:
        SystemFailureError: another user does.
    """
    size = struct.calcsize(_PEER_FORMAT)
    credentials = peer.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, size)
    pid, uid, _ = struct.unpack(_PEER_FORMAT, credentials)
    if uid != 0:
        raise SystemFailureError(f"{path} is served by user {uid}, not by root")
    return int(pid)


DESCRIPTORS_MAX = 3
"""That come with one answer."""
ANSWER_SECONDS_MAX = 10.0
_READ_BYTES = 65536
_NUMBER = 1
_log = logging.getLogger(__name__)


class DescriptorClient:
    """A connection for one request at a time. While it is open, the shim knows that its client is alive."""

    def __init__(self, peer: socket.socket, name: str) -> None:
        """Owns ``peer``, which is connected and does not block; ``name`` is the shim's, for messages."""
        self._peer, self._name = peer, name

    @property
    def is_open(self) -> bool:
        """Whether the connection is open. Between two requests the shim sends nothing."""
        try:
            self._peer.recv(1, socket.MSG_PEEK)
        except BlockingIOError:
            return True
        except OSError as error:
            _log.debug("the connection to the %s failed", self._name, extra={"reason": error})
        self.close()
        return False

    async def ask(
        self, verb: str, arguments: object, sockets: Collection[socket.socket] = ()
    ) -> tuple[object, list[int]]:
        """Sends a request with sockets; returns the answer with received descriptors, which the caller closes.

        Raises:
            SwarmdError: what was answered instead, or that the process was lost.
        """
        if not self.is_open:
            raise ProcessLostError(self._name)
        try:
            async with asyncio.timeout(ANSWER_SECONDS_MAX):
                return await self._ask(verb, arguments, sockets)
        except (OSError, TimeoutError, frames.FrameError) as error:
            self.close()
            raise ProcessLostError(self._name) from error
        except asyncio.CancelledError:
            self.close()  # The answer that is under way would be taken for another's.
            raise

    async def _ask(
        self, verb: str, arguments: object, sockets: Collection[socket.socket]
    ) -> tuple[object, list[int]]:
        frame = frames.encode_frame((_NUMBER, verb, arguments))
        descriptors = [one.fileno() for one in sockets]
        sent = socket.send_fds(self._peer, [frame], descriptors) if descriptors else 0
        await asyncio.get_running_loop().sock_sendall(self._peer, frame[sent:])
        reader, received = frames.FrameReader(), list[int]()
        try:
            while True:
                for value in reader.feed(await self._piece(received)):
                    return _answer(value), received
        except BaseException:
            for one in received:
                socket.close(one)
            raise

    async def _piece(self, received: list[int]) -> bytes:
        """Receives data; adds descriptors to ``received``."""
        loop, ready = asyncio.get_running_loop(), asyncio.Event()
        loop.add_reader(self._peer.fileno(), ready.set)
        try:
            await ready.wait()
        finally:
            loop.remove_reader(self._peer.fileno())
        piece, descriptors, _, _ = socket.recv_fds(self._peer, _READ_BYTES, DESCRIPTORS_MAX)
        received += descriptors
        if not piece:
            raise ProcessLostError(self._name)
        return piece

    def close(self) -> None:
        """Closes the connection."""
        self._peer.close()


def _answer(value: object) -> object:
    match value:
        case (_, frames.OK, answer):
            return answer
        case (_, str() as kind, message):
            raise refused(kind, message)
        case _:
            raise frames.FrameError(f"invalid response: {value!r}")
