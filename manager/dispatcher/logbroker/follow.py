"""Follows the logs of one node's tasks, also when its agent goes and comes back."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from typing import Final

from common.errors import NodeNotConnectedError, NotLeaderError, SwarmdError
from common.ids import IdSource
from common.model.engine_json import NANOSECONDS, in_nanoseconds
from common.protocol.messages import LogLine, LogRequest
from common.system.clock import Clock
from manager.dispatcher.logbroker.positions import Positions
from manager.store.state import State

RETRY_SECONDS: Final = 1.0
"""How often a node that is not connected is asked again."""
TOLD_AFTER_ATTEMPTS: Final = 5
"""The reader is told of a node that is away for longer: after a change of the leader, all of them are for a moment."""

Copy = Callable[[LogRequest, Callable[[LogLine], bool]], Awaitable[None]]
"""Copies the lines of a request that pass a filter to the reader, until the containers have ended."""
Tell = Callable[[str, str], Awaitable[None]]
"""Tells the reader what is missing of a task's log."""


class NodeFollower:
    """Follows the logs of one node's tasks."""

    def __init__(self, state: State, clock: Clock, node_id: str, copy: Copy, tell: Tell) -> None:
        self._state, self._clock, self._node_id = state, clock, node_id
        self._copy, self._tell = copy, tell

    async def run(self, request: LogRequest, new_id: IdSource) -> None:
        """Returns when the logs have ended, or when the node or its tasks are removed.

        Raises:
            NotLeaderError: another manager leads (by now).
        """
        now_ns = in_nanoseconds(self._clock.now() + self._state.time.skews.get(self._node_id, 0.0))
        positions = Positions(request.task_ids, request.since_ns, now_ns, request.tail)
        requests, attempts = [request], 0
        while requests:
            began = self._clock.monotonic()
            missing = await self._copy_all(requests, positions)
            was_connected = self._clock.monotonic() > began
            attempts = 1 if was_connected else attempts + 1
            left = [task_id for task_id in missing if task_id in self._state.tasks]
            is_removed = self._node_id not in self._state.nodes
            if left and (is_removed or attempts == TOLD_AFTER_ATTEMPTS):
                await self._tell(left[0], str(NodeNotConnectedError(self._node_id)))
            if is_removed or not left:
                return
            await self._clock.sleep(RETRY_SECONDS)
            requests = [
                replace(
                    request,
                    request_id=new_id(),
                    task_ids=tuple(task_ids),
                    tail=-1,
                    since=since_ns / NANOSECONDS,
                    since_ns=since_ns,
                )
                for task_ids, since_ns in positions.resume(left)
            ]

    async def _copy_all(self, requests: Sequence[LogRequest], positions: Positions) -> list[str]:
        """Returns the tasks whose logs have not ended: the node is not connected any more."""
        missing: list[str] = []
        leaderless: list[NotLeaderError] = []

        async def copy(request: LogRequest) -> None:
            try:
                await self._copy(request, positions.accept)
            except NodeNotConnectedError:
                missing.extend(request.task_ids)
            except NotLeaderError as error:
                leaderless.append(error)
            except SwarmdError as error:
                await self._tell(request.task_ids[0], str(error))

        async with asyncio.TaskGroup() as group:
            for request in requests:
                group.create_task(copy(request))
        if leaderless:
            raise leaderless[0]
        return missing
