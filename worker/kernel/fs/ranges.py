"""Sets of byte ranges, as sorted lists of disjoint pairs. Pure."""

from bisect import bisect
from collections.abc import Iterable, Iterator, Sequence

Range = tuple[int, int]
"""The start and the end."""


def merged(ranges: Iterable[Range], unit: int = 1) -> list[Range]:
    """The union of any ranges, widened to multiples of ``unit``."""
    found: list[Range] = []
    for start, end in sorted(ranges):
        if start >= end:
            continue
        low, high = start - start % unit, end + -end % unit
        if found and low <= found[-1][1]:
            found[-1] = found[-1][0], max(high, found[-1][1])
        else:
            found.append((low, high))
    return found


def within(ranges: Sequence[Range], start: int, end: int) -> Iterator[Range]:
    """The parts of a set between two offsets."""
    for position in range(max(bisect(ranges, (start, start)) - 1, 0), len(ranges)):
        low, high = ranges[position]
        if low >= end:
            return
        if high > start and end > start:
            yield max(low, start), min(high, end)


def common(few: Iterable[Range], many: Sequence[Range]) -> list[Range]:
    """The intersection of two sets."""
    return [part for start, end in few for part in within(many, start, end)]
