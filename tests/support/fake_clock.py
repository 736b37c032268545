"""Time that passes only when a test says so."""

import asyncio
import heapq
import threading
from itertools import count

TURNS = 50
"""Turns of the event loop that everything due gets to settle in."""


async def settle(turns: int = TURNS) -> None:
    """Lets everything that can run do so."""
    loop = asyncio.get_running_loop()
    for _ in range(turns):
        await asyncio.sleep(0)
        if _is_at_rest(loop):
            return


def _is_at_rest(loop: asyncio.AbstractEventLoop) -> bool:
    """Whether further turns would do nothing: no callback is ready, and no timer, thread or socket can add one."""
    return (
        isinstance(loop, asyncio.SelectorEventLoop)
        and not (loop._ready or loop._scheduled)
        and threading.active_count() == 1
        and len(loop._selector.get_map()) == 1  # its own wakeup socket
    )


async def _settle_until_idle() -> None:
    """Like ``settle``, but stops when nothing else is ready: simulations do this for every sleeping task that wakes."""
    ready = asyncio.get_running_loop()._ready
    was_idle = False
    for _ in range(TURNS):
        await asyncio.sleep(0)
        if (
            was_idle and not ready
        ):  # twice, because what a turn writes to a socket is read in the next
            return
        was_idle = not ready


class FakeClock:
    """A ``common.system.clock.Clock``: ``await clock.advance(25)`` instead of sleeping."""

    def __init__(self, now: float = 1_000.0) -> None:
        self._now = now
        self._order = count()
        self._timers: list[tuple[float, int, asyncio.Future[None]]] = []

    def now(self) -> float:
        return self._now

    def monotonic(self) -> float:
        return self._now

    async def sleep(self, seconds: float) -> None:
        if seconds <= 0:
            await asyncio.sleep(0)
            return
        woken: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        heapq.heappush(self._timers, (self._now + seconds, next(self._order), woken))
        await woken

    @property
    def next_at(self) -> float | None:
        """When the next sleeping task wakes."""
        while self._timers and self._timers[0][2].done():
            heapq.heappop(self._timers)
        return self._timers[0][0] if self._timers else None

    def skip(self, seconds: float) -> None:
        """Time passes while nothing of this process runs: who should have woken meanwhile does so too late."""
        self._now += seconds

    async def advance(self, seconds: float) -> None:
        """Lets time pass, waking each sleeping task at its moment and letting its consequences settle."""
        await settle()
        until = self._now + seconds
        while (next_at := self.next_at) is not None and next_at <= until:
            self._now = max(self._now, next_at)
            heapq.heappop(self._timers)[2].set_result(None)
            await _settle_until_idle()
        self._now = until
        await settle()


class FakeBootClock:
    """A ``system.clock.BootClock`` of a machine whose clock may differ from others, and that may be started again."""

    def __init__(self, clock: FakeClock, *, ahead: float = 0.0, rate: float = 1.0) -> None:
        self._clock, self._ahead, self._rate = clock, ahead, rate
        self.boots = 1

    def seconds(self) -> float:
        return self._ahead + self._clock.monotonic() * self._rate

    def boot_id(self) -> str:
        return f"boot {self.boots}"


class HastyClock(FakeClock):
    """Time that passes at once when something waits for it; ``slept`` tells how long each wait would have taken."""

    def __init__(self, now: float = 1_000.0) -> None:
        super().__init__(now)
        self.slept: list[float] = []

    async def sleep(self, seconds: float) -> None:
        self.slept.append(seconds)
        self.skip(seconds)
        await asyncio.sleep(0)
