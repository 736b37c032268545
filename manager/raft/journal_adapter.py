"""PySyncObj's ``Journal`` interface on top of the write-ahead log."""

# ruff: noqa: N802 - the names are PySyncObj's

from collections.abc import Callable

from manager.raft.log import LogEntry
from manager.raft.storage.wal import WriteAheadLog


class JournalAdapter:
    """Position 0 stands for the last compacted entry, so the journal is never empty, as PySyncObj expects."""

    def __init__(
        self,
        wal: WriteAheadLog,
        append: Callable[[bytes, int, int], None],
        truncate: Callable[[int], None],
    ) -> None:
        """``append`` and ``truncate`` change ``wal``, and the membership with it."""
        self._wal, self.add, self._truncate = wal, append, truncate
        self._has_new_vote = False
        self.keeps_tail = True
        """PySyncObj truncates after every matching entry. That is wrong unless a conflicting entry follows."""

    def __len__(self) -> int:
        """The number of positions."""
        return len(self._wal.entries) + 1

    def __getitem__(self, key: int | slice) -> LogEntry | list[LogEntry]:
        """The first or the last entry, or a range of positions."""
        entries = self._wal.entries
        if isinstance(key, int):
            return entries[-1] if key == -1 and entries else self._compacted()
        stop = None if key.stop is None else key.stop - 1
        return entries[key.start - 1 : stop] if key.start else [self._compacted(), *entries[:stop]]

    def _compacted(self) -> LogEntry:
        return b"", self._wal.before.index, self._wal.before.term

    def deleteEntriesFrom(self, position: int) -> None:
        """Truncates the log, if there is a conflict."""
        if not self.keeps_tail:
            self._truncate(self._wal.before.index + position)

    def setRaftCommitIndex(self, index: int) -> None:
        """Sets the commit index, which is written with the next batch."""
        if index > self._wal.hard_state.commit:
            self._wal.set_commit(index)

    def setCurrentTerm(self, term: int, vote: str | None) -> None:
        """Queues term and vote. PySyncObj sets them one after the other; ``sync_vote`` writes both at once."""
        self._wal.set_term(term, vote or "")
        self._has_new_vote = True

    def sync_vote(self) -> None:
        """Makes term and vote durable. No message may contain them before."""
        if self._has_new_vote:
            self._wal.flush()
            self._has_new_vote = False

    def onOneSecondTimer(self) -> None:
        """Nothing is written on a timer."""
