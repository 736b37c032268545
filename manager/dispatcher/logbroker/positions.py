"""A cursor in the log of each followed task, to resume after an interruption.

A node can only be asked for the lines since a timestamp, and that does not identify a line: the lines of one write
share it, and a clock can be set back. So the node replays some lines, which are skipped up to the last delivered one.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from common.protocol.messages import LogLine

GROUPS_MAX: Final = 8
"""Requests after an interruption. Each begins where the task that is furthest behind does: tasks that wrote their last
lines at about the same time share one."""


@dataclass(slots=True, kw_only=True)
class _Cursor:
    """The last delivered line of a task."""

    moment_ns: int
    data: bytes | None = None
    """None if no line of this moment is missing."""
    count: int = 0
    """The lines delivered with this timestamp."""
    newest_ns: int = 0
    """Later than ``moment_ns`` if the node's clock was set back."""
    replayed: int | None = None
    """The lines with this timestamp that came again; None outside a replay."""

    def skips(self, line: LogLine) -> bool:
        """Whether the line is part of a replay."""
        if self.replayed is None:
            return False
        if line.moment_ns > self.newest_ns:  # also if the last line was rotated out of the log
            self.replayed = None
            return False
        if line.moment_ns == self.moment_ns:
            self.replayed += 1
            # The count alone is too low if a tail began among the lines of this moment.
            if self.replayed >= self.count and line.data == self.data:
                self.count, self.replayed = self.replayed, None
        return True

    def advance(self, line: LogLine) -> None:
        moment_ns = line.moment_ns
        self.count = self.count + 1 if moment_ns == self.moment_ns else 1
        self.moment_ns, self.data = moment_ns, line.data
        self.newest_ns = max(self.newest_ns, moment_ns)


class Positions:
    """The cursors of the followed tasks."""

    def __init__(
        self,
        task_ids: Iterable[str],
        since_ns: int,
        began_at_ns: int,
        tail: int,
        skew_of: Callable[[str], float] = lambda _: 0.0,
    ) -> None:
        """``tail`` applies to ``task_ids``: without a line yet, they resume at ``began_at_ns``.

        Tasks that appear later are read from ``since_ns``. ``skew_of`` gives the seconds by which the clock of a task's
        node is ahead.
        """
        self._since_ns, self._tail = since_ns, tail
        self._tail_left = dict.fromkeys(task_ids, tail) if tail >= 0 else {}
        self._starts = {
            key: max(since_ns, began_at_ns + round(skew_of(key) * 1e9)) for key in self._tail_left
        }
        self._cursors: dict[str, _Cursor] = {}
        self._has_resumed = False

    def accept(self, line: LogLine) -> bool:
        """Records a line as delivered; False if the reader already has it, or did not ask for it."""
        task_id = line.task_id
        cursor = self._cursors.get(task_id)
        if cursor is None:
            if self._has_resumed and line.moment_ns < self._starts.get(task_id, 0):
                return False  # it shares a request with a task that is further behind
            cursor = self._cursors[task_id] = _Cursor(moment_ns=line.moment_ns)
        if cursor.skips(line):
            return False
        cursor.advance(line)
        if self._tail_left.get(task_id):
            self._tail_left[task_id] -= 1
            if cursor.count == self._tail:
                cursor.data = None  # the whole tail is the end of one write, of unknown length
        return True

    def resume(self, task_ids: Iterable[str]) -> Iterator[tuple[Sequence[str], int]]:
        """After an interruption: groups of tasks, each with the time from which their lines are missing."""
        self._has_resumed = True
        self._tail_left.clear()
        for cursor in self._cursors.values():
            cursor.replayed = 0
        ordered = sorted(task_ids, key=self._position)
        size = -(-len(ordered) // GROUPS_MAX)
        for start in range(0, len(ordered), size or 1):
            group = ordered[start : start + size]
            yield group, self._position(group[0])

    def _position(self, task_id: str) -> int:
        cursor = self._cursors.get(task_id)
        return cursor.moment_ns if cursor else self._starts.get(task_id, self._since_ns)
