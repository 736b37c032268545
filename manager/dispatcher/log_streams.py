"""Streams of log lines from one agent to readers."""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from typing import Final

from common.errors import NodeNotConnectedError, UnavailableError
from common.protocol.messages import (
    LOG_WINDOW,
    FromManager,
    LogCancel,
    LogEnd,
    LogLine,
    LogLines,
    LogMore,
    LogRequest,
)

LOG_STREAMS_MAX: Final = 64
"""Concurrent log streams from one node."""


class LogStream:
    """One log stream with flow control: at most ``LOG_WINDOW`` batches are buffered."""

    def __init__(self, request_id: str, post: Callable[[FromManager], None]) -> None:
        self.request_id = request_id
        self._post = post
        self._batches: deque[tuple[LogLine, ...]] = deque()
        self._has_ended = False
        self._error: UnavailableError | None = None
        self._changed = asyncio.Event()

    def put(self, lines: tuple[LogLine, ...]) -> bool:
        """Takes a batch from the agent; False: the agent has exceeded the window."""
        if len(self._batches) >= LOG_WINDOW:
            return False
        self._batches.append(lines)
        self._changed.set()
        return True

    def end(self, error: UnavailableError | None = None) -> None:
        """Ends the stream; ``error`` is the reason unless it ended normally."""
        if not self._has_ended:
            self._has_ended, self._error = True, error
            self._changed.set()

    async def take(self) -> tuple[LogLine, ...]:
        """The next batch; () at the end.

        Raises:
            UnavailableError: lines are missing, and why.
        """
        while self._batches or not self._has_ended:
            if not self._batches:
                self._changed.clear()
                await self._changed.wait()
                continue
            self._post(LogMore(request_id=self.request_id))
            if lines := self._batches.popleft():  # a leader of 0.2.0 or earlier sends empty ones
                return lines
        if self._error is not None:
            raise self._error
        return ()


class LogStreams:
    """The log streams of one node."""

    def __init__(
        self,
        node_id: str,
        touch: Callable[[Iterable[str]], None],
        post: Callable[[FromManager], None],
    ) -> None:
        """``post`` sends a message to the agent; ``touch`` first sends tasks that it does not know yet."""
        self._node_id, self._touch, self._post = node_id, touch, post
        self._streams: dict[str, LogStream] = {}

    def __contains__(self, request_id: str) -> bool:
        return request_id in self._streams

    def open(self, request: LogRequest) -> LogStream:
        """Opens a log stream.

        Raises:
            UnavailableError: too many are being read already.
        """
        if len(self._streams) >= LOG_STREAMS_MAX:
            raise UnavailableError(f"too many log streams are open on node {self._node_id}")
        stream = self._streams[request.request_id] = LogStream(request.request_id, self._post)
        self._touch(request.task_ids)
        self._post(request)
        return stream

    def close(self, stream: LogStream) -> None:
        """Ends a stream: its reader has stopped."""
        if self._streams.pop(stream.request_id, None) is not None:
            self._post(LogCancel(request_id=stream.request_id))

    def take(self, message: LogLines | LogEnd) -> bool:
        """Handles a message of the agent; False: the agent has exceeded the window."""
        if isinstance(message, LogLines):
            return self._streams[message.request_id].put(message.lines)
        stream = self._streams.pop(message.request_id)
        stream.end(UnavailableError(message.error) if message.error else None)
        return True

    def end(self) -> None:
        """Ends all streams: the agent has disconnected."""
        for stream in self._streams.values():
            stream.end(NodeNotConnectedError(self._node_id))
