"""The sender for a tree whose writers are frozen for its last pass. It keeps work out of that pass.

The pass before fills a stat cache. The frozen pass visits only the names that differ from it, and takes snapshots of
large files. The pass after the thaw reads those, and computes the tree's digest from the index.
"""

import os
import stat
import time
from collections.abc import Container, Iterable, Iterator
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

from typing_extensions import override
from xxhash import xxh3_128

from worker.kernel.fs.directory_trees import GONE
from worker.volumes.transfer import inodes
from worker.volumes.transfer import messages as wire
from worker.volumes.transfer.blocks import BlockReader
from worker.volumes.transfer.content import (
    Segment,
    SegmentSummary,
    layouts,
)
from worker.volumes.transfer.index import NAMES_IN_MEMORY_MAX, TOP, Entry, Index
from worker.volumes.transfer.inodes import ChangedError, check_not_set_back
from worker.volumes.transfer.parallel_content import processes_for, summaries
from worker.volumes.transfer.sender import DIRECTORY_STAMP, Directory, Operations, Reflinks, Sender
from worker.volumes.transfer.snapshots import Snapshots
from worker.volumes.transfer.stat_cache import Changes, StatCache

CACHES_BYTES_MAX: Final = 256 * 1024**2
"""The stat caches of all volumes of a group."""
SLOW_PASS_SECONDS: Final = 1.0
"""After a shorter pass, the freeze needs no forecast."""


class _Deferred(NamedTuple):
    """A large file that the target has in an earlier state."""

    ancestors: list[tuple[bytes, wire.Metadata]]
    parent_id: int
    entry: Entry
    metadata: wire.Metadata
    snapshot: int


class _Read(NamedTuple):
    """A large file of the last pass."""

    directory: bytes
    name: bytes
    inode: int
    seconds: float
    """What a frozen pass would take for it."""


