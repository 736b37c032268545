"""The recent writes of a disk. The daemon has one log for each disk, and the helper of a sync has a copy. Pure."""

from array import array
from bisect import bisect
from collections import deque
from collections.abc import Iterable, Sequence
from itertools import chain, takewhile
from typing import Final, NamedTuple

from worker.kernel.fs.ranges import Range, merged

BYTES_MAX: Final = 4 * 1024 * 1024
"""About 250,000 ranges. Beyond it the oldest are lost."""
_BATCH_BYTES: Final = 128


class Excerpt(NamedTuple):
    """The end of a log, in types that JSON has."""

    cursor: int
    complete_after: int
    batches: Sequence[tuple[int, str]]


class WriteLog:
    """A *cursor* numbers a drain of the trace. The writes after a cursor are those of all later drains."""

    def __init__(self, cursor: int) -> None:
        self.cursor = self._complete_after = cursor
        self._batches: deque[tuple[int, bytes]] = deque()
        self._bytes = 0

    def add(self, cursor: int, ranges: Iterable[Range]) -> None:
        """Appends a drain."""
        self._append(cursor, array("q", chain.from_iterable(ranges)).tobytes())

    def _append(self, cursor: int, packed: bytes) -> None:
        self.cursor = cursor
        if packed:
            self._batches.append((cursor, packed))
            self._bytes += len(packed) + _BATCH_BYTES
        while self._bytes > BYTES_MAX:
            self.forget(self._batches[0][0])

    def forget(self, cursor: int) -> None:
        """The writes up to this cursor are lost, or no longer needed."""
        self.cursor = max(self.cursor, cursor)
        self._complete_after = max(self._complete_after, cursor)
        while self._batches and self._batches[0][0] <= cursor:
            self._bytes -= len(self._batches.popleft()[1]) + _BATCH_BYTES

    def _after(self, cursor: int) -> list[tuple[int, bytes]]:
        return [*takewhile(lambda batch: batch[0] > cursor, reversed(self._batches))][::-1]

    def written_after(self, cursor: int, span: Range) -> list[Range] | None:
        """The writes that touch a part of the disk; None if some are lost."""
        if cursor < self._complete_after:
            return None
        found: list[Range] = []
        for _, packed in self._after(cursor):
            offsets = memoryview(packed).cast("q")
            first, last = bisect(offsets, span[0]) & ~1, bisect(offsets, span[1]) + 1 & ~1
            found += zip(offsets[first:last:2], offsets[first + 1 : last : 2], strict=True)
        return merged(found)

    def excerpt(self, cursor: int) -> Excerpt:
        """What a copy at this cursor lacks."""
        batches = [(number, packed.hex()) for number, packed in self._after(cursor)]
        return Excerpt(self.cursor, self._complete_after, batches)

    def extend(self, excerpt: Excerpt) -> None:
        """Updates a copy."""
        for number, packed in excerpt.batches:
            self._append(number, bytes.fromhex(packed))
        self.forget(excerpt.complete_after)
        self.cursor = excerpt.cursor
