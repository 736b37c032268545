"""Decides which images the garbage collector may remove, and in which order. Pure."""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final

from common.images.reference import Reference

HIGH_PERCENT: Final = 85
LOW_PERCENT: Final = 80
AGE_SECONDS_MIN: Final = 120.0
"""A full disk removes nothing that was used more recently: its container or its deploy may be about to follow."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GcPolicy:
    """The settings of image garbage collection."""

    high_percent: int = HIGH_PERCENT
    """The disk usage at which removal starts; 100 disables it."""
    low_percent: int = LOW_PERCENT
    """The disk usage at which it stops."""
    age_seconds_max: float = 0.0
    """Images that were unused for this long are removed at any disk usage; 0: no limit."""

    def is_expired(self, unused_seconds: float) -> bool:
        """Whether something has reached the age limit."""
        return 0 < self.age_seconds_max <= unused_seconds


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskUsage:
    """A file system's usage as ``df`` calculates it: space that is reserved for root does not count."""

    used_bytes: int
    available_bytes: int

    def bytes_over(self, percent: int) -> int:
        """How much must be freed to get down to this usage; 0 or less if nothing."""
        return self.used_bytes - (self.used_bytes + self.available_bytes) * percent // 100

    def has_reached(self, percent: int) -> bool:
        """False for 100, and for a file system that reports no size."""
        return percent < 100 and self.used_bytes > 0 and self.bytes_over(percent) >= 0  # noqa: PLR2004


@dataclass(frozen=True, slots=True, kw_only=True, order=True)
class Candidate:
    """A service image that nothing on this node uses."""

    timestamps: tuple[float, ...]
    """When it was last used, added and tagged, by the wall clock."""
    unused_seconds: float = field(compare=False)
    id: str
    size_bytes: int


def has_local_tag(names: Sequence[Reference], unpushed: Collection[str], *, is_local: bool) -> bool:
    """Whether an image has a tag that no registry could give back.

    A pull or push leaves a name with a digest in the tag's repository. ``is_local``: it came from another node instead.
    ``unpushed`` are the keys of the names that the user has set since.
    """
    in_registry = set() if is_local else {name.name for name in names if name.digest}
    return any(
        name.key in unpushed or (name.tag and name.name not in in_registry) for name in names
    )


def next_batch(candidates: Iterable[Candidate], excess_bytes: int) -> list[Candidate]:
    """The oldest candidates that could free this much at best; the disk is measured again after their removal.

    An image is stored twice, packed and unpacked, and frees less if it shares layers.
    """
    batch: list[Candidate] = []
    # Images that were first seen together, as after an upgrade, are ordered by their timestamps.
    for candidate in sorted(candidates, key=lambda image: (-round(image.unused_seconds), image)):
        if excess_bytes <= 0:
            break
        batch.append(candidate)
        excess_bytes -= 2 * candidate.size_bytes
    return batch
