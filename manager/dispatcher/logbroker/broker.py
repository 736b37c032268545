"""Merges the log lines of tasks from their nodes, with backpressure from the reader."""

import asyncio
import random  # noqa: TID251 - only named as a type
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import aclosing
from dataclasses import replace
from typing import Final, Protocol

from common.errors import NotLeaderError, SwarmdError, UnavailableError
from common.ids import IdSource, id_source
from common.model.engine_json import NANOSECONDS
from common.model.node import node_name
from common.model.task import Task, TaskState
from common.protocol.messages import LogLine, LogRequest, RemovedTasks
from common.system.clock import Clock
from manager.store.state import State
from manager.store.store import Store
from manager.store.watch import WatchLaggedError

BATCHES_MAX: Final = 16
"""Buffered batches per reader; further ones wait on the nodes."""


INCOMPLETE: Final = (
    "warning: incomplete log stream. some logs could not be retrieved for the following reasons"
)
"""Docker's words."""


class LogSources(Protocol):
    """Reads logs from agents (``manager.dispatcher``)."""

    def read_logs(
        self, node_id: str, request: LogRequest
    ) -> AsyncGenerator[tuple[LogLine, ...], None]:
        """Yields the log lines from an agent.

        Raises:
            NotLeaderError: another manager leads (by now).
            UnavailableError: the agent is not there, or lines are missing.
        """
        ...


class Selection(Protocol):
    """The requested lines. ``tail`` -1 is all (of each task); ``since_ns`` and ``until_ns`` 0 are unbounded."""

    @property
    def follow(self) -> bool: ...  # noqa: D102
    @property
    def stdout(self) -> bool: ...  # noqa: D102
    @property
    def stderr(self) -> bool: ...  # noqa: D102
    @property
    def since_ns(self) -> int: ...  # noqa: D102
    @property
    def until_ns(self) -> int: ...  # noqa: D102
    @property
    def tail(self) -> int: ...  # noqa: D102
    @property
    def details(self) -> bool: ...  # noqa: D102
    @property
    def removed(self) -> RemovedTasks | None: ...  # noqa: D102


class LogBroker:
    """Reads the logs of tasks on any node; runs on the leader."""

    def __init__(self, store: Store, sources: LogSources, clock: Clock, rng: random.Random) -> None:
        self._store, self._sources, self._clock = store, sources, clock
        self._new_id = id_source(rng)

    async def read(
        self, task_ids: Sequence[str], selection: Selection
    ) -> AsyncGenerator[LogLine, None]:
        """Yields the log lines of tasks; the lines of each task are in order, and with ``removed`` all are.

        With ``follow``, a node that is away is reported by a line on stderr, and its logs go on once it is back;
        otherwise it is reported at the end. Close the iterator (``contextlib.aclosing``) to stop reading on all nodes.

        Raises:
            NotLeaderError: another manager leads (by now): nothing more will come.
            UnavailableError: after all lines that could be had: which are missing and why.
        """
        async with aclosing(self.read_batches(task_ids, selection)) as batches:
            async for lines in batches:
                for line in lines:
                    yield line

    async def read_batches(
        self, task_ids: Sequence[str], selection: Selection
    ) -> AsyncGenerator[tuple[LogLine, ...], None]:
        """Like ``read``, in batches as they arrive."""
        reading = _Reading(self._store, self._sources, self._clock, self._new_id, selection)
        async with asyncio.TaskGroup() as group:
            reader = group.create_task(reading.read_all(task_ids))
            try:
                while (lines := await reading.next_batch()) is not None:
                    yield lines
            except GeneratorExit:
                pass  # the reader has stopped, which is no error: the group must not see it
            finally:
                reader.cancel()
        if reading.lost is not None:
            raise reading.lost
        if reading.faults and not selection.follow:
            raise UnavailableError(_warning(self._store.state, reading.faults))


