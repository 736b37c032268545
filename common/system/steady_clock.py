"""A wall clock that ignores steps, for timers that start at a stored timestamp."""

from common.system.clock import Clock


class SteadyClock:
    """Reads the wall clock once, and then follows the monotonic one."""

    def __init__(self, clock: Clock) -> None:
        self._clock, self._offset = clock, clock.now() - clock.monotonic()

    def now(self) -> float:
        """What the wall clock would show if it had not been set since."""
        return self._clock.monotonic() + self._offset

    def stepped_seconds(self) -> float:
        """How far the wall clock has been set since; negative if back."""
        return self._clock.now() - self.now()
