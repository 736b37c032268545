"""The snapshots on disk: written atomically, encrypted; only the newest is kept.

A snapshot is written under another name, synced, renamed, and its name synced, before it counts: so one that is seen
under its name and does not fit is damaged, and is refused rather than passed over. Only then the snapshot before goes,
and the part of the log that it covers (``Journal.compact``), or all of the log when it came from another member
(``Journal.restart_after``).
"""

import logging
import re
from typing import Final, Self

from common.errors import SystemFailureError, TooLargeError
from manager.raft.log import SNAPSHOT_PART_BYTES_MAX
from manager.raft.storage.disk import NEW_SUFFIX, Directory, File, describe_failure
from manager.raft.storage.encryption import Seal
from manager.raft.storage.snapshot_file import (
    CONFIGURATION_BYTES_MAX,
    PARTS_MAX,
    Digest,
    SnapshotDamagedError,
    SnapshotMeta,
    SnapshotReader,
    pack_snapshot_end,
    pack_snapshot_header,
)
from manager.raft.storage.wal_format import NOWHERE, Position

_log = logging.getLogger("swarmd.raft.snapshots")

SYNC_BYTES: Final = 4 * 1024 * 1024
"""How much data is written between two syncs, so that the log does not wait for all of it."""
_NAME = re.compile(r"snapshot-(\d{16})")
_LEFT_OVER = re.compile(rf"snapshot-\d{{16}}\.\d+{re.escape(NEW_SUFFIX)}")


class SnapshotGoneError(SystemFailureError):
    """The snapshot was replaced by a newer one."""


class Snapshots:
    """The newest snapshot in a directory, and those being written."""

    def __init__(self, directory: Directory, seal: Seal) -> None:
        """Use ``load``."""
        self._directory, self._seal = directory, seal
        self._begun = 0
        self.latest: SnapshotMeta | None = None

    @classmethod
    def load(cls, directory: Directory, seal: Seal) -> Self:
        """Opens the newest snapshot; removes older and incomplete ones.

        Raises:
            SnapshotDamagedError: the newest is not what was written.
            SystemFailureError: the disk fails.
        """
        self = cls(directory, seal)
        with describe_failure(f"open the snapshots in {directory.name}"):
            names = directory.list()
            for name in names:
                if _LEFT_OVER.fullmatch(name):
                    directory.remove(name)
            indexes = sorted(int(match[1]) for name in names if (match := _NAME.fullmatch(name)))
            if indexes:
                directory.sync()  # the name may not be durable yet
                with self._open(indexes[-1]) as reader:
                    self.latest = reader.meta
                for index in indexes[:-1]:
                    directory.remove(_name(index))
        return self

    @property
    def position(self) -> Position:
        """The last entry of the newest snapshot; ``NOWHERE`` if there is none."""
        return self.latest.position if self.latest is not None else NOWHERE

    def create(self, index: int, term: int, configuration: bytes) -> "SnapshotWriter":
        """Starts to write a snapshot of the state at that index.

        Raises:
            OSError: the disk fails.
        """
        if index < self.position.index:
            raise ValueError(
                f"the snapshot of entry {index} is older than the existing one at {self.position}"
            )
        if len(configuration) > CONFIGURATION_BYTES_MAX:
            raise TooLargeError(f"the configuration is too large: {len(configuration)} bytes")
        self._begun += 1
        return SnapshotWriter(self, Position(index, term), configuration, self._begun)

    def open(self, meta: SnapshotMeta) -> "SnapshotReader":
        """Opens a snapshot for reading; it stays readable when a newer one replaces it.

        Raises:
            SnapshotGoneError: a newer one has taken its place.
            SnapshotDamagedError: it is not what was written.
            SystemFailureError: the disk fails.
        """
        with describe_failure(f"open the snapshot of entry {meta.index} in {self._directory.name}"):
            try:
                reader = self._open(meta.index)
            except FileNotFoundError as error:
                raise SnapshotGoneError(
                    f"the snapshot of entry {meta.index} no longer exists"
                ) from error
        if reader.meta != meta:
            reader.close()
            raise SnapshotGoneError(f"the snapshot of entry {meta.index} has been replaced")
        return reader

    def _open(self, index: int) -> "SnapshotReader":
        file = self._directory.open(_name(index))
        try:
            reader = SnapshotReader(file, self._seal)
            reader.check_index(index)
        except BaseException:
            file.close()
            raise
        return reader

    def _keep(self, meta: SnapshotMeta, name: str) -> SnapshotMeta:
        """Replaces the former snapshot by a complete one, unless the former is newer."""
        before = self.latest
        if before is not None and before.index > meta.index:
            self._directory.remove(name)
            return before
        self._directory.rename(name, _name(meta.index))
        self._directory.sync()
        self.latest = meta
        if before is not None and before.index < meta.index:
            try:
                self._directory.remove(_name(before.index))
            except OSError as error:  # harmless: the next start removes it
                _log.warning("cannot remove an old snapshot", extra={"error": str(error)})
        return meta


