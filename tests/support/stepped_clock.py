"""A host whose wall clock can be set, and that can reboot."""

from tests.support.fake_clock import FakeClock

YEAR = 365 * 24 * 3600.0


class SteppedClock(FakeClock):
    """A ``Clock`` and a ``BootClock``. Only the wall clock is off by ``error``."""

    error = 0.0
    _booted_at = 0.0

    def now(self) -> float:
        return self.monotonic() + self.error

    def seconds(self) -> float:
        return self.monotonic() - self._booted_at

    def boot_id(self) -> str:
        return str(self._booted_at)

    def reboot(self) -> None:
        self._booted_at = self.monotonic()
