"""The helper process that copies a standby's trees into an archive: ``main.py``.

It copies the directories and small files first, and keeps the large files open. From then on the trees may become
volumes: only a write to a large file that is still to be copied can spoil the archive.
"""

import heapq
import os
import resource
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final, NamedTuple

sys.path.append(str(Path(__file__).resolve().parents[3]))

from common.system.descriptors import closing_fd
from worker.kernel.fs.file_ranges import start_writeback
from worker.volumes.transfer import inodes
from worker.volumes.transfer import messages as wire
from worker.volumes.transfer.content import Segment, data_extents
from worker.volumes.transfer.process import run_steps
from worker.volumes.transfer.sender import Sender
from worker.volumes.transfer.space import CHECK_BYTES_MAX, SpaceGuard
from worker.volumes.transfer.tree_sync import sync_tree
from worker.volumes.transfer.writer import TreeWriter

OPEN_FILES_MAX: Final = 50_000
"""Beyond this, the smallest are copied at once. Each takes two descriptors."""


class _File(NamedTuple):
    size: int
    modified_ns: int
    source: int
    target: int


class ArchiveCopy:
    """The daemon calls ``outline``, ``fill`` and ``commit``. Implements ``Operations`` and ``Reflinks``."""

    _writer: TreeWriter

    def __init__(self, targets: Mapping[str, str], headroom_bytes: int) -> None:
        """``targets`` has an empty directory for the path of each tree."""
        self._targets, self._open, self._is_exact = targets, list[_File](), True
        self._roots = [os.open(path, inodes.DIRECTORY) for path in targets.values()]
        self._space = SpaceGuard(self._roots[0], headroom_bytes)
        self._open_max = min(OPEN_FILES_MAX, resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 4)

    def outline(self) -> None:
        """Copies everything but the content of large files, if all of it fits."""
        sources = (os.open(path, inodes.DIRECTORY | os.O_NOFOLLOW) for path in self._targets)
        senders = [Sender(source, self, reflinks=self) for source in sources]
        totals = [sender.totals for sender in senders]
        self._space.require(
            sum(total.data_bytes for total in totals), sum(total.files for total in totals)
        )
        for sender, root in zip(senders, self._roots, strict=True):
            self._writer = TreeWriter(root, self._space.spend)
            sender.run_pass(is_final=False)

    def fill(self) -> bool:
        """Returns False if a file has changed before its copy. Those that were written last are the likeliest to."""
        self._open.sort(key=lambda file: file.modified_ns)
        while self._open and self._is_exact:
            self._copy(self._open.pop())
        return self._is_exact

    def commit(self) -> None:
        """Makes the copies durable."""
        for path in self._targets.values():
            sync_tree(Path(path))

    def _copy(self, file: _File) -> None:
        with closing_fd(file.source) as source, closing_fd(file.target) as target:
            metadata = inodes.read_metadata(target, os.fstat(target))
            for start, end in data_extents(source, file.size):
                self._copy_range(source, target, start, end)
            inodes.set_metadata(target, metadata)  # a write changes times, and drops capabilities
            status = os.fstat(source)
            self._is_exact &= (status.st_size, status.st_mtime_ns) == (file.size, file.modified_ns)

    def _copy_range(self, source: int, target: int, offset: int, end: int) -> None:
        """The kernel uses reflinks where it can."""
        while length := min(end - offset, CHECK_BYTES_MAX):
            self._space.spend(length)
            if not (copied := os.copy_file_range(source, target, length, offset, offset)):
                return  # it has shrunk
            start_writeback(target)
            offset += copied

    def send(self, operation: wire.Operation, _payload_bytes: int = 0, /) -> None:
        """Writes a change."""
        if isinstance(operation, wire.Change):
            self._writer.apply(operation)

    def flush(self) -> None:
        """Nothing is queued."""

    def accepts(self, _size: int, /) -> bool:
        """The sender asks for each file of more than one block."""
        return True

    def share(self, file: int, size: int) -> bool:
        """Keeps the file open for ``fill``, so that it may be renamed or deleted."""
        descriptors = os.dup(file), os.dup(self._writer.current)
        heapq.heappush(self._open, _File(size, os.fstat(file).st_mtime_ns, *descriptors))
        if len(self._open) > self._open_max:
            self._copy(heapq.heappop(self._open))
        return True

    def read_back(self, _status: os.stat_result, /) -> Iterator[Segment]:
        """There is no second pass, which would need checksums."""
        return iter(())


def main() -> int:
    """Returns the exit code."""
    return run_steps(ArchiveCopy)


if __name__ == "__main__":
    sys.exit(main())
