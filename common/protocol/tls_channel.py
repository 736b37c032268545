"""The ``Channel`` between a manager and the agent of another node, over a framed TLS stream."""

import asyncio
from collections import deque
from typing import Any, Final, cast

from common.encoding.codec import CodecError, decode, encode
from common.errors import TooLargeError
from common.protocol.channel import CHANNEL_QUEUE_MAX, ChannelClosedError
from common.protocol.messages import FromAgent, FromManager, Message
from common.protocol.stream import FramedStream, StreamBounds

PROTOCOL: Final = "swarmd-dispatch/1"
SILENCE_SECONDS: Final = 15.0
STALL_SECONDS: Final = 60.0
"""Heartbeats decide about a peer that is only slow: their timeouts allow for its lag."""
FROM_AGENT_BYTES_MAX: Final = 4 * 1024 * 1024
"""Size limit of an agent's message: 200 statuses, or log lines."""
FROM_MANAGER_BYTES_MAX: Final = 32 * 1024 * 1024
"""Size limit of a manager's message: up to 200 tasks with their specs."""
SENT_BYTES_MAX: Final = 1024 * 1024
"""Buffered output before senders wait."""
RECEIVED_BYTES_MAX: Final = 1024 * 1024
"""Buffered input before reading pauses."""

AGENT_END: Final = StreamBounds(
    frame_bytes_max=FROM_MANAGER_BYTES_MAX,
    buffer_bytes_max=SENT_BYTES_MAX,
    silence_seconds=SILENCE_SECONDS,
    stall_seconds=STALL_SECONDS,
)
MANAGER_END: Final = StreamBounds(
    frame_bytes_max=FROM_AGENT_BYTES_MAX,
    buffer_bytes_max=SENT_BYTES_MAX,
    silence_seconds=SILENCE_SECONDS,
    stall_seconds=STALL_SECONDS,
)


class BadMessageError(ChannelClosedError):
    """The peer sent an invalid message: the channel is closed."""

    def __init__(self, why: str) -> None:
        super().__init__()
        self.message = f"invalid message from the session's peer: {why}"


class TlsChannel:
    """One end of a channel; created by ``agent_end`` and ``manager_end``."""

    def __init__(self, stream: FramedStream, accepts: Any, sends_bytes_max: int) -> None:  # noqa: ANN401 - a union
        self._stream, self._accepts, self._sends_bytes_max = stream, accepts, sends_bytes_max
        self._received: deque[bytes] = deque()
        self._received_bytes = 0
        self._has_ended = False
        self._is_closed = False
        self._room = asyncio.Event()
        self._reader: asyncio.Future[None] | None = None
        """The future of the one task in ``receive``; an event would take twice the time per message."""
        stream.attach(self._take, ended=self._end, room=self._room.set)

    async def send(self, message: Message) -> None:
        """Sends; waits while the other side is behind.

        Raises:
            ChannelClosedError: the other side is gone, or this one has closed.
            TooLargeError: no message may be so large; the channel goes on.
        """
        frame = encode(message)
        if len(frame) > self._sends_bytes_max:
            raise TooLargeError(
                f"{type(message).__name__} message too large: {len(frame)} bytes, over the "
                f"limit of {self._sends_bytes_max}"
            )
        while True:
            if self._has_ended or self._is_closed:
                raise ChannelClosedError
            if self._stream.send(frame):
                return
            self._room.clear()
            await self._room.wait()

    async def receive(self) -> Message:
        """The next message.

        Raises:
            ChannelClosedError: the other side is gone and everything it sent was received.
            BadMessageError: what it sent is not a message for this side.
        """
        while not self._received:
            if self._has_ended or self._is_closed:
                raise ChannelClosedError
            self._reader = asyncio.get_running_loop().create_future()
            try:
                await self._reader
            finally:
                self._reader = None
        frame = self._received.popleft()
        self._received_bytes -= len(frame)
        if not self._is_behind():
            self._stream.resume_reading()
        try:
            return cast(Message, decode(self._accepts, frame))
        except CodecError as error:
            self.close()
            raise BadMessageError(error.message) from None

    def close(self) -> None:
        """Ends both directions; what was sent still goes out."""
        self._is_closed = True
        self._stream.close()
        self._wake_reader()
        self._room.set()

    def _take(self, frame: bytes) -> None:
        self._received.append(frame)
        self._received_bytes += len(frame)
        self._wake_reader()
        if self._is_behind():
            self._stream.pause_reading()

    def _wake_reader(self) -> None:
        if self._reader is not None and not self._reader.done():
            self._reader.set_result(None)

    def _is_behind(self) -> bool:
        return (
            len(self._received) >= CHANNEL_QUEUE_MAX or self._received_bytes >= RECEIVED_BYTES_MAX
        )

    def _end(self, _why: str) -> None:
        self._has_ended = True
        self._wake_reader()
        self._room.set()


def agent_end(stream: FramedStream) -> TlsChannel:
    """The agent's end, which receives ``FromManager``."""
    return TlsChannel(stream, FromManager, FROM_AGENT_BYTES_MAX)


def manager_end(stream: FramedStream) -> TlsChannel:
    """The manager's end, which receives ``FromAgent``."""
    return TlsChannel(stream, FromAgent, FROM_MANAGER_BYTES_MAX)
