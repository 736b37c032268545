"""The message channel of a session between manager and agent, and its in-process implementation."""

import asyncio
from collections import deque
from typing import Protocol

from common.errors import UnavailableError
from common.protocol.messages import Message

CHANNEL_QUEUE_MAX = 256
"""Messages queued per direction before the sender waits."""


class ChannelClosedError(UnavailableError):
    """The peer has closed the channel."""

    def __init__(self) -> None:
        super().__init__("the session was closed by the peer")


class Channel(Protocol):
    """One end of an ordered stream of messages with backpressure.

    Cancelling ``send`` or ``receive`` neither loses nor duplicates a message.
    """

    async def send(self, message: Message) -> None:
        """Sends a message; waits while the buffer is full.

        Raises:
            ChannelClosedError: the peer has closed the channel.
        """
        ...

    async def receive(self) -> Message:
        """The next message.

        Raises:
            ChannelClosedError: the peer has closed the channel, and all its messages were received.
        """
        ...

    def close(self) -> None:
        """Closes both directions. Idempotent."""
        ...


class _Pipe:
    """A bounded queue: one direction of a local channel."""

    def __init__(self) -> None:
        self._messages: deque[Message] = deque()
        self._closed = False
        self._filled = asyncio.Event()
        self._drained = asyncio.Event()

    async def put(self, message: Message) -> None:
        while len(self._messages) >= CHANNEL_QUEUE_MAX and not self._closed:
            self._drained.clear()
            await self._drained.wait()
        if self._closed:
            raise ChannelClosedError
        self._messages.append(message)
        self._filled.set()

    async def take(self) -> Message:
        while not self._messages:
            if self._closed:
                raise ChannelClosedError
            self._filled.clear()
            await self._filled.wait()
        self._drained.set()
        return self._messages.popleft()

    def close(self) -> None:
        self._closed = True
        self._filled.set()
        self._drained.set()


class LocalChannel:
    """A channel within one process: a manager and the agent of its own node."""

    def __init__(self, incoming: _Pipe, outgoing: _Pipe) -> None:
        self._incoming, self._outgoing = incoming, outgoing

    async def send(self, message: Message) -> None:
        """Sends a message; waits while the buffer is full."""
        await self._outgoing.put(message)

    async def receive(self) -> Message:
        """The next message."""
        return await self._incoming.take()

    def close(self) -> None:
        """Closes both directions."""
        self._incoming.close()
        self._outgoing.close()


def local_channel() -> tuple[LocalChannel, LocalChannel]:
    """The two ends of a channel within this process."""
    one, other = _Pipe(), _Pipe()
    return LocalChannel(one, other), LocalChannel(other, one)
