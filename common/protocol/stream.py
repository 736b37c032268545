"""A framed stream over one connection, with bounded buffers and keepalive.

A frame is its length (4 bytes, big-endian) and its payload; an empty frame is a keepalive. The stream is an asyncio
protocol and not a pair of streams, so that frames are handled without waking a task. It is a buffered protocol, since
for others TLS allocates 256 KiB for every read, which would double the cost of a round trip.
"""

import asyncio
import contextlib
import socket
import threading
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, cast

from typing_extensions import override

from common.errors import UnavailableError

LENGTH_BYTES: Final = 4
ALIVE: Final = bytes(LENGTH_BYTES)
"""An empty frame: the keepalive."""
WRITE_BYTES: Final = 256 * 1024
"""Frames are joined into writes of up to this size, which is also the transport's high-water mark."""
READ_BYTES: Final = 256 * 1024
"""Size of the read buffer."""
TICKS_PER_SILENCE: Final = 3
"""Keepalive intervals per ``silence_seconds``."""
STUCK_SILENCES: Final = 4
"""The stream is closed if the peer reads nothing for this many ``silence_seconds``."""
CLOSE_SECONDS: Final = 2.0
"""Timeout for flushing the output on ``close``."""
_missing_algorithms: set[bytes] = set()


class FrameTooLargeError(UnavailableError):
    """A frame exceeds the limit: the stream is closed."""


def length_prefix(frame: bytes) -> bytes:
    """The length prefix of a frame."""
    return len(frame).to_bytes(LENGTH_BYTES, "big")


class FrameSplitter:
    """Splits received bytes into frames; buffers at most one incomplete frame."""

    def __init__(self, frame_bytes_max: int) -> None:
        self._frame_bytes_max = frame_bytes_max
        self._rest = bytearray()
        self._needed = LENGTH_BYTES
        """Length of ``_rest`` at which the next frame is complete."""

    def feed(self, data: bytes | memoryview) -> list[bytes]:
        """The frames that ``data`` completes, without those that are empty.

        Raises:
            FrameTooLargeError: as soon as its length is known.
        """
        if not self._rest:
            frames, used = self._split(data)
            if used < len(data):
                with memoryview(data) as view:
                    self._rest += view[used:]
            return frames
        self._rest += data
        if len(self._rest) < self._needed:
            return []
        frames, used = self._split(self._rest)
        del self._rest[:used]
        return frames

    def _split(self, data: bytes | bytearray | memoryview) -> tuple[list[bytes], int]:
        frames: list[bytes] = []
        start, size = 0, len(data)
        with memoryview(data) as view:
            while size - start >= LENGTH_BYTES:
                length = int.from_bytes(view[start : start + LENGTH_BYTES], "big")
                if length > self._frame_bytes_max:
                    raise FrameTooLargeError(
                        f"frame too large: {length} bytes, over the limit of {self._frame_bytes_max}"
                    )
                end = start + LENGTH_BYTES + length
                if end > size:
                    self._needed = end - start
                    return frames, start
                if length:
                    frames.append(bytes(view[start + LENGTH_BYTES : end]))
                start = end
        self._needed = LENGTH_BYTES
        return frames, start


class ReadBuffer(threading.local):
    """A buffer that all connections of a thread's event loop read into: each read is processed before the next one."""

    def __init__(self, size: int) -> None:
        self.view = memoryview(bytearray(size))


_read_buffer = ReadBuffer(READ_BYTES)


@dataclass(frozen=True, slots=True, kw_only=True)
class StreamBounds:
    """Limits of a stream."""

    frame_bytes_max: int
    """Size limit of a received frame."""
    buffer_bytes_max: int
    """Of frames that wait to go out (or of one frame, whatever its size), beside what the transport holds, which is
    about twice ``WRITE_BYTES``."""
    silence_seconds: float
    """The connection counts as lost after this long without data."""
    stall_seconds: float = 0.0
    """A longer limit for a peer whose kernel still acknowledges the keepalives: it may only lack CPU time."""
    is_bulk: bool = False


