"""A wake-up signal with a timeout, for loops that re-evaluate their whole input."""

import asyncio

from common.system.clock import Clock


class Doorbell:
    """Wakes one waiting task. A signal without a waiting task is remembered."""

    def __init__(self, clock: Clock) -> None:
        self._clock, self._rung = clock, asyncio.Event()

    def ring(self) -> None:
        """Wakes the waiting task, or makes the next ``wait`` return at once."""
        self._rung.set()

    @property
    def is_rung(self) -> bool:
        """Whether the next ``wait`` returns at once."""
        return self._rung.is_set()

    async def wait(self, seconds_max: float | None = None) -> None:
        """Waits for a signal, at most this long."""
        if seconds_max is None:
            await self._rung.wait()
        elif not self._rung.is_set():
            await self._wait(seconds_max)
        self._rung.clear()

    async def _wait(self, seconds: float) -> None:
        loop = asyncio.get_running_loop()
        ring = loop.create_task(self._rung.wait())
        sleep = loop.create_task(self._clock.sleep(seconds))
        try:
            await asyncio.wait((ring, sleep), return_when=asyncio.FIRST_COMPLETED)
        finally:
            ring.cancel()
            sleep.cancel()
