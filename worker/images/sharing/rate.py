"""Limits how many bytes a second this node gives to others."""

from typing import Final

from common.errors import InvalidInputError
from common.system.clock import Clock
from common.text.numbers import size_bytes

DEFAULT_RATE: Final = "100MB"
BURST_SECONDS: Final = 0.05


def bytes_per_second(text: str) -> int:
    """Reads a rate, "100MB" or "100MB/s"; "0" is no limit.

    Raises:
        InvalidInputError: it is none.
    """
    rate = size_bytes(text.strip().lower().removesuffix("/s"), base=1000)
    if rate is None or (rate == 0 and "." in text):  # "0.5" must not turn the limit off
        raise InvalidInputError(
            f"invalid share-rate {text!r}",
            hint="use bytes per second, such as 100MB, or 0 for no limit",
        )
    return rate


class ShareRate:
    """A rate that all readers share."""

    def __init__(self, bytes_per_second: int, clock: Clock) -> None:
        """0 is no limit."""
        self._bytes_per_second, self._clock = bytes_per_second, clock
        self.given_bytes = 0
        """What went to others since swarmd started."""
        self._free_at = 0.0
        """When everything that was let through will have been within the rate."""

    async def take(self, count: int) -> None:
        """Waits until so many bytes may go."""
        self.given_bytes += count
        rate = self._bytes_per_second
        if not rate:
            return
        now = self._clock.monotonic()
        self._free_at = max(self._free_at, now - BURST_SECONDS) + count / rate
        if self._free_at > now:
            await self._clock.sleep(self._free_at - now)
