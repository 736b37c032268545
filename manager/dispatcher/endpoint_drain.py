"""Drains endpoints: all nodes stop sending new connections to a task before its agent is told to stop it."""

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping
from typing import Final, Never

from common.model.node import is_down
from common.model.task import Task, TaskState
from common.routes.labels import routed_ports
from common.system.clock import Clock
from manager.dispatcher.drain_rounds import DrainRounds
from manager.dispatcher.session import Session
from manager.store.state import State

LOOK_SECONDS: Final = 1.0
"""How often a round is checked while lag or a router postpones its timeout."""
_log = logging.getLogger(__name__)


class EndpointDrain:
    """Holds back the shutdown of tasks until their endpoints are drained, for one leader epoch."""

    def __init__(
        self,
        sessions: Mapping[str, Session],
        followers: Callable[[Iterable[str]], Iterable[Session]],
        clock: Clock,
        free: Callable[[str], None],
        extra_seconds: Callable[[], float],
        is_router: Callable[[str], bool],
    ) -> None:
        """``followers`` gives the sessions that use some networks; ``free`` is called with tasks that may stop.

        ``extra_seconds`` gives how much longer than usual nodes may take, because they or the managers lag.
        """
        self._sessions, self._followers = sessions, followers
        self._clock, self._free, self._extra_seconds = clock, free, extra_seconds
        self._table, self._is_router = DrainRounds(), is_router
        self._begun = asyncio.Event()

    @property
    def last_round(self) -> int:
        """The latest drain round: a message sent now covers all rounds up to it."""
        return self._table.last_round

    def take_over(self, state: State) -> None:
        """Starts a leader epoch: the former leader's messages are unknown, so all nodes must synchronize first."""
        nodes = state.nodes.values()
        unknown_nodes = [one.id for one in nodes if not is_down(one)]
        self._table.expect(unknown_nodes, self._clock.monotonic())
        self.begin(task for task in state.tasks.values() if task.desired_state > TaskState.RUNNING)

    def begin(self, tasks: Iterable[Task]) -> None:
        """Starts to drain these tasks on all nodes that use their networks."""
        groups: dict[tuple[frozenset[str], bool], list[str]] = {}
        for task in tasks:
            session = self._sessions.get(task.node_id)
            is_too_late = session is not None and session.has_sent_stop(task.id)
            if task.networks and task.status.state is TaskState.RUNNING and not is_too_late:
                networks = frozenset(attachment.network_id for attachment in task.networks)
                has_routes = bool(routed_ports(task.service_labels))
                groups.setdefault((networks, has_routes), []).append(task.id)
        for (networks, has_routes), task_ids in groups.items():
            nodes = (session.node_id for session in self._followers(networks))
            self._table.begin(task_ids, nodes, self._clock.monotonic(), has_routes=has_routes)
            self._begun.set()

    def is_draining(self, task_id: str) -> bool:
        """Whether the shutdown of the task is held back."""
        return self._table.is_draining(task_id)

    def forget(self, task_id: str) -> None:
        """Drops a task that has ended or was deleted."""
        self._table.forget(task_id)

    def await_return(self, node_id: str) -> None:
        """The node may go on using any task: rounds wait until it has synchronized again, or is down."""
        self._table.await_return(node_id, self._clock.monotonic())

    def node_in_sync(self, node_id: str) -> None:
        """The node has applied its first assignments of this epoch."""
        self._free_all(self._table.node_in_sync(node_id))

    def acknowledge(self, node_id: str, last_round: int | None = None) -> None:
        """The node acknowledges the rounds up to ``last_round``; None: it is down."""
        self._free_all(self._table.acknowledge(node_id, last_round))

    async def run(self) -> Never:
        """Ends rounds that time out."""
        while True:
            next_at = self._table.next_at()
            if next_at is None:
                self._begun.clear()
                await self._begun.wait()
                continue
            await self._clock.sleep(max(0.0, next_at - self._clock.monotonic()))
            now = self._clock.monotonic()
            late = self._table.overdue(now - self._extra_seconds(), self._is_router)
            if late:
                _log.info(
                    "stopping %d tasks although some nodes have not confirmed that they drained them",
                    len(late),
                )
            self._free_all(late)
            if (next_at := self._table.next_at()) is not None and next_at <= now:
                await self._clock.sleep(LOOK_SECONDS)

    def _free_all(self, task_ids: Iterable[str]) -> None:
        for task_id in task_ids:
            self._free(task_id)
