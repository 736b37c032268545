"""Assignment kinds other than tasks: how one is declared, and its exchange of messages with one agent.

Each message of a kind, in either direction, replaces the previous one of its class.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final, Generic, Never, TypeVar

from common.protocol.messages import KindAssignment
from common.system.clock import Clock
from manager.cluster.rate_limit import TokenBucket
from manager.dispatcher.status_writer import StatusUpdate
from manager.store.state import State
from manager.store.watch import Changed

UPDATES_BURST: Final = 5000
UPDATES_PER_SECOND: Final = 500
"""Rate limit on the store updates of one node and kind; meanwhile newer reports replace the waiting ones."""
ENTRIES_PER_UPDATE: Final = 20
"""The number of entries in a report that count for one update, even if they change nothing."""
R = TypeVar("R")


@dataclass(frozen=True, slots=True, kw_only=True)
class ReportKind(Generic[R]):
    """A message in which agents report on their assignments."""

    message: type[R]
    entries: Callable[[R], int]
    entries_max: int
    """A longer report ends the session."""
    updates: Callable[[State, str, R], Sequence[StatusUpdate]]
    """What to write for the report of a node. It must ignore what is not assigned to that node."""


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class AssignmentKind:
    """The manager's side of an assignment kind."""

    protocol: int
    """Agents with an older protocol version are not sent it."""
    affected_nodes: Callable[[State, Changed], Iterable[str]]
    """The nodes whose assignments a change may affect. It is called for every committed change."""
    assigner: Callable[[], Callable[[State, str], Awaitable[KindAssignment | None]]]
    """Gives each session the function that computes a node's assignments (None: send nothing).

    The session sends no other message while that function waits, so it may do so only rarely.
    """
    reports: Sequence[ReportKind[Any]]
    """Reports that wait together are committed in this order."""


class Exchange:
    """The assignments and reports of one kind in one session."""

    def __init__(self, kind: AssignmentKind, node_id: str, state: Callable[[], State]) -> None:
        self._node_id, self._state = node_id, state
        self._report_kinds = {one.message: one for one in kind.reports}
        self._assign = kind.assigner()
        self._sent: KindAssignment | None = None
        self._reports: dict[type, object] = {}
        self._has_reports = asyncio.Event()

    async def changes(self) -> list[KindAssignment]:
        """The node's assignments, if they differ from those that were sent last."""
        message = await self._assign(self._state(), self._node_id)
        if message is None or message == self._sent:
            return []
        self._sent = message
        return [message]

    def accepts(self, message: object) -> bool:
        """Whether the message is a report of this kind."""
        return type(message) in self._report_kinds

    def take(self, report: object) -> bool:
        """Queues a report of this kind; returns False if it is too long."""
        kind = self._report_kinds[type(report)]
        if kind.entries(report) > kind.entries_max:
            return False
        self._reports[kind.message] = report
        self._has_reports.set()
        return True

    async def commit_reports(
        self, write: Callable[[Sequence[StatusUpdate]], Awaitable[None]], clock: Clock
    ) -> Never:
        """Commits the latest reports, until cancelled."""
        tokens = TokenBucket(UPDATES_BURST, UPDATES_PER_SECOND)
        while True:
            await self._has_reports.wait()
            self._has_reports.clear()
            # All at once: a report that arrives during a write must not overtake an earlier one.
            reports, self._reports, cost = self._reports, {}, 1
            for kind in self._report_kinds.values():
                if (report := reports.get(kind.message)) is not None:
                    updates = kind.updates(self._state(), self._node_id, report)
                    await write(updates)
                    cost += len(updates) + kind.entries(report) // ENTRIES_PER_UPDATE
            if seconds := tokens.reserve(cost, clock.monotonic()):
                await clock.sleep(seconds)
