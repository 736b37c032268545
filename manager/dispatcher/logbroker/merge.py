"""Merges the logs of present and removed tasks from several nodes in time order. Each node sends its own in order."""

import asyncio
import heapq
import re
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field, replace
from itertools import count
from typing import Final

from common.aio.doorbell import Doorbell
from common.errors import NotLeaderError, SwarmdError
from common.protocol.messages import LOG_BATCH_BYTES_MAX, LogLine, RemovedTasks
from common.system.clock import Clock
from manager.store.state import State

WAIT_SECONDS_MAX: Final = 10.0
"""How long a node may hold up the others. Later its lines are passed on as they come, out of order."""
LATE_SECONDS_MAX: Final = 50.0
"""After so much longer its logs are reported as missing."""
BYTES_PER_SECOND_MIN: Final = 16 * 1024
"""A node earns that time back at this rate, so that one that trickles cannot hold up the others for good."""
_LINE_BYTES: Final = 64
_SLOT_MAX: Final = 2**32
_TASK_ID: Final = re.compile(r"[0-9a-z]{1,25}")
_OWNER_ID: Final = re.compile(r"[0-9A-Za-z]{0,64}")

Batch = tuple[LogLine, ...]


@dataclass(slots=True, eq=False, kw_only=True)
class _Source:
    """One node, with at most one batch."""

    node_id: str
    task_ids: set[str]
    """Whose lines it may send."""
    announcements_left: int
    lines: deque[LogLine] = field(default_factory=deque)
    has_room: asyncio.Event = field(default_factory=asyncio.Event)
    has_ended: bool = False
    wait_seconds: float = WAIT_SECONDS_MAX
    """Negative while it is late."""


class Merge:
    """One read. A node's lines count only for the tasks that it was asked for, and removed ones that it announces."""

    def __init__(
        self, state: State, clock: Clock, tasks: Mapping[str, Collection[str]], wanted: RemovedTasks
    ) -> None:
        """``tasks`` are the present ones, by node."""
        self._state, self._clock, self._changed = state, clock, Doorbell(clock)
        holders = frozenset(wanted.node_ids)
        self._sources = [
            _Source(
                node_id=node_id,
                task_ids=set(tasks.get(node_id, ())),
                announcements_left=wanted.tasks_max if node_id in holders else 0,
            )
            for node_id in dict.fromkeys((*tasks, *wanted.node_ids))
        ]
        self._taken = {task_id for ids in tasks.values() for task_id in ids}
        self._receivers: dict[_Source, asyncio.Task[None]] = {}
        self.faults: list[str] = []
        self.lost: NotLeaderError | None = None

    async def run(
        self,
        read: Callable[[str], AsyncGenerator[Batch, None]],
        put: Callable[[Batch], Awaitable[None]],
    ) -> None:
        """Returns when all nodes have ended. Announcements precede the lines of all nodes that answer in time."""
        async with asyncio.TaskGroup() as group:
            for source in self._sources:
                self._receivers[source] = group.create_task(
                    self._receive(source, read(source.node_id))
                )
            await self._merge(put)

    async def _receive(self, source: _Source, batches: AsyncGenerator[Batch, None]) -> None:
        try:
            async with aclosing(batches):
                async for batch in batches:
                    source.lines += filter(None, (self._checked(source, one) for one in batch))
                    earned = sum(map(_size, source.lines)) / BYTES_PER_SECOND_MIN
                    source.wait_seconds = min(WAIT_SECONDS_MAX, source.wait_seconds + earned)
                    if source.lines:
                        source.has_room.clear()
                        self._changed.ring()
                        await source.has_room.wait()
        except NotLeaderError as error:
            self.lost = error
        except SwarmdError as error:
            self.faults.append(str(error))
        source.has_ended = True
        self._changed.ring()

    def _checked(self, source: _Source, line: LogLine) -> LogLine | None:
        task_id = line.task_id
        if line.removed is None:
            is_valid = task_id in source.task_ids and line.stream in ("stdout", "stderr")
            return line if is_valid else None
        slot, owners = line.removed.slot, (line.removed.service_id, line.removed.log_owner or "")
        if (
            source.announcements_left <= 0
            or not (_TASK_ID.fullmatch(task_id) and 0 <= (slot or 0) < _SLOT_MAX)
            or not all(map(_OWNER_ID.fullmatch, owners))
            or task_id in self._state.tasks
            or (task_id in self._taken and task_id not in source.task_ids)
        ):
            return None
        source.announcements_left -= 1
        source.task_ids.add(task_id)
        self._taken.add(task_id)
        removed = replace(line.removed, node_id=source.node_id)
        return replace(line, stream="", at=0.0, at_ns=0, data=b"", attributes={}, removed=removed)

    async def _merge(self, put: Callable[[Batch], Awaitable[None]]) -> None:
        heap: list[tuple[int, int, _Source]] = []
        numbers, empty = count(), [*self._sources]
        batch: list[LogLine] = []
        size = 0
        while heap or empty:
            for source in empty:
                if source.lines:
                    heapq.heappush(heap, (source.lines[0].moment_ns, next(numbers), source))
            empty = [one for one in empty if not (one.lines or one.has_ended)]
            is_blocked = not heap or any(one.wait_seconds > 0 for one in empty)
            if batch and (is_blocked or size >= LOG_BATCH_BYTES_MAX):
                await put(tuple(batch))
                batch, size = [], 0
            elif not is_blocked:
                source = heapq.heappop(heap)[2]
                batch.append(source.lines.popleft())
                size += _size(batch[-1])
                empty.append(source)
                if not source.lines:
                    source.has_room.set()
            elif empty:
                await self._wait(empty)

    async def _wait(self, empty: Sequence[_Source]) -> None:
        """Until a node sends, becomes late, or is given up. Time that a slow reader takes is charged to no node."""
        began, left = self._clock.monotonic(), (one.wait_seconds for one in empty)
        await self._changed.wait(min(one if one > 0 else one + LATE_SECONDS_MAX for one in left))
        waited = self._clock.monotonic() - began
        for source in empty:
            source.wait_seconds -= waited
            if source.wait_seconds <= -LATE_SECONDS_MAX and not source.has_ended:
                self._receivers[source].cancel()
                source.has_ended = True
                self.faults.append(f"node {source.node_id} is too slow to send its logs")


def _size(line: LogLine) -> int:
    attributes = sum(len(name) + len(value) for name, value in line.attributes.items())
    return len(line.data) + attributes + _LINE_BYTES
