"""Samples CPU, memory and network use every 15 seconds. It always runs, so it reads as few files as possible."""

import asyncio
import logging
import os
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple, Never

from common.metrics.series import INTERVAL_SECONDS, MISSING, Sample, plausible
from common.system.clock import Clock
from worker.containers.record import SERVICE_ID_LABEL, Container
from worker.metrics import procfs
from worker.metrics.history import History, Subject
from worker.runtime.usage import read_cpu_and_memory

if TYPE_CHECKING:
    from worker.kernel.cgroup.interface import Cgroups

RATE_SECONDS_MIN: Final = 0.5
"""A rate over a shorter time would be mostly noise."""
log = logging.getLogger("swarmd.metrics")


class Reading(NamedTuple):
    """The counters of a container or the host at a monotonic time."""

    at: float
    cpu_seconds: float
    memory: float
    received: float
    transmitted: float
    memory_limit: int = 0


_NO_READING: Final = Reading(MISSING, MISSING, MISSING, MISSING, MISSING)


def sample_between(before: Reading, after: Reading) -> Sample:
    """The rates between two readings, and the later one's memory. A counter that was reset has no rate. Pure."""
    elapsed = after.at - before.at
    seconds = elapsed if elapsed >= RATE_SECONDS_MIN else MISSING
    return (
        plausible((after.cpu_seconds - before.cpu_seconds) / seconds),
        after.memory,
        plausible((after.received - before.received) / seconds),
        plausible((after.transmitted - before.transmitted) / seconds),
    )


def has_own_network(container: Container) -> bool:
    """The traffic of a shared network namespace is counted for its owner."""
    network = container.config.network
    return network != "host" and not network.startswith("container:")


class Sampler:
    """Fills a ``History`` while ``run`` runs."""

    def __init__(
        self,
        containers: Callable[[], Sequence[Container]],
        cgroups: "Callable[[], Cgroups]",
        data_root: Path,
        clock: Clock,
    ) -> None:
        self.containers, self.cgroups, self.data_root = containers, cgroups, data_root
        self.history, self.uplinks = History(), procfs.Uplinks()
        self.space: os.statvfs_result | None = None
        """Of the data root. Only ``run`` reads it, so a disk that hangs blocks one thread."""
        self.device = 0
        self.host = _NO_READING
        """The latest reading."""
        self._clock = clock
        self._readings: dict[tuple[str, float], Reading] = {}
        """The latest ones, by container id and start time."""
        self._error = ""

    def running(self) -> list[Container]:
        """The containers that have processes."""
        return [container for container in self.containers() if container.has_process]

    @asynccontextmanager
    async def sampling(self) -> AsyncIterator[None]:
        """Samples while the context is open."""
        async with asyncio.TaskGroup() as group:
            task = group.create_task(self.run())
            yield
            task.cancel()

    async def run(self) -> Never:
        """Samples until cancelled. Intervals begin at the same time on all nodes, and ignore later clock changes."""
        clock = self._clock
        offset = clock.now() - clock.monotonic()
        interval = int(clock.now() // INTERVAL_SECONDS)
        await self.sample(None)
        while True:
            await clock.sleep(
                max((interval + 1) * INTERVAL_SECONDS - offset - clock.monotonic(), 0)
            )
            interval = max(interval + 1, int((clock.monotonic() + offset) // INTERVAL_SECONDS))
            await self.sample(interval)

    async def sample(self, interval: int | None) -> None:
        """Reads all counters, and records the interval that has just ended; None only starts the first one."""
        try:
            host, readings = await asyncio.to_thread(self._read_all, self.running())
        except (OSError, ValueError) as error:
            if str(error) != self._error:
                log.warning("cannot sample resource usage", extra={"reason": error})
            self._error, host, readings = str(error), _NO_READING, []
        if interval is not None:
            self.history.record(interval, sample_between(self.host, host), self._samples(readings))
        self.host = host
        self._readings = {(one.id, one.started_at): reading for one, reading in readings}

    async def peek(self, containers: Sequence[Container]) -> dict[Subject, Sample]:
        """The usage of containers since the latest sample or their start; it is not recorded."""
        return self._samples(await asyncio.to_thread(self.read_containers, containers))

    async def peek_host(self) -> Sample:
        """The usage of the host since the latest sample; it is not recorded."""
        return sample_between(self.host, await asyncio.to_thread(self._read_host))

    def _samples(self, readings: Iterable[tuple[Container, Reading]]) -> dict[Subject, Sample]:
        return {
            _subject(container, reading): sample_between(self._before(container), reading)
            for container, reading in readings
        }

    def _before(self, container: Container) -> Reading:
        """The previous reading; the counters of a new container started at zero."""
        if (known := self._readings.get((container.id, container.started_at))) is not None:
            return known
        age = self._clock.now() - container.started_at
        is_new = 0 <= age <= 2 * INTERVAL_SECONDS
        return Reading(self._clock.monotonic() - age, 0, 0, 0, 0) if is_new else _NO_READING

    def _read_all(
        self, containers: Sequence[Container]
    ) -> tuple[Reading, list[tuple[Container, Reading]]]:
        try:
            self.space, self.device = os.statvfs(self.data_root), self.data_root.stat().st_dev
        except OSError:
            self.space = None  # the agent reports a disk that fails
        return self._read_host(), self.read_containers(containers)

    def _read_host(self) -> Reading:
        times, memory = procfs.read_cpu_times(), procfs.read_memory()
        return Reading(
            self._clock.monotonic(),
            times.user + times.system,
            memory.total - memory.available,
            *_traffic(self.uplinks.read()),
            memory.total,
        )

    def read_containers(self, containers: Sequence[Container]) -> list[tuple[Container, Reading]]:
        """The counters of those that still run. It blocks."""
        found = []
        for container in containers:
            try:
                cpu_seconds, memory, limit = read_cpu_and_memory(self.cgroups(), container.id)
                traffic = (
                    _traffic(procfs.read_interfaces(container.pid))
                    if has_own_network(container)
                    else (MISSING, MISSING)
                )
            except OSError:
                continue  # it has just ended
            reading = Reading(self._clock.monotonic(), cpu_seconds, memory, *traffic, limit)
            found.append((container, reading))
        return found


def _traffic(interfaces: procfs.Interfaces) -> tuple[float, float]:
    return (
        sum(counters[procfs.RECEIVED] for counters in interfaces.values()),
        sum(counters[procfs.TRANSMITTED] for counters in interfaces.values()),
    )


def _subject(container: Container, reading: Reading) -> Subject:
    config = container.config
    return Subject(
        id=container.id,
        name=config.name,
        task_id=config.task_id,
        service_id=config.labels.get(SERVICE_ID_LABEL, "") if config.task_id else "",
        memory_limit=reading.memory_limit,
    )
