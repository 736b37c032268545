"""Clocks that are passed as arguments; no other asynchronous code reads the system clock."""

import asyncio
import os
import time
from functools import cache
from pathlib import Path
from typing import Final, Protocol

LAB_BOOT_ID: Final = "SWARMD_LAB_BOOT_ID"
"""The environment variable with the boot ID of a lab host, which shares the machine's kernel."""
_BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")
_EARLY_SECONDS: Final = 0.005
"""The event loop rounds its timers, so one may fire just before its tick."""


class Clock(Protocol):
    """Wall-clock time, monotonic time and sleeping."""

    def now(self) -> float:
        """Seconds since the epoch, for timestamps."""
        ...

    def monotonic(self) -> float:
        """Monotonic seconds, for measuring durations."""
        ...

    async def sleep(self, seconds: float) -> None:
        """Waits."""
        ...


def until_tick(clock: Clock, period: float) -> float:
    """The seconds until the next multiple of the period, so that periodic tasks share one wake-up."""
    left = period - clock.monotonic() % period
    return left if left > _EARLY_SECONDS else left + period


class SystemClock:
    """The system clock."""

    def now(self) -> float:
        """Seconds since the epoch."""
        return time.time()

    def monotonic(self) -> float:
        """Monotonic seconds."""
        return time.monotonic()

    async def sleep(self, seconds: float) -> None:
        """Waits on the running loop."""
        await asyncio.sleep(seconds)


class BootClock(Protocol):
    """Time since boot, including suspension: comparable between processes until the next reboot."""

    def seconds(self) -> float:
        """Seconds since the machine was started."""
        ...

    def boot_id(self) -> str:
        """Identifies the current boot."""
        ...


class SystemBootClock:
    """The kernel's boot clock (CLOCK_BOOTTIME)."""

    def seconds(self) -> float:
        """Seconds since the machine was started, suspension included."""
        return time.clock_gettime(time.CLOCK_BOOTTIME)

    def boot_id(self) -> str:
        """The kernel's boot id."""
        return _boot_id()


@cache
def _boot_id() -> str:
    return os.environ.get(LAB_BOOT_ID) or _BOOT_ID.read_text().strip()
