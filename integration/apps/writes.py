"""The writes of an application's clients, and what they show about downtime and loss."""

import itertools
import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from typing import NamedTuple


class Write(NamedTuple):
    kind: str
    name: str
    began: float
    ended: float
    is_acknowledged: bool


class Ledger:
    """Every write that has ended. Any thread may add to it."""

    def __init__(self) -> None:
        self._writes: list[Write] = []
        self._numbers = itertools.count(1)

    @contextmanager
    def write(self, kind: str) -> Iterator[str]:
        """Yields a new name. The write is acknowledged unless the block raises."""
        name, began, is_acknowledged = f"{kind}-{next(self._numbers)}", time.monotonic(), False
        try:
            yield name
            is_acknowledged = True
        finally:
            self._writes.append(Write(kind, name, began, time.monotonic(), is_acknowledged))

    def writes(self) -> list[Write]:
        return list(self._writes)

    def acknowledged(self, since: float = 0.0) -> list[Write]:
        return [one for one in self.writes() if one.is_acknowledged and one.began >= since]


def content_of(name: str) -> bytes:
    """The file that is uploaded under a name: several disk blocks."""
    return f"This is {name}.\n".encode() * 1000


def downtime(acknowledged: Sequence[Write], start: float, end: float) -> float:
    """The longest time without an acknowledgement in a period."""
    moments = sorted(one.ended for one in acknowledged if start < one.ended < end)
    return max(later - earlier for earlier, later in itertools.pairwise([start, *moments, end]))


def span(lost: Collection[Write]) -> float:
    """From the start of the first lost write to the acknowledgement of the last."""
    return max(one.ended for one in lost) - min(one.began for one in lost) if lost else 0.0


def survivors_after(write: Write, kept: Collection[Write], cut: float) -> list[Write]:
    """The kept writes that began between this one's acknowledgement and a power cut.

    Data from one instant that has any of them also has all of this write.
    """
    return [one for one in kept if write.ended < one.began < cut]
