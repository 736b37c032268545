"""Changes of tags that the managers have not stored yet. The image index holds them, so they survive a crash."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final, Self

from common.system.clock import Clock, SystemBootClock

PENDING_MAX: Final = 1_000
"""The oldest are dropped beyond this: a node outside of a swarm never reports any."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PendingTag:
    """The latest change of a tag."""

    at: float
    digest: str = ""
    """Of the manifest of its image; "": the tag was removed, or replaced by a pull."""
    is_pushed: bool = False
    boot_id: str = ""
    monotonic_at: float = 0.0

    @classmethod
    def now(cls, clock: Clock, digest: str, *, is_pushed: bool = False) -> Self:
        """A tag that is being set."""
        boot_id, since_boot = SystemBootClock().boot_id(), clock.monotonic()
        return cls(
            at=clock.now(),
            digest=digest,
            is_pushed=is_pushed,
            boot_id=boot_id,
            monotonic_at=since_boot,
        )

    def age(self, clock: Clock) -> float:
        """Only across a reboot does it depend on the wall clock."""
        if self.boot_id == SystemBootClock().boot_id():
            return clock.monotonic() - self.monotonic_at
        return clock.now() - self.at


PendingTags = Mapping[str, PendingTag]
"""By full name, the oldest first."""


def with_changes(pending: PendingTags, changes: PendingTags) -> PendingTags:
    """Adds later changes."""
    earlier = [(name, one) for name, one in pending.items() if name not in changes]
    return dict([*earlier, *changes.items()][-PENDING_MAX:])


def with_removals(pending: PendingTags, names: Iterable[str], now: float) -> PendingTags:
    """Notes that names no longer mean what was set here. A push stays pending: it has changed the registry."""
    tags = (name for name in names if "@" not in name)
    removed = (name for name in tags if name not in pending or not pending[name].is_pushed)
    return with_changes(pending, dict.fromkeys(removed, PendingTag(at=now)))


def after_pull(
    pending: PendingTags, names: Mapping[str, str], pulled: Mapping[str, str], now: float
) -> PendingTags:
    """A tag that a pull moves to another image no longer means what was set here."""
    moved = (name for name, key in pulled.items() if names.get(name, key) != key)
    return with_removals(pending, moved, now)


def without(pending: PendingTags, stored: PendingTags) -> PendingTags:
    """Drops what the managers have stored, unless the tag has changed again."""
    return {name: one for name, one in pending.items() if stored.get(name) != one}
