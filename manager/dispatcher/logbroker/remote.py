"""Reads logs on a follower: through the leader, over one connection for all readers."""

import asyncio
import logging
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from typing import Final, Never

from common.aio.gather import first_error
from common.aio.isolated_task import run_isolated
from common.errors import NotLeaderError, SwarmdError, UnavailableError
from common.ids import IdSource
from common.protocol.channel import Channel
from common.protocol.messages import (
    FromManager,
    LogCancel,
    LogEnd,
    LogLine,
    LogLines,
    LogRequest,
)
from manager.dispatcher.dispatcher import LEADER_CHANGED
from manager.dispatcher.log_streams import LogStream
from manager.dispatcher.logbroker.broker import LogBroker, Selection, log_request

READS_MAX: Final = 256
"""Concurrent log streams through the leader."""
Connect = Callable[[str], Awaitable[Channel]]
"""Opens a log channel to the manager at ``host:port``."""
_log = logging.getLogger(__name__)


class RemoteLogs:
    """Reads logs through the leader while ``run`` runs."""

    def __init__(self, leader: Callable[[], str], connect: Connect, new_id: IdSource) -> None:
        """``leader`` gives ``host:port`` of the leader, or raises NoLeaderError."""
        self._leader, self._connect, self._new_id = leader, connect, new_id
        self._connection: _Connection | None = None
        self._new_connections: deque[_Connection] = deque()
        self._wakeup = asyncio.Event()

    async def run(self) -> Never:
        """Runs the connections to the leader."""
        async with asyncio.TaskGroup() as group:
            while True:
                await self._wakeup.wait()
                self._wakeup.clear()
                while self._new_connections:
                    group.create_task(self._new_connections.popleft().run(self._connect))
        raise AssertionError("it runs until it is cancelled")

    async def read(
        self, task_ids: Sequence[str], selection: Selection
    ) -> AsyncGenerator[LogLine, None]:
        """Yields the log lines of tasks, like ``LogBroker.read`` on the leader.

        Raises:
            NotLeaderError: the leader has changed, or is gone.
            UnavailableError: no manager leads, the leader cannot be reached, too much is read, or lines are missing.
        """
        connection = self._connection_to(self._leader())
        stream = connection.open(log_request(self._new_id(), task_ids, selection))
        try:
            while lines := await stream.take():
                for one in lines:
                    yield one
        finally:
            connection.close(stream)

    def _connection_to(self, address: str) -> "_Connection":
        connection = self._connection
        if connection is None or connection.is_over or connection.address != address:
            connection = self._connection = _Connection(address)
            self._new_connections.append(connection)
            self._wakeup.set()
        return connection


class _Connection:
    """A connection to the leader with its log streams. It closes when the last stream ends."""

    def __init__(self, address: str) -> None:
        self.address = address
        self.is_over = False
        self._streams: dict[str, LogStream] = {}
        self._outbox: deque[FromManager] = deque()
        self._wakeup = asyncio.Event()

    def open(self, request: LogRequest) -> LogStream:
        """Opens a log stream.

        Raises:
            UnavailableError: too much is read already.
        """
        if len(self._streams) >= READS_MAX:
            raise UnavailableError("too many log streams are open on this manager")
        stream = LogStream(request.request_id, self._post)
        self._streams[request.request_id] = stream
        self._post(request)
        return stream

    def close(self, stream: LogStream) -> None:
        """The reader has stopped."""
        if self._streams.pop(stream.request_id, None) is not None:
            self._post(LogCancel(request_id=stream.request_id))
        self._wakeup.set()

    async def run(self, connect: Connect) -> None:
        """Runs until the last stream ends or the connection is lost."""
        try:
            channel = await connect(self.address)
        except (SwarmdError, OSError) as error:
            _log.info("cannot read logs through the leader: %s", error)
            self._end(NotLeaderError(f"cannot read logs through the leader: {error}"))
            return
        try:
            await run_isolated(self._serve(channel))
        except* (SwarmdError, OSError) as errors:
            _log.info("the log connection to the leader ended: %s", first_error(errors))
        finally:
            channel.close()
            self._end(NotLeaderError(LEADER_CHANGED))

    def _end(self, error: UnavailableError) -> None:
        self.is_over = True
        for stream in self._streams.values():
            stream.end(error)

    async def _serve(self, channel: Channel) -> None:
        async with asyncio.TaskGroup() as group:
            hearing = group.create_task(self._receive_all(channel))
            await self._send_all(channel)
            hearing.cancel()

    async def _send_all(self, channel: Channel) -> None:
        while self._streams or self._outbox:
            while self._outbox:
                await channel.send(self._outbox.popleft())
            self._wakeup.clear()
            if self._streams and not self._outbox:
                await self._wakeup.wait()
        self.is_over = True  # in the same turn as the last reader leaves: the next reader opens a new connection

    async def _receive_all(self, channel: Channel) -> Never:
        while True:
            match await channel.receive():
                case LogLines(request_id=request_id, lines=lines):
                    stream = self._streams.get(request_id)
                    if stream is not None and not stream.put(lines):
                        raise UnavailableError("the leader exceeded the log window")
                case LogEnd(request_id=request_id, error=error):
                    if request_id in self._streams:
                        fault = UnavailableError(error) if error else None
                        self._streams.pop(request_id).end(fault)
                case message:
                    raise UnavailableError(
                        f"the leader sent an unexpected {type(message).__name__}"
                    )

    def _post(self, message: FromManager) -> None:
        self._outbox.append(message)
        self._wakeup.set()


class ClusterLogs:
    """Reads logs on any manager: directly on the leader, remotely on a follower."""

    def __init__(self, leads: Callable[[], bool], broker: LogBroker, remote: RemoteLogs) -> None:
        self._leads, self._broker, self._remote = leads, broker, remote

    async def run(self) -> Never:
        """Runs the connections to the leader."""
        await self._remote.run()

    def read(self, task_ids: Sequence[str], selection: Selection) -> AsyncGenerator[LogLine, None]:
        """Yields the log lines of tasks; see ``LogBroker.read``.

        Raises:
            NotLeaderError: the leader has changed meanwhile; ask again for more.
            NoLeaderError: no manager leads.
            UnavailableError: lines are missing, and why.
        """
        if self._leads():
            return self._broker.read(task_ids, selection)
        return self._remote.read(task_ids, selection)
