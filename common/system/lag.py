"""Event loop lag: how slow this process is, and how much longer timeouts have to be for that.

A starved process misses its own deadlines and those of its peers. If they then reconnect, elect or reschedule, it has
even more to do. So, as with local health in Lifeguard, each process measures its lag, and tells its peers the
resulting *allowance*. Both add it to their timeouts. It is zero on a healthy machine.
"""

from typing import Final, Never

from common.system.clock import Clock

NORMAL_SECONDS: Final = 0.1
"""Lag that the ordinary timeouts cover."""
_NEGLIGIBLE_SECONDS: Final = 0.005
DECAY_PER_SECOND: Final = 0.04
DECAY_SHARE_PER_SECOND: Final = 0.1
"""How fast the lag falls while the process is on time: by the larger of the two."""
TURNS: Final = 10
"""The turns of a lagging event loop that a peer allows for."""
ALLOWANCE_SECONDS_MAX: Final = 20.0
_LAG_SECONDS_MAX: Final = NORMAL_SECONDS + ALLOWANCE_SECONDS_MAX / TURNS
PROBE_SECONDS: Final = 1.0
PROBE_SECONDS_MIN: Final = 0.1
"""Between two measurements, while there is lag."""


def bounded_allowance(seconds: float) -> float:
    """Limits an allowance, also one that a peer has sent."""
    return min(seconds, ALLOWANCE_SECONDS_MAX) if seconds > 0.0 else 0.0


class Lag:
    """The recent peak of the delays of one event loop."""

    def __init__(self) -> None:
        self._seconds = 0.0
        self._noted_at = -float("inf")
        self.allowance_seconds = 0.0
        """What to add to the timeouts of exchanges with this process."""

    def note(self, due: float, now: float) -> None:
        """Records that a callback ran at ``now`` instead of ``due``. A stall counts once, for the first to note it."""
        if now - due < _NEGLIGIBLE_SECONDS and not self._seconds:  # each Raft turn calls this
            self._noted_at = now
            return
        late = max(0.0, now - max(due, self._noted_at))
        on_time = max(0.0, now - late - self._noted_at)
        decay = max(DECAY_PER_SECOND, DECAY_SHARE_PER_SECOND * self._seconds)
        before = max(0.0, self._seconds - decay * on_time)
        # One delay at most doubles the lag: a process that was suspended once is not overloaded.
        highest = min(before + max(before, NORMAL_SECONDS), _LAG_SECONDS_MAX)
        self._seconds, self._noted_at = max(before, min(late, highest)), now
        self.allowance_seconds = bounded_allowance(TURNS * (self._seconds - NORMAL_SECONDS))

    async def measure(self, clock: Clock) -> Never:
        """Measures how late a timer fires, until it is cancelled."""
        try:
            while True:
                pause = PROBE_SECONDS_MIN if self._seconds > NORMAL_SECONDS / 2 else PROBE_SECONDS
                due = clock.monotonic() + pause
                await clock.sleep(pause)
                self.note(due, clock.monotonic())
        finally:  # Nothing would let it fall any more.
            self._seconds = self.allowance_seconds = 0.0
