"""Time for synchronous programs: the command line and the lab (``common.system.clock`` would import asyncio)."""

import time


def now() -> float:
    """Seconds since the epoch."""
    return time.time()


class Stopwatch:
    """Measures and waits; tests replace it to wait without sleeping."""

    def read(self) -> float:
        """Monotonic seconds."""
        return time.monotonic()

    def sleep(self, seconds: float) -> None:
        """Sleeps."""
        time.sleep(seconds)
