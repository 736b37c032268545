"""The agent's state on disk: its tasks with their last status, and the network records, in an append-only file.

Each entry has a length and a checksum; the latest entry of a task counts. Appending costs a hundredth of replacing the
file. Nothing is fsynced: after a crash of the machine no container runs, and a manager sends everything again. What
follows a damaged entry is dropped for the same reason.
"""

import errno
import logging
import os
import struct
import zlib
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final, assert_never

from common.encoding.codec import CodecError, decode, encode, tagged
from common.model.task import Task, TaskStatus
from common.protocol.network_records import Record, record_key
from common.system.files import NEW_SUFFIX

COMPACT_RECORDS_MIN: Final = 1000
"""The file is compacted once it has this many obsolete entries, and more of them than current ones."""
COMPACT_BYTES_MIN: Final = 16 * 1024 * 1024
"""The same for their size."""
_HEAD: Final = struct.Struct(">II")
_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class Remembered:
    """A task of this node, and its status as last reported."""

    task: Task
    status: TaskStatus


@dataclass(frozen=True, slots=True, kw_only=True)
class Forgotten:
    """A task that was removed from this node."""

    task_id: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Known:
    """A network record (``common.protocol.network_records``)."""

    record: Record


@dataclass(frozen=True, slots=True, kw_only=True)
class Unknown:
    """A network record that was deleted."""

    key: str


_Entry = Remembered | Forgotten | Known | Unknown
tagged(Remembered, Forgotten, Known, Unknown)


class StateFile:
    """The agent's state file. ``load`` opens it, ``close`` closes it."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._live: dict[str, Remembered] = {}
        self._known: dict[str, Record] = {}
        self._unsaved: set[str] = set()
        """Keys of records that were to be saved and could not."""
        self._spans: dict[tuple[bool, str], tuple[int, int]] = {}
        """The start and the length of each current entry, by whether it is a task and by its key."""
        self._records = self._bytes = self._live_bytes = 0
        self._descriptor: int | None = None

    def load(self) -> list[Remembered]:
        """Everything remembered.

        Raises:
            OSError: the file cannot be read or written.
        """
        self._file.parent.mkdir(parents=True, exist_ok=True)
        self.close()
        self._descriptor = self._open(self._file)
        self._live.clear()
        self._known.clear()
        self._unsaved.clear()
        for record, end in _records(self._file.read_bytes()):
            self._note(record, end - self._bytes)
        os.ftruncate(self._descriptor, self._bytes)
        return list(self._live.values())

    def save(self, task: Task, status: TaskStatus) -> None:
        """Saves a task and its status.

        Raises:
            OSError: it could not be written; what was written before stands.
        """
        self._append(Remembered(task=task, status=status))

    def forget(self, task_id: str) -> None:
        """Removes a task. Removing an unknown one has no effect.

        Raises:
            OSError: as ``save``.
        """
        if task_id in self._live:
            self._append(Forgotten(task_id=task_id))

    def records(self) -> Mapping[str, Record]:
        """All network records."""
        return dict(self._known)

    def save_records(self, records: Mapping[str, Record], changed: Collection[str]) -> None:
        """Saves network records; ``changed`` are the keys of those that may have changed.

        Raises:
            OSError: as ``save``; what could not be written is tried again with the next call.
        """
        self._unsaved.update(changed)
        for key in tuple(self._unsaved):
            record = records.get(key)
            if record != self._known.get(key):
                self._append(Unknown(key=key) if record is None else Known(record=record))
            self._unsaved.discard(key)

    def close(self) -> None:
        """Closes the file."""
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None
            self._records = self._bytes = self._live_bytes = 0
            self._spans.clear()

    def clear(self) -> None:
        """Forgets everything."""
        self.close()
        self._live.clear()
        self._known.clear()
        self._unsaved.clear()
        self._file.unlink(missing_ok=True)

    def _append(self, record: _Entry) -> None:
        assert self._descriptor is not None, "load() must be called first"  # noqa: S101
        data = _framed(record)
        _write_whole(self._descriptor, data)
        self._note(record, len(data))
        live, live_bytes = len(self._spans), self._live_bytes
        is_long = self._records - live > max(COMPACT_RECORDS_MIN, live)
        if is_long or self._bytes - live_bytes > max(COMPACT_BYTES_MIN, live_bytes):
            self._write_anew(self._descriptor)

    def _note(self, record: _Entry, length: int) -> None:
        """Takes in the entry at the end of the file."""
        match record:
            case Remembered(task=task):
                place = True, task.id
                self._live[task.id] = record
            case Forgotten(task_id=task_id):
                place = True, task_id
                self._live.pop(task_id, None)
            case Known(record=known):
                place = False, record_key(known)
                self._known[place[1]] = known
            case Unknown(key=key):
                place = False, key
                self._known.pop(key, None)
            case _:
                assert_never(record)
        self._live_bytes -= self._spans.get(place, (0, 0))[1]
        if isinstance(record, Remembered | Known):
            self._spans[place] = self._bytes, length
            self._live_bytes += length
        else:
            self._spans.pop(place, None)
        self._records += 1
        self._bytes += length

    def _write_anew(self, source: int) -> None:
        """Compacts the file to its current entries. They are copied: encoding large tasks again takes too long."""
        new = self._file.with_name(self._file.name + NEW_SUFFIX)
        new.touch(mode=0o600)  # environments hold secrets
        spans, size = {}, 0
        with new.open("wb") as target:
            for place, (start, length) in self._spans.items():
                target.write(os.pread(source, length, start))
                spans[place] = size, length
                size += length
        new.replace(self._file)
        self.close()
        self._descriptor = self._open(self._file)
        self._spans, self._records = spans, len(spans)
        self._bytes = self._live_bytes = size

    @staticmethod
    def _open(file: Path) -> int:
        return os.open(file, os.O_RDWR | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)


def _framed(record: _Entry) -> bytes:
    data = encode(record)
    return _HEAD.pack(len(data), zlib.crc32(data)) + data


def _records(data: bytes) -> Iterator[tuple[_Entry, int]]:
    """Each entry with its end offset, up to the first damaged one."""
    place = 0
    while place < len(data):
        try:
            length, checksum = _HEAD.unpack_from(data, place)
            body = data[place + _HEAD.size : place + _HEAD.size + length]
            if len(body) != length or zlib.crc32(body) != checksum:
                raise CodecError("checksum mismatch")  # noqa: TRY301 - one way to end
            record: _Entry = decode(_Entry, body)  # type: ignore[arg-type]  # a union is a kind, too
        except (CodecError, struct.error) as error:
            _log.warning("the state file is corrupt starting at byte %d: %s", place, error)
            return
        place += _HEAD.size + length
        yield record, place


def _write_whole(descriptor: int, data: bytes) -> None:
    """Appends all bytes or none."""
    size = os.fstat(descriptor).st_size
    if os.write(descriptor, data) != len(data):
        os.ftruncate(descriptor, size)
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
