"""The target side: applies the passes of an untrusted source to the staging directory, and verifies each."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Final, NamedTuple

from xxhash import xxh3_128_digest

from common.errors import SystemFailureError
from worker.kernel.fs.paths import sync_filesystem
from worker.volumes.transfer import inodes
from worker.volumes.transfer import messages as wire
from worker.volumes.transfer.checks import ChangeChecker, check_counts
from worker.volumes.transfer.index import TOP, Entry, Index
from worker.volumes.transfer.space import SpaceGuard
from worker.volumes.transfer.verify import Verifier
from worker.volumes.transfer.writer import TreeWriter, empty_directory

_MESSAGE_CHARACTERS_MAX: Final = 1000

Report = Callable[[dict[str, int]], None]


class _Open(NamedTuple):
    name: bytes
    id: int = TOP


class Receiver:
    """Applies the passes over one tree; ``report`` gets the fields of ``session.Progress``."""

    def __init__(self, root: int, operations: Iterator[wire.Operation], report: Report) -> None:
        self._root, self._operations, self._report = root, operations, report
        self._index, self._space = Index(), SpaceGuard(root)
        self._checker, self._writer = ChangeChecker(), TreeWriter(root, self._space.spend)
        self._open = [_Open(b"")]
        """The directories down to the current one, and then the open file."""
        self._total, self._done = wire.Totals(0, 0), wire.Scanned(0, 0)
        self._bytes_changed = self._files_changed = 0
        empty_directory(root)

    def run_pass(self) -> dict[str, int]:
        """Applies one pass, verifies the tree and syncs it to disk; returns how much has changed.

        Raises:
            SwarmdError: the source failed or is faulty, the disk is full, or the copy differs from the source.
            OSError: the disk failed.
        """
        self._bytes_changed = self._files_changed = 0
        while not isinstance(operation := self._next(), wire.End):
            change = self._checker.check(operation)
            self._writer.apply(change)
            self._note(change)
            if isinstance(change, wire.Write | wire.SmallFile):
                self._bytes_changed += len(change.data)
        self._checker.check_end()
        if self._index.get(TOP, wire.ROOT) is None:
            raise wire.protocol_error("the pass is incomplete")
        with ThreadPoolExecutor(1) as pool:
            synced = pool.submit(sync_filesystem, f"/proc/self/fd/{self._root}")
            verifier = Verifier(self._index)
            verifier.check(self._root, operation.digest)
            synced.result()
        if verifier.has_restored_times:
            sync_filesystem(f"/proc/self/fd/{self._root}")
        if not isinstance(self._next(), wire.Confirm):
            raise wire.protocol_error("changes after the end of the pass")
        self._total = wire.Totals(self._done.data_bytes, self._done.files)
        self._progress(self._done)
        return {"bytes_changed": self._bytes_changed, "files_changed": self._files_changed}

    def _next(self) -> wire.Change | wire.End | wire.Confirm:
        while True:
            match operation := next(self._operations):
                case wire.Failure():
                    message = operation.message[:_MESSAGE_CHARACTERS_MAX]
                    raise SystemFailureError(f"on the source node: {message}")
                case wire.Totals():
                    check_counts(operation)
                    self._space.require(operation.data_bytes, operation.files)
                    self._total = operation
                    self._progress(self._done)
                case wire.Scanned():
                    check_counts(operation)
                    self._progress(operation)
                case wire.Rename():
                    raise wire.protocol_error("unexpected Rename")
                case _:
                    return operation

    def _progress(self, scanned: wire.Scanned) -> None:
        """Progress never goes back, although each pass counts from zero."""
        done = self._done = wire.Scanned(
            max(scanned.data_bytes, self._done.data_bytes), max(scanned.files, self._done.files)
        )
        self._report(
            {
                "bytes_done": done.data_bytes,
                "bytes_total": max(self._total.data_bytes, done.data_bytes),
                "files_done": done.files,
                "files_total": max(self._total.files, done.files),
            }
        )

    def _note(self, change: wire.Change) -> None:
        """Records what the verifier has to find because of a change."""
        match change:
            case wire.Write() | wire.Punch() | wire.Rename():
                pass
            case wire.SmallFile(name, metadata, _, checksum):
                self._expect_file(name, inodes.summarize(metadata, checksum))
            case wire.Enter(name):
                entry = self._index.get(self._open[-1].id, name)
                self._open.append(_Open(name, entry.id if entry else self._index.new_id()))
            case wire.Leave(metadata):
                name, number = self._open.pop()
                self._expect(name, inodes.summarize(metadata, b""), number)
            case wire.Open(name):
                self._open.append(_Open(name))
            case wire.Close(metadata, digest):
                self._expect_file(self._open.pop().name, inodes.summarize(metadata, digest))
            case wire.Special(name, metadata, target):
                self._expect_file(name, inodes.summarize(metadata, xxh3_128_digest(target)))
            case wire.HardLink(name, path):
                self._expect_file(name, inodes.summarize_link(path))
            case wire.Remove(name):
                self._index.remove(self._open[-1].id, name)

    def _expect_file(self, name: bytes, summary: bytes) -> None:
        self._files_changed += 1
        self._expect(name, summary, TOP)

    def _expect(self, name: bytes, summary: bytes, number: int) -> None:
        entry = Entry(name, number, b"", is_settled=False, summary=summary)
        self._index.put(self._open[-1].id, entry)