class _Reading:
    """The lines for one reader, merged from all nodes through one bounded queue."""

    def __init__(
        self,
        store: Store,
        sources: LogSources,
        clock: Clock,
        new_id: IdSource,
        selection: Selection,
    ) -> None:
        self._store, self._sources, self._clock, self._new_id = store, sources, clock, new_id
        self._selection = selection
        self._queue: asyncio.Queue[tuple[LogLine, ...] | None] = asyncio.Queue(BATCHES_MAX)
        self.faults: list[str] = []
        self.lost: NotLeaderError | None = None

    async def next_batch(self) -> tuple[LogLine, ...] | None:
        """The next batch; None at the end."""
        return await self._queue.get()

    async def read_all(self, task_ids: Sequence[str]) -> None:
        """Sends one request per node for all of its tasks; with ``follow`` one per task that is assigned later."""
        by_node: dict[str, list[str]] = {}
        later = []
        for task_id in task_ids:
            node_id = self._node_of(task_id)
            if node_id:
                by_node.setdefault(node_id, []).append(task_id)
            elif self._selection.follow:
                later.append(task_id)
        if self._selection.removed is not None:
            await self._read_in_order(by_node, self._selection.removed)
        else:
            async with asyncio.TaskGroup() as group:
                for node_id, tasks in by_node.items():
                    group.create_task(self._read(node_id, tasks))
                for task_id in later:
                    group.create_task(self._read_later(task_id))
        await self._queue.put(None)

    async def _read_in_order(
        self, by_node: Mapping[str, Sequence[str]], removed: RemovedTasks
    ) -> None:
        from manager.dispatcher.logbroker.merge import Merge  # noqa: PLC0415 - only with `since`

        def read(node_id: str) -> AsyncGenerator[tuple[LogLine, ...], None]:
            request = log_request(self._new_id(), by_node.get(node_id, ()), self._selection)
            own = replace(removed, node_ids=(node_id,) if node_id in removed.node_ids else ())
            return self._sources.read_logs(node_id, replace(request, removed=own))

        merge = Merge(self._store.state, self._clock, by_node, removed)
        await merge.run(read, self._queue.put)
        self.faults, self.lost = merge.faults, merge.lost

    async def _read(self, node_id: str, task_ids: Sequence[str]) -> None:
        request = log_request(self._new_id(), task_ids, self._selection)

        async def copy(request: LogRequest, accept: Callable[[LogLine], bool]) -> None:
            async with aclosing(self._sources.read_logs(node_id, request)) as batches:
                async for lines in batches:
                    # A manager of 0.2.0 or earlier takes an empty batch for the end of the stream.
                    if accepted := tuple(filter(accept, lines)):
                        await self._queue.put(accepted)

        from manager.dispatcher.logbroker.follow import NodeFollower  # noqa: PLC0415 - only for logs

        try:
            if self._selection.follow:
                state, clock = self._store.state, self._clock
                follower = NodeFollower(state, clock, node_id, copy, self._put_fault)
                await follower.run(request, self._new_id)
            else:
                await copy(request, lambda _: True)
        except NotLeaderError as error:
            self.lost = error
            await self._queue.put(None)
        except SwarmdError as error:
            self.faults.append(str(error))

    async def _read_later(self, task_id: str) -> None:
        """Waits for a task to be assigned; it may be deleted before."""
        async with self._store.watch(Task) as watch:
            while task_id in self._store.state.tasks and not self._node_of(task_id):
                try:
                    await watch.take()
                except WatchLaggedError:
                    continue  # the loop reads the state again
        node_id = self._node_of(task_id)
        if node_id:
            await self._read(node_id, [task_id])

    def _node_of(self, task_id: str) -> str:
        """The node of a task; "" before it is assigned."""
        task = self._store.state.tasks.get(task_id)
        return task.node_id if task and task.status.state >= TaskState.ASSIGNED else ""

    async def _put_fault(self, task_id: str, error: str) -> None:
        data = f"{_warning(self._store.state, [error])}\n".encode()
        line = LogLine(task_id=task_id, stream="stderr", at=self._clock.now(), data=data)
        await self._queue.put((line,))


def is_warning(line: LogLine) -> bool:
    """Whether a line is the leader's report of missing logs, rather than part of its task's log."""
    return not line.at_ns and line.data.startswith(INCOMPLETE.encode())


def _warning(state: State, faults: Sequence[str]) -> str:
    return f"{INCOMPLETE}: {', '.join(_with_node_name(state, one) for one in faults)}"


def _with_node_name(state: State, fault: str) -> str:
    """The name comes last, because scripts match Docker's "node ID is not available"."""
    node = state.nodes.get(fault.removeprefix("node ").partition(" ")[0])
    return fault if node is None or node_name(node) == node.id else f"{fault} ({node_name(node)})"


def log_request(request_id: str, task_ids: Sequence[str], selection: Selection) -> LogRequest:
    """The request for these lines to an agent or to the leader."""
    return LogRequest(
        request_id=request_id,
        task_ids=tuple(task_ids),
        follow=selection.follow,
        stdout=selection.stdout,
        stderr=selection.stderr,
        since=selection.since_ns / NANOSECONDS,
        until=selection.until_ns / NANOSECONDS,
        tail=selection.tail,
        since_ns=selection.since_ns,
        until_ns=selection.until_ns,
        details=selection.details,
        removed=selection.removed,
    )
