"""The CPU use of the tasks of autoscaled services, at shorter intervals than the history has."""

import asyncio
import math
from collections.abc import Collection

from common.protocol.load_messages import TaskCpu
from common.system.clock import Clock
from worker.containers.record import SERVICE_ID_LABEL, Container
from worker.metrics.sampler import Reading, Sampler, sample_between


class CpuMeter:
    """Remembers one reading of each task."""

    def __init__(self, sampler: Sampler, clock: Clock) -> None:
        self._sampler, self._clock = sampler, clock
        self._readings: dict[str, Reading] = {}

    async def measure(self, service_ids: Collection[str]) -> tuple[TaskCpu, ...]:
        """Since the previous call; a task that is new since then is left out, and so is one in its start period."""
        containers = [
            one
            for one in self._sampler.running()
            if not _is_starting(one, self._clock.now())
            if one.config.task_id and one.config.labels.get(SERVICE_ID_LABEL) in service_ids
        ]
        found = (
            await asyncio.to_thread(self._sampler.read_containers, containers) if containers else []
        )
        before, self._readings = (
            self._readings,
            {one.config.task_id: reading for one, reading in found},
        )
        uses = (
            TaskCpu(task_id=task_id, cores=sample_between(before[task_id], reading)[0])
            for task_id, reading in self._readings.items()
            if task_id in before
        )
        return tuple(one for one in uses if not math.isnan(one.cores))


def _is_starting(container: Container, now: float) -> bool:
    """Also once it is healthy: a program may keep warming up. Only the node knows a start period of the image."""
    check = container.healthcheck
    return check is not None and 0 <= now - container.started_at < check.start_period_seconds
