"""An attached client: its connection to the supervisor, and the output that it has not read yet.

A connection that asked for ``attach`` belongs to this module from its answer on.
"""

import _socket  # ``socket`` adds a megabyte of enum and selectors
import os
import time

from worker.runtime.wire import END, INPUT, INPUT_END, SIZE
from worker.shim.eventloop import READABLE, WRITABLE
from worker.shim.frames import FrameError, FrameReader, encode_frame

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any, Protocol

    from worker.shim.eventloop import EventLoop

    class Attachable(Protocol):
        """``Attachments``, as an attached client uses them."""

        @property
        def loop(self) -> EventLoop:
            """In which it is served."""
            ...

        @property
        def log(self) -> "Callable[[str], None]":
            """The supervisor's."""
            ...

        @property
        def is_open(self) -> bool:
            """Whether the container runs."""
            ...

        def write(self, piece: bytes) -> None:
            """Takes input for the container."""
            ...

        def end_input(self) -> None:
            """No more input comes."""
            ...

        def resize(self, rows: int, columns: int) -> None:
            """The client's terminal has another size."""
            ...

        def resume_reading(self) -> None:
            """The client has taken something, or is gone."""
            ...

        def leave(self, member: "Attached") -> None:
            """The client is let go of."""
            ...


BUFFER_MAX = 256 << 10
"""Bytes that wait for one client; the container's output is not read while there are more."""
STALL_SECONDS = 300
"""A client that takes nothing for so long, while something waits for it, is cut off."""
_READ_BYTES = 65536
_FRAME_PARTS = 2
_NANO = 1_000_000_000


class Attached:
    """One client that is attached."""

    __slots__ = (
        "_attachments",
        "_is_hung_up",
        "_is_last",
        "_loop",
        "_outgoing",
        "_reader",
        "_reads",
        "_taken_at",
        "fd",
        "with_input",
        "with_output",
    )

    def __init__(
        self,
        fd: int,
        reader: FrameReader,
        attachments: "Attachable",
        *,
        with_input: bool,
        with_output: bool,
    ) -> None:
        self.fd = fd
        self.with_input = with_input
        self.with_output = with_output
        self._reader = reader
        self._attachments = attachments
        self._loop = attachments.loop
        self._outgoing = bytearray()
        self._reads = False
        self._is_hung_up = False
        self._is_last = False
        self._taken_at = 0

    @property
    def is_hung_up(self) -> bool:
        """Whether the client has disconnected, and some of its input is still unread."""
        return self._is_hung_up

    @property
    def is_full(self) -> bool:
        """Whether the client has too much unread output."""
        return len(self._outgoing) >= BUFFER_MAX

    @property
    def words(self) -> "tuple[Any, ...]":
        """The state for a handover."""
        flags = (self.with_input, self.with_output, self._is_hung_up)
        return (self.fd, flags, bytes(self._outgoing), self._reader.rest)

    def resume(self, outgoing: bytes, *, is_hung_up: bool) -> None:
        """Restores the state after a handover."""
        self._is_hung_up = is_hung_up
        if outgoing:
            self.send(outgoing)

    # -- to the client -----------------------------------------------------------------------------

    def send(self, frame: bytes) -> None:
        """Sends a frame, now or when the client reads."""
        if self.fd < 0 or self._is_hung_up:
            return
        if not self._outgoing:
            self._taken_at = time.monotonic_ns()
        self._outgoing += frame
        self._flush()

    def finish(self) -> None:
        """Closes the connection after the client has read everything."""
        self._is_last = True
        self._reads = False
        self.send(encode_frame((END, b"")))
        if self._is_hung_up:
            self.close()

    def _flush(self) -> None:
        was_full = self.is_full
        try:
            while self._outgoing:
                written = os.write(self.fd, self._outgoing)
                del self._outgoing[:written]
                self._taken_at = time.monotonic_ns()
        except BlockingIOError:
            self._loop.call_at(
                self._alarm, self._taken_at + STALL_SECONDS * _NANO, self._cut_off_if_stalled
            )
        except OSError:
            self.close()
            return
        else:
            self._loop.cancel(self._alarm)
            if self._is_last:
                self.close()
                return
        self._watch()
        if was_full and not self.is_full:
            self._attachments.resume_reading()

    @property
    def _alarm(self) -> str:
        return f"attached {self.fd}"

    def _cut_off_if_stalled(self) -> None:
        self._attachments.log(
            f"disconnecting an attached client that read nothing for {STALL_SECONDS} s"
        )
        self.close()

    # -- from the client ---------------------------------------------------------------------------

    def listen(self, *, reads: bool) -> None:
        """Reads from the client, or stops reading."""
        if self.fd >= 0 and not self._is_last:
            self._reads = reads
            self._watch()

    def _watch(self) -> None:
        events = (READABLE if self._reads else 0) | (WRITABLE if self._outgoing else 0)
        if self._is_hung_up and not self._reads:
            self._loop.forget(self.fd)
        else:
            self._loop.watch(self.fd, self._ready, events)

    def _ready(self, events: int) -> None:
        if events & WRITABLE:
            self._flush()
        if self.fd < 0 or not events & ~WRITABLE:
            return
        if self._reads:
            self._read()
        else:
            self._hang_up()

    def _hang_up(self) -> None:
        """Handles a disconnection; input that was sent before is still read."""
        self._is_hung_up = True
        self._outgoing.clear()
        self._loop.cancel(self._alarm)
        if self._is_last or not self._attachments.is_open or not self._has_unread:
            self.close()
        else:
            self._loop.forget(self.fd)
            self._attachments.resume_reading()

    @property
    def _has_unread(self) -> bool:
        peer = _socket.socket(fileno=self.fd)
        try:
            return bool(peer.recv(1, _socket.MSG_PEEK | _socket.MSG_DONTWAIT))
        except OSError:
            return False
        finally:
            peer.detach()

    def _read(self) -> None:
        try:
            piece = os.read(self.fd, _READ_BYTES)
            values = self._reader.feed(piece)
        except BlockingIOError:
            return
        except (OSError, FrameError):
            self.close()
            return
        if not piece:
            self.close()
            return
        for value in values:
            if not isinstance(value, tuple) or len(value) != _FRAME_PARTS:
                self.close()
                return
            self._take(*value)

    def _take(self, kind: object, content: object) -> None:
        if kind == INPUT and self.with_input and isinstance(content, bytes):
            self._attachments.write(content)
        elif kind == INPUT_END and self.with_input:
            self._attachments.end_input()
        elif kind == SIZE and isinstance(content, tuple):
            self._attachments.resize(*content)

    def close(self) -> None:
        """Closes the connection."""
        if self.fd >= 0:
            self._loop.forget(self.fd)
            self._loop.cancel(self._alarm)
            os.close(self.fd)
            self.fd = -1
            self._outgoing.clear()
            self._attachments.leave(self)
