"""Keeps the OOM scores of containers in line with their memory usage, and explains a kill.

A node without tasks changes no score, as in Docker. Beside tasks, standalone containers are ranked too: at 0 they
would outlast every task.
"""

import asyncio
import logging
import os
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final, Never

from common.aio.doorbell import Doorbell
from common.model.stack import STACK_LABEL
from common.system.clock import Clock
from worker.containers.oom_order import KILLED_FIRST, Rank, rank_of, scores_of, write_order
from worker.containers.record import SERVICE_ID_LABEL, SERVICE_NAME_LABEL, Container, OomCause
from worker.kernel.cgroup import memory
from worker.kernel.cgroup.interface import read_text, write_text

if TYPE_CHECKING:
    from worker.kernel.cgroup.interface import Cgroups

log = logging.getLogger("swarmd.containers")

INTERVAL_SECONDS_MIN: Final = 1.0
INTERVAL_SECONDS_MAX: Final = 15.0
GROWTH_BYTES_PER_SECOND: Final = 256 << 20
"""The next measurement comes before a leak of this rate has used up the available memory."""
CPU_SHARE_MAX: Final = 0.005
"""A node with many processes measures less often."""


class OomScores:
    """Stores nothing, so it also ranks the containers that an earlier daemon has started."""

    def __init__(
        self,
        containers: Callable[[], Sequence[Container]],
        cgroups: "Callable[[], Cgroups]",
        clock: Clock,
        proc: str = "/proc",
    ) -> None:
        self._containers, self._cgroups, self._clock, self._proc = containers, cgroups, clock, proc
        self._started = Doorbell(clock)
        self._scores = scores_of((), daemon_bytes=0, total_bytes=1)
        self._used: dict[str, int] = {}
        """By container, at the last measurement; empty without tasks."""
        self._ranks: dict[str, Rank] = {}
        self._has_warned = False

    def started(self, container: Container) -> None:
        """Gives a new container its score without waiting for a measurement."""
        if container.config.task_id or self._used:
            if (rank := rank_of(container, 0)) is not None:
                self._ranks[container.id] = rank
                self._apply(container.id, self._scores[rank])
            self._started.ring()

    async def run(self) -> Never:
        """Measures while the node has tasks."""
        while True:
            running = self._running()
            if not any(container.config.task_id for container in running):
                self._used, self._ranks = {}, {}
                await self._started.wait()
                continue
            try:
                seconds = await asyncio.to_thread(self.adjust, running)
            except OSError as error:
                self._warn(error)
                seconds = INTERVAL_SECONDS_MAX, INTERVAL_SECONDS_MAX
            earliest, latest = (min(wait, INTERVAL_SECONDS_MAX) for wait in seconds)
            allowed_at = self._clock.monotonic() + earliest
            await self._started.wait(latest)
            await self._clock.sleep(max(allowed_at - self._clock.monotonic(), 0))

    def adjust(self, running: Sequence[Container]) -> tuple[float, float]:
        """Measures and sets the scores; returns the least and the most seconds until the next time. Blocks."""
        began = time.thread_time()
        used = {container.id: memory.used_bytes(self._group(container.id)) for container in running}
        total, available = self._total_and_available()
        ranks = {
            container.id: rank
            for container in running
            if (rank := rank_of(container, used[container.id])) is not None
        }
        own = int(read_text(f"{self._proc}/self/statm").split()[1]) * os.sysconf("SC_PAGE_SIZE")
        scores = scores_of(
            ((rank, used[key]) for key, rank in ranks.items()),
            explicit=[container.config.spec.oom_score_adj for container in running],
            daemon_bytes=own,
            total_bytes=total,
        )
        changes = [
            (write_order(self._scores[self._ranks.get(key, rank)], scores[rank]), key, scores[rank])
            for key, rank in ranks.items()
        ]
        for _, container_id, score in sorted(changes):
            self._apply(container_id, score)
        self._used, self._ranks, self._scores = used, ranks, scores
        pause = (time.thread_time() - began) / CPU_SHARE_MAX
        return max(pause, INTERVAL_SECONDS_MIN), available / GROWTH_BYTES_PER_SECOND

    async def cause(self, victim: Container) -> OomCause | None:
        """What has run out, if that can be read. Call it before the victim's cgroup is removed."""
        try:
            return await asyncio.to_thread(self._cause, victim, self._running())
        except OSError as error:
            log.warning("cannot tell why %s ran out of memory: %s", victim.config.name, error)
            return None

    def _cause(self, victim: Container, running: Sequence[Container]) -> OomCause:
        limit = victim.config.resources.limits.memory_bytes
        if limit and memory.has_hit_limit(self._group(victim.id)):
            return OomCause(limit_bytes=limit)
        # Containers first: what the victim frees between the readings would otherwise count as outside.
        used = {container.id: memory.used_bytes(self._group(container.id)) for container in running}
        total, available = self._total_and_available()
        outside = total - available - sum(used.values())
        for container_id in filter(self._cgroups().oom_kills, used):
            # Nothing was available at the kill, so what is available now comes from the killed processes.
            before = used[container_id] + available
            peak = memory.peak_bytes(self._group(container_id)) or self._used.get(container_id)
            used[container_id] = min(before, peak or before)
        largest = max(running, key=lambda container: used[container.id], default=victim)
        if outside > used.get(largest.id, 0):
            return OomCause()
        config = largest.config
        log.warning(
            "the host ran out of memory",
            extra={"killed": victim.config.name, "largest_user": config.name},
        )
        if not config.task_id:
            return OomCause(name=config.name)
        return OomCause(
            name=config.labels.get(SERVICE_NAME_LABEL, ""),
            service_id=config.labels.get(SERVICE_ID_LABEL, ""),
            stack=config.spec.labels.get(STACK_LABEL, ""),
        )

    def _apply(self, container_id: str, score: int) -> None:
        try:
            for pid in self._cgroups().processes(container_id):
                _set_score(f"{self._proc}/{pid}/oom_score_adj", score)
        except OSError as error:
            self._warn(error)

    def _warn(self, error: OSError) -> None:
        if not self._has_warned:
            log.warning("cannot set the OOM scores of containers: %s", error)
        self._has_warned = True

    def _running(self) -> list[Container]:
        return [container for container in self._containers() if container.has_process]

    def _group(self, container_id: str) -> str:
        return self._cgroups().place("memory", container_id)

    def _total_and_available(self) -> tuple[int, int]:
        return memory.total_and_available(self._group("any").rpartition("/")[0], self._proc)


def _set_score(path: str, score: int) -> None:
    """A process keeps a negative score, for which it needed a capability, and the highest one."""
    try:
        present = int(read_text(path))
        if present != score and 0 <= present < KILLED_FIRST:
            write_text(path, str(score))
    except (FileNotFoundError, ProcessLookupError):  # it has just ended
        return
