"""The redo journal that takes a standby from one generation to the next.

It has a file for each round that changed something. Renaming its directory commits it. A round is idempotent only on
its own, so the replay makes each one durable and deletes its file before it starts the next.
"""

import errno
import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from itertools import chain, takewhile
from pathlib import Path
from typing import Final

from common.encoding.codec import encode
from common.errors import SwarmdError, SystemFailureError, brief_os_errors
from common.system.descriptors import closing_fd
from common.system.files import replace_durably, sync_directory
from common.system.stopwatch import Stopwatch
from worker.kernel.fs.directory_trees import remove_tree
from worker.kernel.fs.file_ranges import start_writeback
from worker.volumes.standby_directory import RECORD, ROUND, Generation, StandbyDirectory, rounds_of
from worker.volumes.standbys.helper.compression import Decompressor
from worker.volumes.standbys.helper.messages import CompressedWrite, Message, Round
from worker.volumes.standbys.helper.read_back import Written
from worker.volumes.standbys.helper.trees import Trees
from worker.volumes.transfer import messages as wire
from worker.volumes.transfer.checks import ChangeChecker
from worker.volumes.transfer.inodes import DIRECTORY
from worker.volumes.transfer.space import FILE_BYTES, SpaceGuard
from worker.volumes.transfer.writer import WRITEBACK_BYTES, TreeWriter

UNSYNCED_FILES_MAX: Final = 256
"""Files are synced in batches, which share a commit of the file system's own journal."""
RELEASE_BYTES: Final = 16 * 1024 * 1024
"""The replay releases its reserved space in such steps."""
_RESERVE: Final = "reserve"
_TRANSIENT: Final = frozenset(
    {errno.ENOSPC, errno.EDQUOT, errno.EIO, errno.EROFS, errno.ENOMEM, errno.EMFILE, errno.ENFILE}
)
"""Errors that say nothing about the journal or the trees: a later replay may succeed."""


class JournalWriter:
    """Writes and commits a journal. The trees stay as they are."""

    def __init__(self, directory: StandbyDirectory, space: SpaceGuard) -> None:
        self._directory, self._space = directory, space
        self._rounds = self._replay_bytes = self._replay_files = 0
        self._probed_xattrs: Mapping[bytes, bytes] = {}
        directory.incoming.mkdir(mode=0o700)

    def add_round(self, volume: str, changes: Iterator[tuple[wire.Change, Message]]) -> None:
        """Stores checked changes durably, as the messages that they came in."""
        if (first := next(changes, None)) is None:
            return
        self._rounds += 1
        with (self._directory.incoming / f"{ROUND}{self._rounds:06}").open("xb") as file:

            def write(data: bytes) -> None:
                self._space.spend(len(data))
                file.write(data)
                if file.tell() % WRITEBACK_BYTES < len(data):
                    start_writeback(file.fileno())

            output = wire.Output(write)
            output.send(Round(volume))
            for change, message in chain((first,), changes):
                size = self._account(change)
                output.send(
                    message, len(message.data) if isinstance(message, CompressedWrite) else size
                )
            output.send(wire.Confirm())
            output.flush()
            file.flush()
            os.fsync(file.fileno())

    def _account(self, change: wire.Change) -> int:
        """Adds what the replay needs at most: even an overwrite may allocate. Returns the size of the payload."""
        if isinstance(change, wire.Write):
            size = len(change.data)
        else:
            size = len(encode(change))
            self._replay_files += isinstance(
                change, wire.Enter | wire.SmallFile | wire.Open | wire.Special
            )
            if isinstance(change, wire.Leave | wire.Close | wire.SmallFile | wire.Special):
                self._probe_xattrs(change.metadata.xattrs)
        if size > wire.FRAME_BYTES_MAX // 2:
            raise wire.protocol_error(f"an operation of {size} bytes")
        self._replay_bytes += size + FILE_BYTES
        return size

    def _probe_xattrs(self, xattrs: Mapping[bytes, bytes]) -> None:
        """File systems differ in the attributes that they store, and after the commit it is too late to refuse."""
        if not xattrs or xattrs == self._probed_xattrs:
            return
        probe = self._directory.incoming / "probe"
        probe.mkdir()
        with brief_os_errors("the target node cannot store the extended attributes of a file"):
            for name, value in xattrs.items():
                os.setxattr(probe, name, value)
        probe.rmdir()
        self._probed_xattrs = xattrs

    def changes(self, volume: str) -> Iterator[wire.Change]:
        """Yields the changes of all rounds of a volume."""
        for path in rounds_of(self._directory.incoming):
            with _open_round(path) as (name, changes):
                if name == volume:
                    yield from changes

    def seal(self, generation: Generation) -> None:
        """Reserves the space for the replay, and stores its result."""
        incoming = self._directory.incoming
        if self._rounds:
            self._space.require(self._replay_bytes, self._replay_files)
            with (incoming / _RESERVE).open("xb") as file:
                os.posix_fallocate(file.fileno(), 0, self._replay_bytes)
                os.fsync(file.fileno())
        replace_durably(incoming / RECORD, encode(generation))

    def commit(self, path: Path) -> None:
        """Gives the sealed journal its name: ``journal`` makes it the standby's state."""
        self._directory.incoming.rename(path)
        sync_directory(self._directory.path)


