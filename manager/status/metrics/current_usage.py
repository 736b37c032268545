"""The latest usage of all nodes: a cache that all clients share, refreshed only while one of them asks."""

import asyncio
import math
from collections.abc import Callable, Collection, Coroutine, Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from common.aio.gather import gather_all
from common.errors import UnavailableError
from common.metrics.reports import UsageReport
from common.metrics.series import INTERVAL_SECONDS
from common.model.node import Node
from common.system.clock import Clock
from manager.status.metrics.node_reports import NodeReports, why_unavailable

WORKERS: Final = 8
NODES_BURST: Final = 100
NODES_PER_SECOND: Final = 50
"""Beyond the burst, so that a large swarm is refreshed less often instead of overloading the manager."""
RETRY_SECONDS: Final = 5.0
EXPIRY_SECONDS: Final = 60.0
"""An older result is not shown, unless a refresh of all nodes takes longer."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeUsage:
    """A report, or the reason why there is none. With neither, the node has not responded yet."""

    report: UsageReport | None = None
    error: str = ""
    sampled_at: float = 0.0
    """By the manager's clock."""
    due_at: float = -math.inf
    """The monotonic time at which the node has a new sample."""


class CurrentUsage:
    """Returns cached results at once, and refreshes outdated ones in the background."""

    def __init__(
        self,
        reports: NodeReports,
        spawn: Callable[[Coroutine[Any, Any, None]], object],
        clock: Clock,
    ) -> None:
        self._reports, self._spawn, self._clock = reports, spawn, clock
        self._known: dict[str, NodeUsage] = {}
        self._idle = asyncio.Event()
        self._idle.set()

    async def of(self, nodes: Collection[Node], seconds_max: float) -> dict[str, NodeUsage]:
        """By node id, for all nodes of the swarm. Waits at most ``seconds_max`` for those without a result."""
        now = self._clock.monotonic()
        oldest = now - EXPIRY_SECONDS - 2 * len(nodes) / NODES_PER_SECOND
        available = [node for node in nodes if not why_unavailable(node)]
        self._known = {
            node.id: known
            for node in available
            if (known := self._known.get(node.id)) is not None and known.due_at > oldest
        }
        unknown = NodeUsage()
        due = [node for node in available if self._known.get(node.id, unknown).due_at <= now]
        if due and self._idle.is_set():
            self._idle.clear()
            self._spawn(self._refresh(due))
        if len(self._known) < len(available):
            with suppress(TimeoutError):
                async with asyncio.timeout(seconds_max):
                    await self._idle.wait()
        return {
            node.id: self._known.get(node.id) or NodeUsage(error=why_unavailable(node))
            for node in nodes
        }

    async def _refresh(self, nodes: list[Node]) -> None:
        queue = enumerate(nodes)
        try:
            await gather_all(self._work(queue) for _ in range(WORKERS))
        finally:
            self._idle.set()

    async def _work(self, queue: Iterator[tuple[int, Node]]) -> None:
        for count, node in queue:
            if count >= NODES_BURST:
                await self._clock.sleep(WORKERS / NODES_PER_SECOND)
            usage = await self._request(node)
            self._known[node.id] = usage

    async def _request(self, node: Node) -> NodeUsage:
        clock = self._clock
        try:
            report = await self._reports.usage(node)
        except UnavailableError as error:
            return NodeUsage(error=str(error), due_at=clock.monotonic() + RETRY_SECONDS)
        age = report.age_seconds if 0 <= report.age_seconds < clock.now() else 0.0
        due_at = clock.monotonic() + max(INTERVAL_SECONDS - age, RETRY_SECONDS)
        return NodeUsage(report=report, sampled_at=clock.now() - age, due_at=due_at)
