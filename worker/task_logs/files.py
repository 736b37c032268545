"""The directory with the logs of removed tasks. Everything here blocks.

``TASK/log``, ``log.1``, … are the container's files, newest first, and ``TASK/record`` says whose they are. The record
is written last and deleted first, and nothing is flushed: a directory without a valid one is left over from a crash.
"""

import os
import zlib
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from common.encoding.codec import CodecError, decode, encode
from worker.kernel.fs.directory_trees import remove_tree
from worker.task_logs.retention import FILES_MAX, Space

_RECORD: Final = "record"
_CHECKSUM_BYTES: Final = 4
_BLOCK_BYTES: Final = 512


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskRecord:
    """What is known of a removed task. Fields are encoded by position."""

    task_id: str
    key: str
    """``log_key`` of its service."""
    service_id: str
    node_id: str
    """An earlier release leaves the directory behind when the node joins another swarm."""
    slot: int | None
    run: int
    spec_version: int
    created_at: float
    """Of its container, by this node's clock: no line is older."""
    removed_at: float
    driver: str
    attributes: Mapping[str, str] = field(default_factory=dict)
    log_owner: str | None = None
    """As ``Task.log_owner``; None if it is unknown, as in the records of 0.4.0."""


class LogFiles:
    """Raises ``OSError`` if the disk fails."""

    def __init__(self, root: Path) -> None:
        self._root = root

    def path(self, task_id: str, number: int = 0) -> Path:
        """The newest file of a task's log, or an older one."""
        return self._root / task_id / (f"log.{number}" if number else "log")

    def space(self) -> Space:
        """Of the file system."""
        found = os.statvfs(self._root.parent)
        return Space(
            total_bytes=found.f_blocks * found.f_frsize,
            free_bytes=found.f_bavail * found.f_frsize,
            total_inodes=found.f_files,
            free_inodes=found.f_favail,
        )

    def load(self) -> list[tuple[TaskRecord, tuple[int, ...]]]:
        """The records with the sizes of their files. Deletes everything else."""
        found = []
        for directory in [*self._root.iterdir()] if self._root.is_dir() else ():
            record = _read(directory)
            if record is not None and (sizes := self._sizes(record.task_id)):
                found.append((record, sizes))
            else:
                remove_tree(str(directory))
        if not found:
            self.clear()
        return found

    def add(self, record: TaskRecord, source: str) -> tuple[int, ...]:
        """Links the files of a container's log, which keeps its own until it is removed. Returns their sizes."""
        task_id = record.task_id
        names = [source, *(f"{source}.{number}" for number in range(1, FILES_MAX))]
        files = [one for one in map(Path, names) if one.exists() and one.stat().st_size]
        self.shrink(task_id, 0)  # of an attempt before a crash
        if not files:
            return ()
        self._root.mkdir(mode=0o700, exist_ok=True)
        (self._root / task_id).mkdir(mode=0o700)
        try:
            for number, file in enumerate(files):
                self.path(task_id, number).hardlink_to(file)
            data = encode(record)
            (self._root / task_id / _RECORD).write_bytes(_checksum(data) + data)
        except OSError:
            self.shrink(task_id, 0)
            raise
        return self._sizes(task_id)

    def shrink(self, task_id: str, files: int) -> None:
        """Leaves the newest files of a log, or nothing of it. This needs no free space."""
        if files:
            for number in reversed(range(files, FILES_MAX)):
                self.path(task_id, number).unlink(missing_ok=True)
        else:
            (self._root / task_id / _RECORD).unlink(missing_ok=True)
            remove_tree(str(self._root / task_id))

    def clear(self) -> None:
        """Removes the directory, so that the next swarmd has nothing to load."""
        remove_tree(str(self._root))

    def _sizes(self, task_id: str) -> tuple[int, ...]:
        sizes: list[int] = []
        while len(sizes) < FILES_MAX and (path := self.path(task_id, len(sizes))).is_file():
            sizes.append(path.stat().st_blocks * _BLOCK_BYTES)
        return tuple(sizes)


def _checksum(data: bytes) -> bytes:
    return zlib.crc32(data).to_bytes(_CHECKSUM_BYTES)


def _read(directory: Path) -> TaskRecord | None:
    try:
        content = (directory / _RECORD).read_bytes()
        data = content[_CHECKSUM_BYTES:]
        record = decode(TaskRecord, data) if content.startswith(_checksum(data)) else None
    except (FileNotFoundError, NotADirectoryError, CodecError):
        return None
    return record if record is not None and record.task_id == directory.name else None
