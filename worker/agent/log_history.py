"""Merges the logs of a service's present and removed tasks on this node in time order."""

import heapq
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AsyncExitStack, aclosing
from itertools import count
from typing import TYPE_CHECKING

from common.errors import SwarmdError
from common.model.engine_json import in_nanoseconds
from common.protocol.messages import LogLine, LogRequest, RemovedTask
from worker.agent.log_lines import log_lines, query_of, sendable
from worker.containers.log_search import DISORDER_NS

if TYPE_CHECKING:
    from worker.task_logs.archive import LogArchive
    from worker.task_logs.files import TaskRecord

Lines = AsyncGenerator[LogLine, None]


class LogHistory:
    """A k-way merge for one request. The log of a removed task is open only while its lines are due."""

    def __init__(self, request: LogRequest, errors: list[str]) -> None:
        self._request, self._errors = request.exact(), errors
        self._heap: list[tuple[int, int, LogLine, Lines]] = []
        self._numbers = count()

    async def send(
        self,
        present: Callable[[str], Lines],
        archive: "Callable[[], LogArchive | None]",
        node_id: str,
        put: Callable[[LogLine], Awaitable[None]],
    ) -> None:
        """Announces the removed tasks, and then sends all lines."""
        async with AsyncExitStack() as stack:
            # These are opened first: one that is removed meanwhile is then in the archive.
            for task_id in self._request.task_ids:
                await self._advance(
                    task_id, await stack.enter_async_context(aclosing(present(task_id)))
                )
            kept = archive()
            waiting = deque(await self._find(kept, node_id) if kept else ())
            for one in waiting:
                removed = RemovedTask(
                    slot=one.slot, service_id=one.service_id, log_owner=one.log_owner
                )
                await put(
                    LogLine(task_id=one.task_id, stream="", at=0.0, data=b"", removed=removed)
                )
            while waiting or self._heap:
                if kept and waiting and self._is_due(waiting[0]):
                    one = waiting.popleft()
                    lines = await stack.enter_async_context(aclosing(self._read(kept, one)))
                    await self._advance(one.task_id, lines)
                else:
                    *_, line, lines = heapq.heappop(self._heap)
                    await put(line)
                    await self._advance(line.task_id, lines)

    async def _find(self, archive: "LogArchive", node_id: str) -> "list[TaskRecord]":
        wanted, until_ns = self._request.removed, self._request.until_ns
        if wanted is None or node_id not in wanted.node_ids:
            return []
        try:
            found = await archive.find(wanted, node_id, self._request.since_ns)
        except OSError as error:
            self._errors.append(f"removed tasks on node {node_id}: {error}")
            return []
        opened = {line.task_id for _, _, line, _ in self._heap}
        found = [
            one
            for one in found
            if one.task_id not in opened and not 0 < until_ns < in_nanoseconds(one.created_at)
        ]
        if len(found) > wanted.tasks_max:
            self._errors.append(
                f"only the last {wanted.tasks_max} removed tasks on node {node_id} were read"
            )
        return found[-wanted.tasks_max :]

    def _is_due(self, record: "TaskRecord") -> bool:
        return not self._heap or in_nanoseconds(record.created_at) - DISORDER_NS <= self._heap[0][0]

    async def _read(self, archive: "LogArchive", record: "TaskRecord") -> Lines:
        attributes = sendable(record.attributes) if self._request.details else {}
        records = archive.read(record, query_of(self._request))
        async with aclosing(log_lines(record.task_id, records, attributes)) as lines:
            async for line in lines:
                yield line

    async def _advance(self, task_id: str, lines: Lines) -> None:
        try:
            line = await anext(lines, None)
        except (SwarmdError, OSError) as error:
            self._errors.append(f"task {task_id}: {error}")
            return
        if line is not None:
            heapq.heappush(self._heap, (line.moment_ns, next(self._numbers), line, lines))
