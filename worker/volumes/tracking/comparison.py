"""Spreads the comparison of all data over a day: each mebibyte of a file belongs to one minute of it. Pure."""

from typing import Final, NamedTuple

from worker.kernel.fs.ranges import Range

SLICES: Final = 24 * 60
SLICE_SECONDS: Final = 60.0
UNIT_BYTES: Final = 1024 * 1024
FILE_BYTES_MAX: Final = 1024**4
"""Only up to this size is a file read by ranges: a sparse one could have any number of them."""
PAIR_SLICES_MAX: Final = 30
"""In one sync of a pair, which must catch up quickly after an outage."""
_STRIDE: Final = 887
"""Has no divisor in common with ``SLICES``, and spreads the first units of the files."""


class Slices(NamedTuple):
    """The part of the data that one sync compares."""

    first: int = 0
    length: int = 0

    def ranges(self, file_id: int, size: int) -> list[Range]:
        """Those of one file. They do not shift when it grows."""
        size = min(size, FILE_BYTES_MAX)
        start = ((self.first + file_id * _STRIDE) % SLICES - SLICES) * UNIT_BYTES
        length = self.length * UNIT_BYTES
        starts = range(start, size, SLICES * UNIT_BYTES) if length and size else ()
        return [(max(at, 0), min(at + length, size)) for at in starts if at + length > 0]


class Schedule:
    """Of one end of a standby. It is not stored: the first sync after a restart reads everything."""

    def __init__(self, now: float) -> None:
        self._began_at, self._done = now, 0

    def due(self, now: float, *, is_pair: bool) -> Slices:
        """What the next sync is to compare."""
        behind = int((now - self._began_at) / SLICE_SECONDS) - self._done
        self._done += max(behind // SLICES - 1, 0) * SLICES
        return Slices(self._done, min(behind, PAIR_SLICES_MAX if is_pair else SLICES))

    def note_done(self, slices: Slices) -> None:
        """A sync has compared these."""
        self._done += slices.length
