"""The catalog of a standby's generations, and the retention rules that make some of them restore points. Pure."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Final

from common.model.rewind import POINTS_MAX, PointTerms, RestorePoint

POINT_SECONDS: Final = 60.0
ENTRIES_MAX: Final = 1000
"""Only a catalog whose merges keep failing reaches it."""
_HOUR: Final = 3600.0
_TIERS: Final = (24 * _HOUR, _HOUR)
"""Points that are older than one of these periods are thinned to one for each such period."""
_THINNINGS: Final = 4
"""In each period. Each of them rewrites the undo step of the period."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    """One generation."""

    point: RestorePoint
    digests: Mapping[str, bytes]
    """The digest of each volume's tree."""
    is_listed: bool = False
    """It is a restore point. Other entries stay only until their steps are merged."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Catalog:
    """The generations, oldest first. The last one is in the trees."""

    entries: tuple[Entry, ...] = ()
    repaired_id: str = ""
    """As in ``LatestSync``."""

    def points(self, volumes: Collection[str]) -> tuple[RestorePoint, ...]:
        """The restore points of a standby with these volumes."""
        return tuple(
            replace(entry.point, lacks=tuple(sorted(set(volumes).difference(entry.digests))))
            for entry in self.entries
            if entry.is_listed
        )

    def since(self, point_id: str) -> tuple[Entry, ...]:
        """The entries from a point to the last one; none if it is unknown."""
        ids = [entry.point.id for entry in self.entries]
        return self.entries[ids.index(point_id) :] if point_id in ids else ()


def advanced(
    entries: Sequence[Entry], new: Entry, seen_at: float, pinned: Collection[str]
) -> tuple[Entry, ...]:
    """Adds a generation. At ``seen_at`` the source still had the previous one."""
    kept = [restricted(entry, new.digests) for entry in entries]
    if not kept or not kept[-1].digests:
        return (replace(new, is_listed=True),)
    if kept[-1].digests != new.digests:
        kept = [ended(entry, seen_at) for entry in kept]
        listed_at = max((entry.point.read_at for entry in kept if entry.is_listed), default=0.0)
        if new.point.began_at >= listed_at + POINT_SECONDS:
            kept[-1] = replace(kept[-1], is_listed=True)
    elif new.point.id not in pinned or new.point.id == kept[-1].point.id:
        return tuple(kept)
    if any(entry.point.id == new.point.id for entry in kept):
        # A requested sync is repeated after both nodes have restarted. Its point is the earlier one.
        new = replace(new, point=replace(new.point, id=f"repeated-{new.point.read_at}"))
    return (*kept, new)


def restricted(entry: Entry, names: Collection[str]) -> Entry:
    """The entry without other volumes than these."""
    digests = {name: digest for name, digest in entry.digests.items() if name in names}
    return entry if digests == entry.digests else replace(entry, digests=digests)


def ended(entry: Entry, seen_at: float) -> Entry:
    """The entry once its data is no longer current. The source still had that at ``seen_at``."""
    if entry.point.unchanged_until is not None:
        return entry
    until = max(seen_at, entry.point.began_at)
    return replace(entry, point=replace(entry.point, unchanged_until=until))


def retained(entries: Sequence[Entry], terms: PointTerms, now: float) -> tuple[Entry, ...]:
    """Applies the terms: expires, lists and thins the entries."""
    entries = entries[-ENTRIES_MAX:]
    expired = (at for at, entry in enumerate(entries) if _has_expired(entry, terms, now))
    if not (entries := entries[max(expired, default=-1) + 1 :]):
        return ()
    points = [entry.point for entry in entries if entry.is_listed or entry.point.id in terms.pinned]
    last = entries[-1].point
    until = points[-1].unchanged_until if points else None
    is_due = now >= last.read_at + POINT_SECONDS or (until is not None and until < terms.since)
    if not points or (last not in points and is_due):
        points.append(last)
    thinned = {point.id for point, later in pairwise(points[1:]) if _is_thinned(point, later, now)}
    ids = [point.id for point in points if point.id in terms.pinned or point.id not in thinned]
    listed = set(sorted(ids, key=terms.pinned.__contains__)[-POINTS_MAX:])
    first = next(at for at, entry in enumerate(entries) if entry.point.id in listed)
    return tuple(_marked(entry, listed) for entry in entries[first:])


def _marked(entry: Entry, listed: Collection[str]) -> Entry:
    is_listed = entry.point.id in listed
    return entry if is_listed == entry.is_listed else replace(entry, is_listed=is_listed)


def _has_expired(entry: Entry, terms: PointTerms, now: float) -> bool:
    until = entry.point.unchanged_until
    return not entry.digests or (until is not None and now > until + terms.keep_seconds)


def _is_thinned(point: RestorePoint, later: RestorePoint, now: float) -> bool:
    """The last point of a period stays, so data that was unchanged for a long time keeps its point."""
    return any(
        later.read_at < now - period - now % (period / _THINNINGS)
        and point.read_at // period == later.read_at // period
        for period in _TIERS
    )


def condensed(
    entries: Sequence[Entry], sizes: Sequence[int], pinned: Collection[str]
) -> tuple[Entry, ...]:
    """Gives up one point between two large steps, whose ``sizes`` are in the order of the entries.

    A long migration rewrites the same blocks every minute, and its steps would displace the point from before it.
    Only steps of a similar size are merged, so that a block is not copied again for each further one.
    """
    least = sum(sizes) / POINTS_MAX
    for at, pair in enumerate(() if any(merge_runs(entries)) else pairwise(sizes), 1):
        is_inner = all(entry.is_listed for entry in entries[at - 1 : at + 2])
        if (
            is_inner
            and min(pair) > max(least, max(pair) / 4)
            and entries[at].point.id not in pinned
        ):
            return (*entries[:at], replace(entries[at], is_listed=False), *entries[at + 1 :])
    return tuple(entries)


def merge_runs(entries: Sequence[Entry]) -> Iterator[Sequence[Entry]]:
    """Yields the entries from one point to the next, if others are between them."""
    listed = (at for at, entry in enumerate(entries) if entry.is_listed)
    return (entries[start : end + 1] for start, end in pairwise(listed) if end > start + 1)


def without_inner(run: Sequence[Entry], catalog: Catalog) -> Catalog:
    """The catalog after the steps of a run were merged."""
    inner = {entry.point.id for entry in run[1:-1]}
    kept = tuple(entry for entry in catalog.entries if entry.point.id not in inner)
    return replace(catalog, entries=kept)
