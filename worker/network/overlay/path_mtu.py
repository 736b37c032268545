"""Pure: path MTU discovery by probes, which needs no ICMP (after RFC 8899). Sizes are those of packets in the overlay.

Silence proves nothing. Each large probe is followed by a control of a size that is known to pass, and the MTU shrinks
only if many controls return while no larger probe does. Loss hits both alike, so at any rate of loss the chance of that
is about ``2 ** -CONTROLS_MIN``.
"""

from dataclasses import dataclass
from typing import Final

BASE_MTU: Final = 1024
"""Assumed until a path is measured, and the lowest result, whatever a peer answers."""
SMALL: Final = 0
"""Stands for the size of a probe without padding."""
CONTROLS_MIN: Final = 32
PAIRS_PER_STEP: Final = 8
SILENT_STEPS_MAX: Final = 5
STEPS_MAX: Final = 50


@dataclass(slots=True, kw_only=True)
class MtuSearch:
    """One measurement. It takes a single step if the path has not changed."""

    full: int
    """What this node's own link allows."""
    expected: int
    _passed: int | None = None
    _controls: int = 0
    _steps: int = 0

    def step(self) -> list[int]:
        """The sizes to send next, in this order."""
        self._steps += 1
        if self._passed is None:
            return sorted({min(self.expected + 1, self.full), self.expected, SMALL}, reverse=True)
        low = max(self._passed, min(BASE_MTU, self.full) - 1)
        # Sizes are spread while the search advances. Then all evidence is about the next byte.
        spread = 1 if self._controls else self.full - low
        sizes = [self.expected] if self.expected > low else []
        for pair in range(PAIRS_PER_STEP):
            sizes += (low + round(spread ** (pair / (PAIRS_PER_STEP - 1))), self._passed)
        return sizes

    def answered(self, size: int) -> None:
        """A probe of this size has returned."""
        if self._passed is None or size > self._passed:
            self._passed, self._controls = size, 0
        elif size == self._passed:
            self._controls += 1

    @property
    def result(self) -> int | None:
        """The MTU, once it is known."""
        if self._passed in (self.full, self.expected) or self._controls >= CONTROLS_MIN:
            return min(max(self._passed or 0, BASE_MTU), self.full)
        return None

    @property
    def has_expired(self) -> bool:
        """Whether it should end without a result."""
        return self._steps >= (SILENT_STEPS_MAX if self._passed is None else STEPS_MAX)