class FramedStream(asyncio.BufferedProtocol):
    """One end of the stream. Reading starts with ``attach``."""

    def __init__(self, bounds: StreamBounds, before: asyncio.BaseProtocol | None = None) -> None:
        """``before`` is the transport's former protocol, which is also notified of the connection's end."""
        self._bounds, self._before = bounds, before
        self._loop = asyncio.get_running_loop()
        self._splitter = FrameSplitter(bounds.frame_bytes_max)
        self._early: list[bytes] = []
        self._transport: asyncio.Transport | None = None
        self._receive: Callable[[bytes], None] | None = None
        self._on_room: Callable[[], None] | None = None
        self._on_end: list[Callable[[str], None]] = []
        self._out: deque[bytes] = deque()
        self._out_bytes = 0
        self._is_full = self._is_flush_due = self._is_reading_paused = False
        self._owes_room = False
        """Whether frames waited, or were refused, since room was told of."""
        self._frames_of_turn, self._is_busy = 0, False
        self._is_closing = self._is_told_to_close = False
        self._heard = self._spoke = True
        self._silent_ticks = self._stuck_ticks = 0
        self._tick: asyncio.TimerHandle | None = None
        self._ended: asyncio.Future[str] = self._loop.create_future()
        self._why = ""

    # ----------------------------------------------------------------------------------- using it

    @property
    def transport(self) -> asyncio.Transport | None:
        """The transport; None after the end."""
        return self._transport

    @property
    def has_ended(self) -> bool:
        """Whether the connection is closed."""
        return self._ended.done()

    @property
    def waiting_bytes(self) -> int:
        """Size of the buffered output."""
        return self._out_bytes

    def attach(
        self,
        receive: Callable[[bytes], None],
        *,
        ended: Callable[[str], None],
        room: Callable[[], None] | None = None,
    ) -> None:
        """Starts reading; ``receive`` gets each frame (never within a call of this class's methods).

        ``ended`` is called once, with the reason; ``room`` whenever frames that waited have gone out.
        """
        self._receive, self._on_room = receive, room
        self.on_end(ended)
        self._loop.call_soon(self._begin)

    def on_end(self, ended: Callable[[str], None]) -> None:
        """Registers a callback for the end of the stream; it gets the reason."""
        if self._ended.done():
            self._loop.call_soon(ended, self._ended.result())
        else:
            self._on_end.append(ended)

    def send(self, frame: bytes) -> bool:
        """Sends a frame; returns False if the stream is closed or its buffer full.

        A single frame per loop iteration is written at once, before other work of the iteration (a thread that writes
        to a disk competes with TLS for the GIL). If there were several, those of the next iteration are batched.

        Raises:
            ValueError: the frame is empty (a programming error).
        """
        if not frame:
            raise ValueError("an empty frame cannot be sent")
        if self._transport is None or self._is_closing:
            return False
        size = LENGTH_BYTES + len(frame)
        if self._out and self._out_bytes + size > self._bounds.buffer_bytes_max:
            self._owes_room = True
            return False
        self._out.append(length_prefix(frame))
        self._out.append(frame)
        self._out_bytes += size
        self._frames_of_turn += 1
        if not self._is_flush_due and not self._is_full:
            self._is_flush_due = True
            self._loop.call_soon(self._flush)
            if not self._is_busy:
                self._write()
        self._owes_room = self._owes_room or bool(self._out)
        return True

    def pause_reading(self) -> None:
        """Pauses reading; frames that were already read may still be delivered."""
        if self._transport is not None and not self._is_reading_paused:
            self._is_reading_paused = True
            self._transport.pause_reading()

    def resume_reading(self) -> None:
        """Resumes reading."""
        if self._transport is not None and self._is_reading_paused:
            self._is_reading_paused = False
            self._transport.resume_reading()

    def close(self) -> None:
        """Closes the stream after flushing the output, at most ``CLOSE_SECONDS`` later."""
        if self._transport is None or self._is_closing:
            return
        self._is_closing = True
        self._why = self._why or "closed"
        self._loop.call_later(CLOSE_SECONDS, self.abort, "closed")
        self._close_when_empty()

    def abort(self, why: str) -> None:
        """Closes the stream at once."""
        self._is_closing = True
        self._why = self._why or why
        if self._transport is not None:
            # asyncio's TLS transport raises AttributeError if it was already closed twice.
            with contextlib.suppress(AttributeError):
                self._transport.abort()

    async def until_ended(self) -> str:
        """Waits for the end of the stream; returns the reason."""
        return await asyncio.shield(self._ended)

    # ----------------------------------------------------------------------- called by the transport

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._transport.set_write_buffer_limits(high=WRITE_BYTES)
        prepare_socket(self._transport, self._bounds.silence_seconds)
        if self._bounds.is_bulk:
            prefer_bbr(transport.get_extra_info("socket"))
        self.pause_reading()
        self._tick = self._loop.call_later(
            self._bounds.silence_seconds / TICKS_PER_SILENCE, self._on_tick
        )

    @override
    def get_buffer(self, sizehint: int) -> memoryview:
        return _read_buffer.view

    @override
    def buffer_updated(self, nbytes: int) -> None:
        with _read_buffer.view[:nbytes] as data:
            if self._receive is None:
                self._early.append(bytes(data))
            else:
                self._take(data)

    def _take(self, data: bytes | memoryview) -> None:
        self._heard = True
        try:
            frames = self._splitter.feed(data)
        except FrameTooLargeError as error:
            self.abort(error.message)
            return
        for frame in frames:
            if self._is_closing or self._receive is None:
                return
            self._receive(frame)

    @override
    def pause_writing(self) -> None:
        self._is_full = True

    @override
    def resume_writing(self) -> None:
        self._is_full = False
        self._stuck_ticks = 0
        self._flush()

    @override
    def eof_received(self) -> None:
        self._why = self._why or "the peer closed the stream"

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        if self._tick is not None:
            self._tick.cancel()
        self._out.clear()
        self._out_bytes = 0
        reason = self._why or (str(exc) if exc else "the peer closed the stream")
        if not self._ended.done():
            self._ended.set_result(reason)
        for ended in self._on_end:
            ended(reason)
        self._on_end.clear()
        if self._before is not None:
            self._before.connection_lost(exc)
            self._before = None

    # ------------------------------------------------------------------------------ how it does that

    def take_early(self, data: bytes) -> None:
        """Adds bytes that were received with the response headers."""
        if data:
            self._early.append(data)

    def _begin(self) -> None:
        early, self._early = self._early, []
        for data in early:
            self._take(data)
        self.resume_reading()

    def _flush(self) -> None:
        self._is_flush_due = False
        self._is_busy, self._frames_of_turn = self._frames_of_turn > 1, 0
        if self._transport is None:
            return
        if self._out:
            self._write()
        self._close_when_empty()
        if self._owes_room and self._on_room is not None:
            self._owes_room = False
            self._on_room()

    def _close_when_empty(self) -> None:
        if self._is_closing and not self._out and not self._is_told_to_close:
            self._is_told_to_close = True
            if self._transport is not None:
                self._transport.close()

    def _write(self) -> None:
        assert self._transport is not None, "the callers check the connection"  # noqa: S101 - a programming error
        self._spoke = True
        while self._out and not self._is_full:
            parts, size = [], 0
            while self._out and size < WRITE_BYTES:
                parts.append(self._out.popleft())
                size += len(parts[-1])
            self._out_bytes -= size
            self._transport.write(b"".join(parts))

    def _on_tick(self) -> None:
        """Sends a keepalive if nothing else was sent; closes the stream if the peer is silent or does not read."""
        may_be_silent = self._is_reading_paused or self._heard
        self._silent_ticks = 0 if may_be_silent else self._silent_ticks + 1
        self._stuck_ticks = self._stuck_ticks + 1 if self._is_full else 0
        silences = max(1.0, self._bounds.stall_seconds / self._bounds.silence_seconds)
        if self._silent_ticks >= TICKS_PER_SILENCE * silences:
            self.abort("keepalive timeout")
            return
        if self._stuck_ticks >= TICKS_PER_SILENCE * STUCK_SILENCES:
            self.abort("the peer is not reading")
            return
        if not self._spoke and not self._is_full and self._transport is not None:
            self._transport.write(ALIVE)
        self._heard = self._spoke = False
        self._tick = self._loop.call_later(
            self._bounds.silence_seconds / TICKS_PER_SILENCE, self._on_tick
        )


def prepare_socket(transport: asyncio.BaseTransport, silence_seconds: float) -> None:
    """Sets TCP_NODELAY, and TCP_USER_TIMEOUT to detect a dead peer."""
    found = transport.get_extra_info("socket")
    if found is None or found.family not in (socket.AF_INET, socket.AF_INET6):
        return
    milliseconds = int(silence_seconds * 1000)
    with contextlib.suppress(OSError):  # the connection may be gone already
        found.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        found.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, milliseconds)


def prefer_bbr(connection: socket.socket | None) -> None:
    """Sends with BBR if the kernel has it. CUBIC, the usual default, slows down at every lost packet."""
    if connection is not None and b"bbr" not in _missing_algorithms:
        with contextlib.suppress(OSError):  # not permitted, or the connection is gone
            try:
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, b"bbr")
            except FileNotFoundError:  # each attempt would wait for modprobe
                _missing_algorithms.add(b"bbr")
