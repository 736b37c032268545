"""Serves logs to other managers, on the leader, with the flow control of an agent's session.

    reader ── LogRequest, LogMore, LogCancel ──▶ leader
           ◀────── LogLines, LogEnd ───────────

At most ``LOG_WINDOW`` ``LogLines`` of a request are in flight: a slow reader delays the nodes of its own lines only.
"""

import asyncio
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing, closing
from typing import Final, Never, Protocol

from common.errors import NotLeaderError, SwarmdError, UnavailableError
from common.protocol.channel import Channel
from common.protocol.messages import (
    LOG_WINDOW,
    LogCancel,
    LogEnd,
    LogLine,
    LogLines,
    LogMore,
    LogRequest,
)
from common.protocol.stream import FramedStream, StreamBounds
from common.protocol.tls_channel import FROM_AGENT_BYTES_MAX, SILENCE_SECONDS, TlsChannel
from manager.dispatcher.logbroker.broker import Selection

LOGS: Final = "/logs"
PROTOCOL: Final = "swarmd-logs/1"
BOUNDS: Final = StreamBounds(
    frame_bytes_max=FROM_AGENT_BYTES_MAX,
    buffer_bytes_max=FROM_AGENT_BYTES_MAX,
    silence_seconds=SILENCE_SECONDS,
)

FromReader = LogRequest | LogMore | LogCancel
FromLeader = LogLines | LogEnd
ANSWERS_MAX: Final = 256
"""Concurrent log streams of one manager."""


def reader_end(stream: FramedStream) -> TlsChannel:
    """The channel on the reading manager."""
    return TlsChannel(stream, FromLeader, FROM_AGENT_BYTES_MAX)


def leader_end(stream: FramedStream) -> TlsChannel:
    """The channel on the leader."""
    return TlsChannel(stream, FromReader, FROM_AGENT_BYTES_MAX)


class BatchReader(Protocol):
    """Reads logs in batches (``manager.dispatcher.logbroker.broker``)."""

    def read_batches(
        self, task_ids: Sequence[str], selection: Selection
    ) -> AsyncGenerator[tuple[LogLine, ...], None]:
        """Yields log lines as they arrive.

        Raises:
            NotLeaderError: another manager leads.
            UnavailableError: lines are missing.
        """
        ...


async def answer(channel: Channel, logs: BatchReader) -> Never:
    """Serves log requests on a channel until it ends.

    Raises:
        ExceptionGroup: of what ended it.
    """
    with closing(channel):
        async with asyncio.TaskGroup() as group:
            answers = _Answers(channel, logs, group)
            while True:
                match await channel.receive():
                    case LogRequest() as request:
                        answers.begin(request)
                    case LogMore(request_id=request_id):
                        answers.more(request_id)
                    case LogCancel(request_id=request_id):
                        answers.cancel(request_id)
                    case message:
                        raise UnavailableError(
                            f"a log reader sent an unexpected {type(message).__name__}"
                        )
    raise AssertionError("a channel ends with an error")


class _Answers:
    """The log streams served over one channel."""

    def __init__(self, channel: Channel, logs: BatchReader, group: asyncio.TaskGroup) -> None:
        self._channel, self._logs, self._group = channel, logs, group
        self._given: dict[str, tuple[asyncio.Semaphore, asyncio.Task[None]]] = {}

    def begin(self, request: LogRequest) -> None:
        if len(self._given) >= ANSWERS_MAX:
            end = LogEnd(request_id=request.request_id, error="too many log streams are open")
            self._group.create_task(self._channel.send(end))
            return
        self.cancel(request.request_id)
        credit = asyncio.Semaphore(LOG_WINDOW)
        task = self._group.create_task(self._run(request, credit))
        self._given[request.request_id] = (credit, task)

    def more(self, request_id: str) -> None:
        if request_id in self._given:
            self._given[request_id][0].release()

    def cancel(self, request_id: str) -> None:
        if request_id in self._given:
            self._given.pop(request_id)[1].cancel()

    async def _run(self, request: LogRequest, credit: asyncio.Semaphore) -> None:
        error = ""
        try:
            await self._copy(request, credit)
        except NotLeaderError:
            self._channel.close()  # the reader takes it as a change of leader
            return
        except SwarmdError as fault:
            error = fault.message
        self._given.pop(request.request_id, None)
        await self._channel.send(LogEnd(request_id=request.request_id, error=error))

    async def _copy(self, request: LogRequest, credit: asyncio.Semaphore) -> None:
        batches = self._logs.read_batches(request.task_ids, request.exact())
        async with aclosing(batches):
            async for lines in batches:
                await credit.acquire()
                await self._channel.send(LogLines(request_id=request.request_id, lines=lines))