class SnapshotWriter:
    """Writes one snapshot, in one thread at a time. Without ``finish`` it is discarded."""

    def __init__(
        self, snapshots: Snapshots, position: Position, configuration: bytes, serial: int
    ) -> None:
        self._snapshots, self.position, self._configuration = snapshots, position, configuration
        self._name = f"{_name(position.index)}.{serial}{NEW_SUFFIX}"
        self._lengths: list[int] = []
        self._bytes = 0
        self._digest = Digest(position, configuration)
        header, self._cipher = pack_snapshot_header(position, snapshots._seal)  # noqa: SLF001 - one module's
        self._file: File | None = snapshots._directory.create(self._name)  # noqa: SLF001
        self._size = self._synced = 0
        try:
            self._write(header)
        except BaseException:
            self.abort()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.abort()

    @property
    def parts(self) -> int:
        """The number of parts so far."""
        return len(self._lengths)

    def add(self, part: bytes) -> None:
        """Writes the next part.

        Raises:
            TooLargeError: the part, or the snapshot with it.
            OSError: the disk fails.
        """
        if len(part) > SNAPSHOT_PART_BYTES_MAX or self.parts >= PARTS_MAX:
            raise TooLargeError(f"snapshot too large at part {self.parts} ({len(part)} bytes)")
        self._write(self._cipher.seal(self.parts, part))
        self._lengths.append(len(part))
        self._bytes += len(part)
        self._digest.add(part)
        if self._size - self._synced >= SYNC_BYTES:
            self._sync()

    def finish(self, digest: bytes | None = None) -> SnapshotMeta:
        """Makes it durable; returns the newest snapshot, which may be another one.

        Raises:
            SnapshotDamagedError: it is not the one with that ``digest``; it is thrown away.
            OSError: the disk fails.
        """
        meta = SnapshotMeta(
            index=self.position.index,
            term=self.position.term,
            configuration=self._configuration,
            parts=self.parts,
            size_bytes=self._bytes,
            digest=self._digest.value(),
        )
        if digest is not None and digest != meta.digest:
            self.abort()
            raise SnapshotDamagedError(
                f"the received snapshot of entry {meta.index} does not match the one that was sent"
            )
        self._write(pack_snapshot_end(meta, self._lengths, self._cipher))
        self._sync()
        self._open_file().close()
        self._file = None
        return self._snapshots._keep(meta, self._name)  # noqa: SLF001 - one module's

    def abort(self) -> None:
        """Discards it, unless it was finished.

        Raises:
            OSError: the disk fails.
        """
        if self._file is not None:
            file, self._file = self._file, None
            file.close()
            self._snapshots._directory.remove(self._name)  # noqa: SLF001 - one module's

    def _write(self, data: bytes) -> None:
        self._open_file().write(data, self._size)
        self._size += len(data)

    def _sync(self) -> None:
        self._open_file().sync()
        self._synced = self._size

    def _open_file(self) -> File:
        if self._file is None:
            raise ValueError("the snapshot is finished")
        return self._file


def _name(index: int) -> str:
    return f"snapshot-{index:016}"