class FreezeSender(Sender):
    """Any number of ``run_pass``, then ``run_frozen_pass`` and ``run_thawed_pass``. All raise as the first does."""

    def __init__(
        self,
        root: int,
        output: Operations,
        index: Index | None = None,
        *,
        group_size: int,
        reflinks: Reflinks | None = None,
        snapshots: Snapshots | None = None,
    ) -> None:
        super().__init__(root, output, index, sends_renames=True, reflinks=reflinks)
        self._new_cache = partial(StatCache, CACHES_BYTES_MAX // group_size)
        self._cache, self._snapshots = self._new_cache(), snapshots
        self._frozen_ns = 0
        self._changed: Changes = {}
        self._selected: Changes = {}
        """What the frozen pass visits. In a directory that is not listed, that is everything."""
        self._deferred: list[_Deferred] = []
        self._reads: list[_Read] = []
        self._pass_seconds = self._sending_seconds = 0.0

    @override
    def walk(self, *, is_final: bool = False) -> tuple[bytes, wire.Scanned]:
        self._cache, self._reads, began = self._new_cache(), [], self._watch.read()
        if not is_final:
            self._frozen_ns, self._changed, self._selected = 0, {}, {}
        found = super().walk(is_final=is_final)
        self._pass_seconds = self._watch.read() - began
        return found

    def forecast(self, snapshots: Container[int]) -> float:
        """The least that the frozen pass would take, by the last pass. The files with these inodes get snapshots."""
        if self._pass_seconds < SLOW_PASS_SECONDS:
            return 0.0
        began, changed = self._watch.read(), self._cache.changes(self._top.descriptor)
        reads = (read for read in self._reads if read.inode not in snapshots)
        again = (
            read
            for read in reads
            if changed is None or read.name in changed.get(read.directory, ())
        )
        return self._watch.read() - began + sum(read.seconds for read in again)

    def run_frozen_pass(self, frozen_ns: int) -> None:
        """Captures the tree as it was at that time, a ``next_tick``; fails if it reads a later change."""
        self._frozen_ns = frozen_ns
        if (changed := self._cache.changes(self._top.descriptor)) is not None:
            self._changed, self._selected = changed, _with_ancestors(changed)
        # Its digest is incomplete. A target uses only that of the last pass.
        self.run_pass(is_final=True, is_frozen=True)
        try:
            self._check_unchanged(self._top, wire.ROOT, self._index.get(TOP, wire.ROOT))
        except OSError as error:
            if error.errno not in GONE:
                raise
            raise ChangedError("a directory was removed during the final copy") from error
        check_not_set_back(frozen_ns)

    def run_thawed_pass(self) -> bytes:
        """Completes the frozen pass without reading the tree; returns the digest."""
        while self._deferred:
            self._send_deferred(self._deferred[-1])
            os.close(self._deferred.pop().snapshot)
        self._tree = xxh3_128()
        self._digest_entries(TOP)
        self._output.send(wire.End(self._tree.digest()))
        self._output.send(wire.Confirm())
        self._output.flush()
        return self._tree.digest()

    def _digest_entries(self, parent: int) -> None:
        for entry in self._index.entries(parent):
            self._step()
            if entry.stamp.startswith(DIRECTORY_STAMP):
                self._tree.update(b"/")
                self._digest_entries(entry.id)
                self._digest_entry(entry)
            else:
                self._digest_entry(self._with_digest(parent, entry))

    def _with_digest(self, parent: int, entry: Entry) -> Entry:
        """A pass with change tracking leaves it out."""
        if inodes.content_of(entry.summary):
            return entry
        digest = self._index.content_digest(entry.id, inodes.size_of(entry.stamp))
        self._index.put(parent, entry := entry._replace(summary=entry.summary + digest))
        return entry

    # -------------------------------------------------------------------------------------- names

    @override
    def _note_visited(self, parent: Directory, entry: Entry, status: os.stat_result) -> None:
        super()._note_visited(parent, entry, status)
        if stat.S_ISDIR(status.st_mode):
            is_reliable = self._can_settle(status)
        else:  # the rename of a directory can make another hard link the first, and changes no stamp of it
            is_reliable = entry.is_settled and status.st_nlink == 1
        self._cache.add(parent.path, entry.name, status if is_reliable else None)

    @override
    def _enter(self, directory: Directory, *, is_changed: bool) -> None:
        above, name = _split(directory.path)
        if name in self._changed.get(above, ()):
            found = self._index.new_names(directory.id, directory.descriptor)
            names = self._selected.setdefault(directory.path, set())
            names.update(islice(found, NAMES_IN_MEMORY_MAX))
            if len(names) >= NAMES_IN_MEMORY_MAX:
                del self._selected[directory.path]
        super()._enter(directory, is_changed=is_changed)

    @override
    def _listing(self, directory: Directory) -> Iterable[tuple[bytes, Entry | None]]:
        if (names := self._selected.get(directory.path)) is None:
            yield from super()._listing(directory)
            return
        for name in sorted(names):
            yield name, self._index.get(directory.id, name)

    @override
    def _rename_candidates(self, directory: Directory) -> Iterable[Entry]:
        if directory.path not in self._selected:
            return super()._rename_candidates(directory)
        return (entry for _, entry in self._listing(directory) if entry)

    @override
    def _is_unchanged(self, entry: Entry | None, status: os.stat_result | None) -> bool:
        """The skipped names are not checked twice. So a change since the freeze could depend on one that was missed."""
        if self._frozen_ns:
            if status is None:
                return entry is None
            # A time in the future is from before the clock was set back.
            if self._frozen_ns <= status.st_ctime_ns <= time.time_ns():
                return False
        return super()._is_unchanged(entry, status)

    # -------------------------------------------------------------------------------- large files

    @override
    def _large(
        self, parent: Directory, name: bytes, file: int, status: os.stat_result, old: Entry | None
    ) -> tuple[int, bytes]:
        if self._snapshots and not self._frozen_ns:
            self._snapshots.note_read(file, status)
        elif (
            self._snapshots
            and old
            and self._can_update(old)
            and (snapshot := self._snapshots.take(file, status)) is not None
        ):
            ancestors = [(one.name, _metadata_of(one.descriptor)) for one in self._open]
            entry = old._replace(stamp=inodes.stamp_of(status), is_settled=False)
            metadata = inodes.read_metadata(file, status)
            self._deferred.append(_Deferred(ancestors, parent.id, entry, metadata, snapshot))
            return old.id, old.summary
        began, computed = self._watch.read() - self._sending_seconds, time.thread_time()
        found = super()._large(parent, name, file, status, old)
        if len(self._reads) < NAMES_IN_MEMORY_MAX:
            seconds = self._watch.read() - self._sending_seconds - began
            shared = min(seconds, time.thread_time() - computed)
            seconds -= shared - shared / processes_for(status.st_size)
            self._reads.append(_Read(parent.path, name, status.st_ino, seconds))
        return found

    @override
    def _send_segment(self, number: int, segment: Segment, layout: bytes, checksums: bytes) -> None:
        """A frozen pass does not wait for the network."""
        began = self._watch.read()
        super()._send_segment(number, segment, layout, checksums)
        self._sending_seconds += self._watch.read() - began

    @override
    def _content(
        self, file: int, status: os.stat_result, *, is_new: bool
    ) -> Iterator[SegmentSummary]:
        if self._frozen_ns and not is_new:
            return summaries(file, status.st_size)
        return super()._content(file, status, is_new=is_new)

    def _send_deferred(self, deferred: _Deferred) -> None:
        ancestors, parent_id, entry, metadata, file = deferred
        size = metadata.size
        for directory, _ in ancestors:
            self._output.send(wire.Enter(directory))
        self._output.send(wire.Open(entry.name, size, is_new=False))
        content = BlockReader(file, size).segments(layouts(file, size))
        digest = self._send_segments(entry.id, file, size, content)
        self._output.send(wire.Close(metadata, digest), metadata.xattr_bytes)
        for _, above in reversed(ancestors):
            self._output.send(wire.Leave(above), above.xattr_bytes)
        self._index.put(parent_id, entry._replace(summary=inodes.summarize(metadata, digest)))


def _split(path: bytes) -> tuple[bytes, bytes]:
    above, slash, name = path[:-1].rpartition(b"/")
    return above + slash, name


def _with_ancestors(changed: Changes) -> Changes:
    selected: Changes = {wire.ROOT + b"/": set()}
    for path, names in changed.items():
        selected.setdefault(path, set()).update(names)
        above = path
        while above:
            above, name = _split(above)
            selected.setdefault(above, set()).add(name)
    return selected


def _metadata_of(directory: int) -> wire.Metadata:
    return inodes.read_metadata(directory, os.fstat(directory))
