"""Replays the items of a WAL together with the snapshot beside it. Pure."""

from dataclasses import dataclass, field

from manager.raft.log import LogEntry
from manager.raft.storage.wal_format import (
    NOWHERE,
    RECOVERY,
    Begins,
    EntryItem,
    Follows,
    HardState,
    Item,
    JournalDamagedError,
    Position,
)


@dataclass(slots=True)
class Replay:
    """The log while it is replayed: entries after ``before`` without a gap, and the hard state."""

    before: Position = NOWHERE
    entries: list[LogEntry] = field(default_factory=list)
    state: HardState = field(default_factory=HardState)
    is_begun: bool = False

    @property
    def end(self) -> Position:
        """The last entry."""
        return Position(*self.entries[-1][1:]) if self.entries else self.before

    def take(self, item: Item, name: str) -> None:
        """Takes in the next item of that file.

        Raises:
            JournalDamagedError: it contradicts what was before.
        """
        match item:
            case HardState():
                self.state = item
            case EntryItem():
                self._take_entry(item, name)
            case Begins(position):
                self.before, self.is_begun = position, True
                self.entries.clear()
            case Follows(position):
                self._follow(position, name)

    def over(self, snapshot: Position) -> Begins | Follows:
        """Reconciles the log with the snapshot (``NOWHERE``: there is none); returns how it continues.

        Entries before the snapshot are kept for lagging members. A log that ends before the snapshot or
        contradicts it is obsolete: it was to be dropped when the snapshot was received.

        Raises:
            JournalDamagedError: something is missing between them.
        """
        if self.before.index > snapshot.index:
            raise JournalDamagedError(
                f"the log begins after entry {self.before.index}, "
                + (
                    f"but the snapshot ends with entry {snapshot.index}"
                    if snapshot.index
                    else "but there is no snapshot of the earlier entries"
                ),
                hint=f"a snapshot or a part of the log is missing: restore it, or {RECOVERY}",
            )
        if self.end.index < snapshot.index or self._term_of(snapshot.index) != snapshot.term:
            self.before = snapshot
            self.entries.clear()
            start: Begins | Follows = Begins(snapshot)
        else:
            start = Follows(self.end)
        self._check_commit(snapshot)
        return start

    def _take_entry(self, item: EntryItem, name: str) -> None:
        if item.index > self.end.index + 1 or not self.is_begun:
            raise JournalDamagedError(
                f"{name} contains entry {item.index} after entry {self.end.index}"
            )
        if item.index <= self.before.index:
            # The log was truncated there. Only a snapshot that contains this entry has the former ones.
            self.before = Position(item.index, item.term)
            self.entries.clear()
            return
        del self.entries[item.index - self.before.index - 1 :]
        self.entries.append((item.command, item.index, item.term))

    def _follow(self, position: Position, name: str) -> None:
        if not self.is_begun:
            self.before, self.is_begun = position, True
            return
        if position.index < self.before.index:  # the log was truncated there
            self.before = position
            self.entries.clear()
            return
        if position.index > self.end.index or self._term_of(position.index) != position.term:
            raise JournalDamagedError(
                f"{name} continues after entry {position.index} of term {position.term}, which "
                "is not in the preceding log"
            )
        del self.entries[position.index - self.before.index :]

    def _term_of(self, index: int) -> int:
        return (
            self.entries[index - self.before.index - 1][2]
            if index > self.before.index
            else self.before.term
        )

    def _check_commit(self, snapshot: Position) -> None:
        commit = max(self.state.commit, snapshot.index)
        if commit > self.end.index:
            raise JournalDamagedError(
                f"the log ends with entry {self.end.index}, but entry {commit} is recorded as committed"
            )
        self.state = HardState(self.state.term, commit, self.state.vote)
