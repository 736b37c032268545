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
