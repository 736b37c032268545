"""Repeats the host checks that the leader assigns, and reports changes."""

import asyncio
from functools import partial
from typing import Final, Never

from common.aio.doorbell import Doorbell
from common.model.host_checks import CheckResult, HostCheck
from common.protocol.channel import Channel
from common.protocol.host_messages import CheckHost, HostResults
from common.system.clock import Clock
from worker.agent.disk import in_own_thread

INTERVAL_SECONDS: Final = 5.0
ANSWER_SECONDS_MAX: Final = 5.0
HUNG_MAX: Final = 64
"""Threads that wait for a mount. With so many, no further check starts."""


class HostChecker:
    """Implements ``AssignmentHandler``."""

    messages = (CheckHost,)

    def __init__(self, clock: Clock) -> None:
        self._clock, self._changed, self._found = clock, Doorbell(clock), Doorbell(clock)
        self._report: HostResults | None = None
        self._assigned: CheckHost | None = None
        self._running: dict[HostCheck, asyncio.Task[CheckResult]] = {}

    def handle(self, message: CheckHost) -> None:
        """Replaces the checks."""
        self._assigned, self._report = message, None
        self._changed.ring()

    async def run(self) -> Never:
        """Has no timer while there are no checks."""
        async with asyncio.TaskGroup() as group:
            while True:
                if assigned := self._assigned:
                    results = {
                        check.key: await self._find(check, group) for check in assigned.checks
                    }
                    self._note(HostResults(results=results))
                await self._changed.wait(INTERVAL_SECONDS if assigned and assigned.checks else None)

    def _note(self, report: HostResults) -> None:
        """The session may have ended during the checks."""
        if self._assigned is not None and report != self._report:
            self._report = report
            self._found.ring()

    async def report(self, channel: Channel) -> Never:
        """Sends the results after each assignment and each change."""
        while True:
            await self._found.wait()
            if self._report:
                await channel.send(self._report)

    def end_session(self) -> None:
        """The next leader may not know these reports."""
        self._assigned = self._report = None

    async def _find(self, check: HostCheck, group: asyncio.TaskGroup) -> CheckResult:
        """A check that hangs gets no second thread."""
        from worker.agent.host_probes import probe  # noqa: PLC0415 - only with protection

        self._running = {key: task for key, task in self._running.items() if not task.done()}
        if check in self._running or len(self._running) >= HUNG_MAX:
            return CheckResult.UNREADABLE
        answered = Doorbell(self._clock)
        task = self._running[check] = group.create_task(in_own_thread(partial(probe, check)))
        task.add_done_callback(lambda _: answered.ring())
        await answered.wait(ANSWER_SECONDS_MAX)
        return task.result() if task.done() else CheckResult.UNREADABLE
