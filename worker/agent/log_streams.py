"""Streams container logs to a manager, no faster than the client reads them."""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing
from dataclasses import dataclass
from typing import Final

from common.errors import SwarmdError
from common.model.task_errors import CONTAINER_REMOVED
from common.protocol.channel import Channel
from common.protocol.messages import (
    LOG_BATCH_BYTES_MAX,
    LOG_WINDOW,
    LogEnd,
    LogLine,
    LogLines,
    LogRequest,
    RemovedTasks,
)
from worker.agent.interfaces import ContainerRemovedError, Containers
from worker.agent.log_lines import attribute_bytes, log_lines, query_of, sendable
from worker.containers.logs import LogRecord
from worker.task_logs.keeper import TaskLogs

ANSWERS_MAX: Final = 64
"""Requests answered at the same time."""
READERS_MAX: Final = 32
"""Logs read at the same time for one request that does not follow."""
_LINE_BYTES: Final = 64
"""What a line costs besides its data."""
FindContainer = Callable[[str, bool], Awaitable[str | None]]
"""The container of a task, or None; when the flag is set, waits for it to be made or for the task to end."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LogSources:
    """Where the logs of this node are."""

    node_id: str
    containers: Containers
    find: FindContainer
    task_logs: TaskLogs | None


class LogStreams:
    """The log requests of one session."""

    def __init__(self, sources: LogSources, channel: Channel, group: asyncio.TaskGroup) -> None:
        self._sources, self._channel, self._group = sources, channel, group
        self._answers: dict[str, tuple[_Answer, asyncio.Task[None]]] = {}

    def begin(self, request: LogRequest) -> None:
        """Starts answering a request."""
        if len(self._answers) >= ANSWERS_MAX:
            end = LogEnd(request_id=request.request_id, error="too many concurrent log streams")
            self._group.create_task(self._channel.send(end))
            return
        answer = _Answer(request, self._sources, self._channel)
        task = self._group.create_task(self._run(answer))
        self._answers[request.request_id] = (answer, task)

    def more(self, request_id: str) -> None:
        """The reader took a batch."""
        if request_id in self._answers:
            self._answers[request_id][0].credit.release()

    def cancel(self, request_id: str) -> None:
        """The client has stopped reading."""
        if request_id in self._answers:
            self._answers.pop(request_id)[1].cancel()

    async def _run(self, answer: "_Answer") -> None:
        try:
            await answer.run()
        finally:
            self._answers.pop(answer.request.request_id, None)


class _Answer:
    """One request: a reader per task fills a bounded buffer, and a sender drains it as credit allows."""

    def __init__(self, request: LogRequest, sources: LogSources, channel: Channel) -> None:
        self.request, self._sources = request, sources
        self.credit = asyncio.Semaphore(LOG_WINDOW)
        self._channel = channel
        self._lines: deque[LogLine] = deque()
        self._bytes = 0
        self._errors: list[str] = []
        self._readers_left = 0
        self._changed, self._room = asyncio.Event(), asyncio.Event()
        # Followed logs stay open, so those must all be read at once.
        self._reading = asyncio.Semaphore(
            max(1, len(request.task_ids) if request.follow else READERS_MAX)
        )

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            if self.request.removed is None:
                readers = [self._read(task_id) for task_id in self.request.task_ids]
            else:
                readers = [self._read_history()]
            self._readers_left = len(readers)
            for reader in readers:
                group.create_task(reader).add_done_callback(self._end_reader)
            await self._send()
        end = LogEnd(request_id=self.request.request_id, error="; ".join(self._errors))
        await self._channel.send(end)

    def _end_reader(self, _reader: asyncio.Task[None]) -> None:
        self._readers_left -= 1
        self._changed.set()

    async def _read(self, task_id: str) -> None:
        try:
            async with self._reading, aclosing(self._lines_of(task_id)) as lines:
                async for line in lines:
                    await self._put(line)
        except (SwarmdError, OSError) as error:
            self._errors.append(f"task {task_id}: {error}")

    async def _read_history(self) -> None:
        from worker.agent.log_history import LogHistory  # noqa: PLC0415 - only with `since`

        kept, node_id = self._sources.task_logs, self._sources.node_id
        history = LogHistory(self.request, self._errors)
        await history.send(
            self._lines_of, lambda: kept.archive if kept else None, node_id, self._put
        )

    async def _lines_of(self, task_id: str) -> AsyncGenerator[LogLine, None]:
        request, containers = self.request, self._sources.containers
        try:
            container_id = await self._sources.find(task_id, request.follow)
        except ContainerRemovedError as removed:
            archive = self._sources.task_logs.archive if self._sources.task_logs else None
            wanted = RemovedTasks(key="", task_id=task_id)
            if not (archive and (kept := await archive.find(wanted, self._sources.node_id, 0))):
                at = removed.ended_at
                if request.tail and at >= request.since:
                    yield LogLine(task_id=task_id, stream="stderr", at=at, data=CONTAINER_REMOVED)
                return
            attributes = sendable(kept[0].attributes) if request.details else {}
            records: AsyncIterator[LogRecord] = archive.read(kept[0], query_of(request.exact()))
        else:
            if container_id is None:
                return
            attributes = sendable(containers.log_details(container_id)) if request.details else {}
            records = containers.logs(container_id, query_of(request.exact()))
        async with aclosing(log_lines(task_id, records, attributes)) as lines:
            async for line in lines:
                yield line

    async def _put(self, line: LogLine) -> None:
        while self._bytes >= LOG_BATCH_BYTES_MAX:
            self._room.clear()
            await self._room.wait()
        self._lines.append(line)
        self._bytes += len(line.data) + _LINE_BYTES
        if line.attributes:
            self._bytes += attribute_bytes(line.attributes)
        self._changed.set()

    async def _send(self) -> None:
        while self._readers_left or self._lines:
            self._changed.clear()
            if self._lines:
                await self.credit.acquire()
                lines = tuple(self._lines)
                self._lines.clear()
                self._bytes = 0
                self._room.set()
                await self._channel.send(LogLines(request_id=self.request.request_id, lines=lines))
            else:
                await self._changed.wait()
