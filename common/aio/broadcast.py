"""A change notification for any number of tasks, each of which waits for a condition of its own."""

import asyncio
from collections.abc import Callable

from common.aio.gather import run_alongside
from common.system.clock import Clock


class Broadcast:
    """A condition variable without a lock."""

    def __init__(self, clock: Clock) -> None:
        self._clock, self._next = clock, asyncio.Event()
        self.count = 0
        """The number of notifications so far."""

    def notify(self) -> None:
        """Makes all waiting tasks check their conditions."""
        self.count += 1
        self._next.set()
        self._next = asyncio.Event()

    async def until(self, condition: Callable[[], bool], seconds_max: float | None = None) -> bool:
        """Waits until the condition holds; returns False if the time has passed first."""
        if seconds_max is None or condition():
            while not condition():
                await self._next.wait()
            return True
        is_over = False

        async def time_out() -> None:
            nonlocal is_over
            await self._clock.sleep(seconds_max)
            is_over = True
            self._next.set()  # wakes the waiting tasks without counting as a change
            self._next = asyncio.Event()

        async with run_alongside(time_out()):
            await self.until(lambda: is_over or condition())
        return condition()

    async def after(self, count: int, seconds_max: float | None = None) -> bool:
        """Waits for a notification after the one with this count; returns False if the time has passed first."""
        return await self.until(lambda: self.count != count, seconds_max)
