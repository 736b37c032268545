"""Reports the load of the services that the leader asks for, and the requests that wait for a sleeping one."""

import asyncio
from collections.abc import Awaitable, Callable, Collection
from dataclasses import replace
from typing import Final, Never, Protocol

from common.aio.doorbell import Doorbell
from common.protocol.channel import Channel
from common.protocol.load_messages import (
    LOAD_ENTRIES_MAX,
    REPORT_SECONDS,
    LoadReport,
    MeasureLoad,
    RequestsHeld,
    TaskCpu,
)
from common.system.clock import Clock

QUEUED_PAUSE_SECONDS: Final = 0.05
"""Between two reports of queued requests, to stay below the dispatcher's rate limit."""
_NOTHING: Final = MeasureLoad()

CpuOf = Callable[[Collection[str]], Awaitable[tuple[TaskCpu, ...]]]
"""The CPU use of the local tasks of some services since the previous call."""


class Requests(Protocol):
    """The node's router, if it has one (``worker.dataplane.routes``)."""

    on_queued: Callable[[], None]

    def queued_services(self) -> Collection[str]:
        """The ids of the services whose requests wait for a task."""
        ...

    async def measure(self, wanted: MeasureLoad) -> LoadReport:
        """The traffic, and the responses since the previous call."""
        ...


class LoadReporter:
    """Implements ``AssignmentHandler``. It has no timer while nothing is measured or held."""

    messages = (MeasureLoad,)

    def __init__(self, requests: Requests, cpu_of: CpuOf, clock: Clock) -> None:
        self._requests, self._cpu_of, self._clock = requests, cpu_of, clock
        self._wanted = _NOTHING
        self._assigned, self._queued = Doorbell(clock), Doorbell(clock)
        requests.on_queued = self._queued.ring

    def handle(self, message: MeasureLoad) -> None:
        """A service may just have fallen asleep, so queued requests are reported again."""
        self._wanted = message
        self._assigned.ring()
        self._queued.ring()

    async def run(self) -> Never:
        """Nothing is measured without a session."""
        await asyncio.Event().wait()
        raise AssertionError("it runs until it is cancelled")

    async def report(self, channel: Channel) -> Never:
        """Sends both kinds of reports, from the first assignment on."""
        await self._assigned.wait()
        async with asyncio.TaskGroup() as group:
            group.create_task(self._report_queued(channel))
            group.create_task(self._report_load(channel))
        raise AssertionError("they run until they are cancelled")

    def end_session(self) -> None:
        """The next leader says again what it wants."""
        self._wanted, self._assigned = _NOTHING, Doorbell(self._clock)

    async def _report_queued(self, channel: Channel) -> Never:
        while True:
            if queued := tuple(self._requests.queued_services()):
                await channel.send(RequestsHeld(service_ids=queued[:LOAD_ENTRIES_MAX]))
                await self._clock.sleep(QUEUED_PAUSE_SECONDS)
            await self._queued.wait(REPORT_SECONDS if queued else None)

    async def _report_load(self, channel: Channel) -> Never:
        while True:
            await self._measure()  # discards what has accumulated while nothing was reported
            while self._wanted != _NOTHING:
                await self._clock.sleep(REPORT_SECONDS)
                if (report := await self._measure()) != LoadReport():
                    await channel.send(report)
            await self._assigned.wait()

    async def _measure(self) -> LoadReport:
        cpu = await self._cpu_of(frozenset(self._wanted.cpu))
        return replace(await self._requests.measure(self._wanted), cpu=cpu[:LOAD_ENTRIES_MAX])