def replay(trees: Trees, paced_seconds: float = 0) -> None:
    """Applies and verifies a committed journal, and deletes any other. It may be interrupted at any point.

    For the first ``paced_seconds`` it keeps the disk's queue short, which is slower.

    Raises:
        SwarmdError: the disk is full or failed; or the standby is damaged, and was invalidated.
        OSError: the disk is full or failed.
    """
    directory = trees.directory
    if generation := apply_journal(directory, paced_seconds, trees.written):
        if damage := trees.mismatch(generation):
            raise invalidated(directory, damage)
        trees.record(generation)
    remove_tree(str(directory.journal))


def apply_journal(
    directory: StandbyDirectory, paced_seconds: float = 0, written: Written | None = None
) -> Generation | None:
    """The part of ``replay`` that needs only the reserved space; returns the generation to verify, if there is one."""
    sync_directory(directory.path)  # a killed process may have committed or invalidated without it
    remove_tree(str(directory.incoming))
    generation = directory.generation()
    if generation is None:
        directory.invalidate()
    if generation is None or not directory.journal.exists():
        return None
    roots = {name: str(directory.tree(name)) for name in generation.trees}
    if damage := apply_rounds(directory.journal, roots, paced_seconds, written):
        raise invalidated(directory, damage)
    return generation


def invalidated(directory: StandbyDirectory, damage: str) -> SystemFailureError:
    """Invalidates a damaged standby, and returns the error to report."""
    directory.invalidate()
    remove_tree(str(directory.journal))
    return SystemFailureError(
        f"the standby is damaged, and is kept until a sync repairs it: {damage}"
    )


def apply_rounds(
    journal: Path,
    roots: Mapping[str, str | None],
    paced_seconds: float = 0,
    written: Written | None = None,
) -> str:
    """Returns why the journal can never be applied; "" after it was. A volume whose root is None is skipped."""
    reserve, watch = _Reserve(journal / _RESERVE), Stopwatch()
    paced_until = watch.read() + paced_seconds
    try:
        for path in rounds_of(journal):
            sync_directory(journal)
            _apply_round(
                path, roots, reserve, lambda: watch.read() < paced_until, written or Written()
            )
            path.unlink()
    except (SwarmdError, OSError) as error:
        cause = error if isinstance(error, OSError) else error.__cause__
        if isinstance(cause, OSError) and cause.errno in _TRANSIENT:
            raise
        return f"cannot replay its journal: {error}"
    finally:
        (journal / _RESERVE).unlink(missing_ok=True)
    sync_directory(journal)
    return ""


def _apply_round(
    path: Path,
    roots: Mapping[str, str | None],
    reserve: "_Reserve",
    is_paced: Callable[[], bool],
    written: Written,
) -> None:
    with _open_round(path) as (volume, changes), closing(_SyncBatch()) as batch:
        if volume not in roots:
            raise SystemFailureError(f"{path.name} has no valid header")
        if (tree := roots[volume]) is None:
            return
        with (
            closing_fd(os.open(tree, DIRECTORY | os.O_NOFOLLOW)) as root,
            closing(
                TreeWriter(root, reserve.release, batch.add, is_replay=True, is_paced=is_paced)
            ) as writer,
        ):
            for change in changes:
                written.apply(writer, change)
        batch.sync()


@contextmanager
def _open_round(path: Path) -> Iterator[tuple[str, Iterator[wire.Change]]]:
    """The volume of a round, which is "" without a valid header, and its checked changes."""
    with path.open("rb") as file:

        def read(size: int) -> bytes:
            if len(data := file.read(size)) < size:
                raise SystemFailureError(f"{path.name} is truncated")
            return data

        messages = wire.read_frames(read, list[Message])
        header = next(messages)
        body = takewhile(lambda message: not isinstance(message, wire.Confirm), messages)
        changes = map(ChangeChecker().check, map(Decompressor().expand, body))
        yield header.volume if isinstance(header, Round) else "", changes


class _Reserve:
    """Releases the reserved space just ahead of the writes, so that little of it is exposed to other programs."""

    def __init__(self, path: Path) -> None:
        self._path, self._released_bytes = path, 0
        self._size = path.stat().st_size if path.exists() else 0

    def release(self, data_bytes: int) -> None:
        self._released_bytes -= data_bytes + FILE_BYTES
        if self._released_bytes < 0 and self._size:
            self._released_bytes += RELEASE_BYTES
            self._size = max(0, self._size - RELEASE_BYTES)
            os.truncate(self._path, self._size)


class _SyncBatch:
    """Owns the descriptors of changed files and directories until they are synced."""

    def __init__(self) -> None:
        self._descriptors: list[int] = []

    def add(self, descriptor: int) -> None:
        self._descriptors.append(descriptor)
        start_writeback(descriptor)
        if len(self._descriptors) >= UNSYNCED_FILES_MAX:
            self.sync()

    def sync(self) -> None:
        for descriptor in self._descriptors:
            os.fsync(descriptor)
        self.close()

    def close(self) -> None:
        while self._descriptors:
            os.close(self._descriptors.pop())
