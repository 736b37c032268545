"""A byte stream in both directions over a framed stream; each direction can be closed separately."""

import asyncio
from collections import deque
from typing import Final

from common.errors import UnavailableError
from common.protocol.stream import FramedStream, StreamBounds

SILENCE_SECONDS: Final = 30.0
"""The connection is closed after this long without data; after four times as long if the peer reads nothing."""
PIECE_BYTES_MAX: Final = 64 * 1024
"""Payload of one frame."""
AHEAD_BYTES_MAX: Final = 256 * 1024
"""Buffered input before reading pauses, and buffered output before writers wait."""
BOUNDS: Final = StreamBounds(
    frame_bytes_max=PIECE_BYTES_MAX + 1,
    buffer_bytes_max=AHEAD_BYTES_MAX,
    silence_seconds=SILENCE_SECONDS,
    is_bulk=True,
)
_DATA: Final = 0
_END: Final = b"\1"


class ByteStream:
    """One end of the stream, with backpressure to the peer."""

    def __init__(self, stream: FramedStream) -> None:
        self._stream = stream
        self._pieces: deque[bytes] = deque()
        self._ahead_bytes = 0
        self._has_read_all = self._has_ended = False
        self._came, self._room = asyncio.Event(), asyncio.Event()
        stream.attach(self._take, ended=self._end, room=self._room.set)

    @property
    def has_come(self) -> bool:
        """Whether input is buffered."""
        return bool(self._pieces)

    async def read(self) -> bytes:
        """The next input; b"" after the peer has closed its side.

        Raises:
            UnavailableError: the connection was lost.
        """
        while not self._pieces:
            if self._has_read_all:
                return b""
            if self._has_ended:
                raise UnavailableError("the connection to the other node was lost")
            self._came.clear()
            await self._came.wait()
        piece = self._pieces.popleft()
        self._ahead_bytes -= len(piece)
        if self._ahead_bytes < AHEAD_BYTES_MAX:
            self._stream.resume_reading()
        return piece

    async def write(self, data: bytes) -> None:
        """Sends data; waits while the buffer is full.

        Raises:
            UnavailableError: the connection was lost.
        """
        for start in range(0, len(data), PIECE_BYTES_MAX):
            await self._send(bytes((_DATA,)) + data[start : start + PIECE_BYTES_MAX])

    async def end(self) -> None:
        """Closes the output; reading continues. Does nothing if the connection was lost."""
        if not self._has_ended:
            await self._send(_END)

    def close(self) -> None:
        """Closes both directions after flushing the output. Idempotent."""
        self._stream.close()

    async def _send(self, frame: bytes) -> None:
        while not self._stream.send(frame):
            if self._has_ended or self._stream.has_ended:
                raise UnavailableError("the connection to the other node was lost")
            self._room.clear()
            await self._room.wait()

    def _take(self, frame: bytes) -> None:
        if frame == _END:
            self._has_read_all = True
        elif frame[0] == _DATA and not self._has_read_all:
            self._pieces.append(frame[1:])
            self._ahead_bytes += len(frame) - 1
            if self._ahead_bytes >= AHEAD_BYTES_MAX:
                self._stream.pause_reading()
        else:
            self._stream.abort("invalid frame in a byte stream")
        self._came.set()

    def _end(self, _why: str) -> None:
        self._has_ended = True
        self._came.set()
        self._room.set()
