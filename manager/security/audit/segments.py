"""One partition of the audit log on disk: numbered files, of which the oldest are deleted. It blocks."""

import os
import re
from pathlib import Path
from typing import Final

from common.system.descriptors import closing_fd

SEGMENT_BYTES: Final = 2 * 1024 * 1024
"""A file of this size takes no further write."""
_NAME: Final = re.compile(r"([a-z-]+)\.(\d{8,})\.jsonl")


def segments_in(directory: Path) -> dict[str, list[Path]]:
    """The files of each partition, oldest first."""
    found: dict[str, list[Path]] = {}
    for path in sorted(directory.glob("*.jsonl")) if directory.is_dir() else ():
        if match := _NAME.fullmatch(path.name):
            found.setdefault(match[1], []).append(path)
    return found


class Partition:
    """Appends lines. No file stays open, so one that an operator deletes is created again."""

    def __init__(self, directory: Path, name: str, bytes_max: int) -> None:
        self._directory, self._name, self._bytes_max = directory, name, bytes_max
        self._current: Path | None = None
        self._unsynced: set[Path] = set()

    def append(self, data: bytes) -> None:
        """Writes all of the data or none.

        Raises:
            OSError: it cannot be written.
        """
        path, self._current = self._current or self._rotate(), None
        with closing_fd(os.open(path, os.O_RDWR | os.O_APPEND | os.O_CREAT, 0o600)) as descriptor:
            size = os.fstat(descriptor).st_size
            if size and os.pread(descriptor, 1, size - 1) != b"\n":
                data = b"\n" + data  # a crash has torn the last line
            _write_all(descriptor, data, size)
        self._unsynced.add(path)
        if size + len(data) < SEGMENT_BYTES:
            self._current = path

    def sync(self) -> None:
        """Flushes what was appended to the disk.

        Raises:
            OSError: the disk reports an error.
        """
        while self._unsynced:
            try:
                descriptor = os.open(self._unsynced.pop(), os.O_WRONLY)
            except FileNotFoundError:
                continue  # rotated out
            with closing_fd(descriptor):
                os.fdatasync(descriptor)

    def _rotate(self) -> Path:
        """The file to write to; deletes the oldest files to leave room for all of it."""
        self._directory.mkdir(mode=0o700, exist_ok=True)
        full = segments_in(self._directory).get(self._name, [])
        number = int(full[-1].name.split(".")[1]) if full else 0
        if full and full[-1].stat().st_size < SEGMENT_BYTES:
            full.pop()
        else:
            number += 1
        used = SEGMENT_BYTES
        for path in reversed(full):
            used += path.stat().st_size
            if used > self._bytes_max:
                path.unlink()
        return self._directory / f"{self._name}.{number:08d}.jsonl"


def _write_all(descriptor: int, data: bytes, size_before: int) -> None:
    try:
        while data:
            data = data[os.write(descriptor, data) :]
    except OSError:
        os.ftruncate(descriptor, size_before)
        raise
