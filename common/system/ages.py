"""Ages by the boot clock, for everything that a node deletes by age.

A wall-clock timestamp only identifies an event here. Its age is how long the host has run since the timestamp was first
seen. That is a lower bound, whatever the wall clock does: it omits the time in which the host was off, and what a
reboot or a lost file has made unknown. So it proves that something is old, and never that something is recent.
"""

import asyncio
import logging
import math
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Final

from common.encoding.codec import decode, encode
from common.errors import SwarmdError
from common.system.clock import BootClock, SystemBootClock
from common.system.files import replace_durably

SAVE_SECONDS: Final = 600.0
"""The least time between two writes of the file, and so what a reboot may take off an age."""
_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Stored:
    boot_id: str
    saved_at: float
    """By the clock of that boot, like ``seen_at``."""
    timestamps: tuple[float, ...]
    seen_at: tuple[float, ...]


class Ages:
    """The ages of a set of timestamps. A file carries them across restarts and reboots."""

    def __init__(self, path: Path, clock: BootClock | None = None) -> None:
        self.path, self._clock = path, clock or SystemBootClock()
        self._saved_at = -math.inf

    def of(self, *timestamps: float) -> float:
        """The age of the latest of these events. It starts counting for those that are new."""
        now = self._clock.seconds()
        return now - max(self._seen_at.setdefault(timestamp, now) for timestamp in timestamps)

    async def track(self, timestamps: Iterable[float]) -> dict[float, float]:
        """Returns the ages of these, and forgets all others. Time counts across a reboot only up to the last call."""
        now, before = self._clock.seconds(), self._seen_at
        self._seen_at = {timestamp: before.get(timestamp, now) for timestamp in timestamps}
        ages = {timestamp: now - seen_at for timestamp, seen_at in self._seen_at.items()}
        try:
            if before and not ages:
                await asyncio.to_thread(self.path.unlink, missing_ok=True)
            elif ages and now >= self._saved_at + SAVE_SECONDS:
                await self._save(now)
        except (SwarmdError, OSError) as error:  # a full disk must not stop the deletions
            _log.warning("cannot write %s: %s", self.path, error)
        return ages

    async def _save(self, now: float) -> None:
        self._saved_at = now
        stored = _Stored(
            boot_id=self._clock.boot_id(),
            saved_at=now,
            timestamps=tuple(self._seen_at),
            seen_at=tuple(self._seen_at.values()),
        )
        await asyncio.to_thread(replace_durably, self.path, encode(stored))

    @cached_property
    def _seen_at(self) -> dict[float, float]:
        """By the clock of this boot; negative for those of an earlier one."""
        try:
            stored = decode(_Stored, self.path.read_bytes())
            shift = 0.0 if stored.boot_id == self._clock.boot_id() else stored.saved_at
            pairs = zip(stored.timestamps, stored.seen_at, strict=True)
            return {timestamp: at - shift for timestamp, at in pairs if math.isfinite(at - shift)}
        except FileNotFoundError:
            return {}
        except (SwarmdError, OSError, ValueError) as error:
            _log.warning("ignoring %s: %s", self.path, error)
            return {}
