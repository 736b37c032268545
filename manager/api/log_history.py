"""Writes the logs of a service's present and removed tasks in time order, for ``…/logs?since=``."""

import math
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from typing import Protocol

from common.engine_api.logs import LogOptions
from common.errors import SwarmdError, UnavailableError
from common.model.clone import Clone
from common.model.engine_json import NANOSECONDS, shown_time
from common.model.service import Service
from common.model.task import Task
from common.protocol.messages import LogLine, RemovedTask, RemovedTasks
from manager.api.failures import failure_of
from manager.api.interfaces import LogSelection, RunningManager
from manager.api.removed_tasks import as_task, service_or_stub
from manager.dispatcher.logbroker.broker import INCOMPLETE
from manager.dispatcher.logbroker.gone import UNREAD, in_place_of_log, warning_line
from manager.dispatcher.logbroker.holders import Gap, holders_of


class Output(Protocol):
    """The response (``manager.api.logs``)."""

    options: LogOptions

    async def put(self, line: LogLine, task: Task | None = None) -> None: ...  # noqa: D102
    def stored(self, task_ids: Iterable[str]) -> dict[str, Task]: ...  # noqa: D102
    async def put_received(self, line: LogLine, asked: Mapping[str, Task]) -> None: ...  # noqa: D102
    async def fault(self, reason: str) -> None: ...  # noqa: D102
    async def warn(self, reason: str, now: float) -> None: ...  # noqa: D102


@dataclass(frozen=True, slots=True, kw_only=True)
class Scope:
    """Which of the logs that nodes keep under a service's name belong to a request."""

    service: Service
    clone: Clone | None
    is_exact: bool
    """Earlier services of its name are left out."""
    is_admin: bool

    def since(self, removed: RemovedTask) -> float:
        """From when the lines of a task are shown. If 0.4.0 has not recorded their owner, their time decides."""
        if removed.service_id == self.service.id:
            return 0.0
        if self.is_exact:
            return math.inf if removed.service_id else shown_time(self.service.created_at)
        if removed.log_owner is None:
            return shown_time(self.clone.created_at) if self.clone and not self.is_admin else 0.0
        return (
            0.0 if removed.log_owner == (self.clone.log_owner if self.clone else "") else math.inf
        )


async def search_task(manager: RunningManager, prefix: str, now: float) -> Task | None:
    """Asks the nodes for the removed task with this id, of any service; None unless there is exactly one.

    Raises:
        UnavailableError: it was not found, and a node has failed to answer.
    """
    state, found = manager.store.state, []
    node_ids = holders_of(state, "", 0.0, now).node_ids
    wanted = RemovedTasks(key="", task_id=prefix, node_ids=node_ids, tasks_max=2)
    selection = LogSelection(since_ns=NANOSECONDS, tail=0, removed=wanted)
    try:
        async with aclosing(manager.logs.read((), selection)) as lines:
            async for line in lines:
                if line.removed is not None and line.task_id.startswith(prefix):
                    service = service_or_stub(state, line.removed.service_id)
                    found.append(as_task(service, line.task_id, line.removed))
    except UnavailableError:
        if not found:
            raise
    return found[0] if len(found) == 1 else None


class History:
    """One read, up to the present."""

    def __init__(
        self,
        manager: RunningManager,
        scope: Scope,
        selection: LogSelection,
        *,
        output: Output,
        now: float,
    ) -> None:
        self._manager, self._scope, self._selection = manager, scope, selection
        self._output, self._now = output, now
        self._removed: dict[str, RemovedTask] = {}
        self._asked: Mapping[str, Task] = {}
        self._last: tuple[str, Task | None] = "", None
        self._substitutes: deque[tuple[LogLine, Task]] = deque()

    async def copy(
        self,
        task_ids: Sequence[str],
        gone: Sequence[tuple[Task, bytes]],
        gaps: Sequence[Gap],
        accept: Callable[[LogLine], bool],
    ) -> None:
        """Writes the lines, and then what may be missing. ``gone`` are tasks to report unless a node has their log.

        Raises:
            ConnectionResetError: the client has left.
        """
        self._substitute(gone, {gap.node_id for gap in gaps})
        self._asked, fault = self._output.stored(task_ids), ""
        try:
            async with aclosing(self._manager.logs.read(task_ids, self._selection)) as lines:
                async for line in lines:
                    if line.removed is not None:
                        self._removed[line.task_id] = line.removed
                    elif accept(line) if line.task_id in self._asked else self._is_in_scope(line):
                        await self._put_substitutes(line.moment_ns)
                        await self._put(line)
        except SwarmdError as error:
            fault = str(error)
        await self._put_substitutes(float("inf"))
        for gap in gaps:
            removed = RemovedTask(slot=gap.removal.slot, node_id=gap.node_id)
            self._removed[gap.removal.task_id] = removed
            await self._warn(gap.removal.task_id, gap.reason)
        if fault:
            await self._report(fault, next(iter((*task_ids, *self._removed)), ""))

    def _is_in_scope(self, line: LogLine) -> bool:
        removed = self._removed.get(line.task_id)
        return removed is None or line.moment_ns >= self._scope.since(removed) * NANOSECONDS

    def _substitute(self, gone: Sequence[tuple[Task, bytes]], unread_nodes: set[str]) -> None:
        state = self._manager.store.state
        lines = [
            (line, task)
            for task, why in gone
            for line in in_place_of_log(
                task,
                UNREAD if task.node_id in unread_nodes else why,
                failure_of(state, task),
                self._selection,
            )
        ]
        self._substitutes += sorted(lines, key=lambda pair: pair[0].moment_ns)

    async def _put_substitutes(self, until_ns: float) -> None:
        while self._substitutes and self._substitutes[0][0].moment_ns <= until_ns:
            line, task = self._substitutes.popleft()
            if task.id not in self._removed:
                await self._output.put(line, task)

    async def _put(self, line: LogLine) -> None:
        task_id = line.task_id
        if (removed := self._removed.get(task_id)) is None:
            await self._output.put_received(line, self._asked)
            return
        if self._last[0] != task_id:
            self._last = task_id, as_task(self._scope.service, task_id, removed)
        await self._output.put(line, self._last[1])

    async def _report(self, fault: str, task_id: str) -> None:
        """A fault would end a client that follows."""
        reason = fault.removeprefix(f"{INCOMPLETE}: ")
        if not self._output.options.follow:
            await self._output.fault(fault)
        elif task_id:
            await self._warn(task_id, reason)
        else:
            await self._output.warn(reason, self._now)

    async def _warn(self, task_id: str, reason: str) -> None:
        """As a line of a task: the docker CLI refuses one without."""
        await self._put(warning_line(task_id, reason, self._now))
