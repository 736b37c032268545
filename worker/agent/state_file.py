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
from collections import deque
from collections.abc import Callable, Collection, Generator, Iterator, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import BinaryIO, Final, Self, assert_never

from common.encoding.codec import CodecError, decode, encode, tagged
from common.model.task import Task, TaskStatus
from common.model.traffic import TrafficStage
from common.protocol.network_records import NodeRecord, Record, as_saved, record_key
from common.system.files import NEW_SUFFIX, replace_durably

COMPACT_RECORDS_MIN: Final = 1000
"""The file is compacted once it has this many obsolete entries, and more of them than current ones."""
COMPACT_BYTES_MIN: Final = 16 * 1024 * 1024
"""The same for their size."""
COPIED_BYTES_MAX: Final = 4 * 1024 * 1024
"""How much of a compaction is done with one append. The old file stays in use until all is copied."""
_ENTRY_BYTES_MIN: Final = 4096
"""What a smaller entry counts for."""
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

    def __init__(self, file: Path, on_failure: Callable[[OSError], None] = lambda _: None) -> None:
        """``on_failure`` is called when a write fails; ``save_refused`` then repeats it."""
        self._file, self._on_failure = file, on_failure
        self._refused: dict[str, Remembered | Forgotten] = {}
        """The latest entry of each task that could not be written."""
        self._new_file = file.with_name(file.name + NEW_SUFFIX)
        self._encrypted = file.with_name(file.name + ".encrypted")
        """Exists while traffic is encrypted. Unlike an entry, it outlasts a power cut and needs no free block."""
        self._live: dict[str, Remembered] = {}
        self._known: dict[str, Record] = {}
        self._unsaved: set[str] = set()
        """Keys of records that have yet to be saved."""
        self._spans: dict[tuple[bool, str], tuple[int, int]] = {}
        """The start and the length of each current entry, by whether it is a task and by its key."""
        self._records = self._bytes = self._live_bytes = 0
        self._descriptor: int | None = None
        self._compaction: Generator[bool, None, None] | None = None
        self._uncopied: deque[tuple[bool, str]] = deque()
        """The entries that the compaction has yet to copy, or to copy again."""

    @classmethod
    def read(cls, file: Path) -> Self:
        """Reads the file without opening it for changes, so an agent may start meanwhile.

        Raises:
            OSError: the file cannot be read.
        """
        found = cls(file)
        with file.open("rb") as stream:
            for record, end in _records(stream):
                found._note(record, end - found._bytes)
        return found

    def load(self) -> Iterator[None]:
        """Opens and reads the file. It yields after each entry, so that the caller can pause.

        Raises:
            OSError: the file cannot be read or written.
        """
        self._file.parent.mkdir(parents=True, exist_ok=True)
        self.close()
        self._descriptor = self._open(self._file)
        self._live.clear()
        self._known.clear()
        self._unsaved.clear()
        self._refused.clear()
        with self._file.open("rb") as file:
            for record, end in _records(file):
                self._note(record, end - self._bytes)
                yield
        os.ftruncate(self._descriptor, self._bytes)

    def tasks(self) -> list[Remembered]:
        """All tasks."""
        return list(self._live.values())

    def save(self, task: Task, status: TaskStatus) -> None:
        """Saves a task and its status. If that fails, what was written before stands."""
        self._save_task(task.id, Remembered(task=task, status=status))

    def is_saved(self, task_id: str) -> bool:
        """Whether the last ``save`` of the task has been written."""
        return task_id not in self._refused

    def forget(self, task_id: str) -> None:
        """Removes a task. Removing an unknown one has no effect."""
        self._refused.pop(task_id, None)
        if task_id in self._live:
            self._save_task(task_id, Forgotten(task_id=task_id))

    def _save_task(self, task_id: str, entry: Remembered | Forgotten) -> bool:
        try:
            self._append(entry)
        except OSError as error:
            self._refused[task_id] = entry
            self._on_failure(error)
            return False
        self._refused.pop(task_id, None)
        return True

    def save_refused(self) -> Iterator[None]:
        """Saves the tasks that could not be written, up to the first failure; yields after each."""
        for task_id in tuple(self._refused):
            if task_id in self._refused and not self._save_task(task_id, self._refused[task_id]):
                return
            yield

    def records(self) -> Mapping[str, Record]:
        """All network records. Outdated ones never turn encrypted traffic into plain."""
        records = dict(self._known)
        for key, record in self._known.items() if self._encrypted.exists() else ():
            if isinstance(record, NodeRecord):
                records[key] = replace(record, stage=max(record.stage, TrafficStage.SENDING))
        return records

    def _save_encryption(self, records: Mapping[str, Record]) -> None:
        changed = map(records.get, self._unsaved)
        node = next((record for record in changed if isinstance(record, NodeRecord)), None)
        try:
            if node and node.stage < TrafficStage.SENDING:
                self._encrypted.unlink(missing_ok=True)
            elif node and not self._encrypted.exists():
                replace_durably(self._encrypted, b"")
        except OSError as error:
            self._on_failure(error)

    def note_records(self, changed: Collection[str]) -> None:
        """Notes the keys of network records that may have changed, for ``save_records``."""
        self._unsaved.update(changed)

    def save_records(self, records: Mapping[str, Record]) -> Iterator[None]:
        """Saves the noted records, and yields after each. What is left is saved by the next call."""
        self._save_encryption(records)
        for key in tuple(self._unsaved):
            record = as_saved(records.get(key))
            if record != self._known.get(key):
                try:
                    self._append(Unknown(key=key) if record is None else Known(record=record))
                except OSError as error:
                    self._on_failure(error)
                    return
            self._unsaved.discard(key)
            yield

    def close(self) -> None:
        """Closes the file, and abandons a compaction."""
        if self._compaction is not None:
            self._compaction.close()
            self._compaction = None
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
        self._encrypted.unlink(missing_ok=True)
        self._new_file.unlink(missing_ok=True)  # left by a crash during a compaction

    def _append(self, record: _Entry) -> None:
        assert self._descriptor is not None, "load() must be called first"  # noqa: S101
        data = _framed(record)
        _write_whole(self._descriptor, data)
        place = self._note(record, len(data))
        compaction, self._compaction = self._compaction, None
        if compaction is not None:
            self._uncopied.append(place)
        elif self._is_wasteful():
            compaction = self._compact(self._descriptor)
        if compaction is not None and next(compaction, False):
            self._compaction = compaction

    def _is_wasteful(self) -> bool:
        live, live_bytes = len(self._spans), self._live_bytes
        is_long = self._records - live > max(COMPACT_RECORDS_MIN, live)
        return is_long or self._bytes - live_bytes > max(COMPACT_BYTES_MIN, live_bytes)

    def _note(self, record: _Entry, length: int) -> tuple[bool, str]:
        """Takes in the entry at the end of the file; returns its key in ``_spans``."""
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
        return place

    def _compact(self, source: int) -> Generator[bool, None, None]:
        """Copies the current entries to a new file, and yields True between parts. Encoding them takes too long."""
        new = self._new_file
        new.touch(mode=0o600)  # environments hold secrets
        self._uncopied = deque(self._spans)
        spans: dict[tuple[bool, str], tuple[int, int]] = {}
        size = count = work = 0
        try:
            with new.open("wb", buffering=0) as target:
                while self._uncopied:
                    if work >= COPIED_BYTES_MAX:
                        work = 0
                        yield True
                    is_task, key = place = self._uncopied.popleft()
                    if place in self._spans:
                        start, length = self._spans[place]
                        data, spans[place] = os.pread(source, length, start), (size, length)
                    else:
                        data = _framed(Forgotten(task_id=key) if is_task else Unknown(key=key))
                        spans.pop(place, None)
                    _write_whole(target.fileno(), data)
                    size, count = size + len(data), count + 1
                    work += max(len(data), _ENTRY_BYTES_MIN)
            new.replace(self._file)
        finally:
            new.unlink(missing_ok=True)
        os.close(source)
        self._descriptor = None  # should the next line fail
        self._descriptor = self._open(self._file)
        self._spans, self._records, self._bytes = spans, count, size

    @staticmethod
    def _open(file: Path) -> int:
        return os.open(file, os.O_RDWR | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)


def _framed(record: _Entry) -> bytes:
    data = encode(record)
    return _HEAD.pack(len(data), zlib.crc32(data)) + data


def _records(file: BinaryIO) -> Iterator[tuple[_Entry, int]]:
    """Each entry with its end offset, up to the first damaged one."""
    place, size = 0, os.fstat(file.fileno()).st_size
    while place < size:
        try:
            length, checksum = _HEAD.unpack(file.read(_HEAD.size))
            body = file.read(min(length, size - place))
            if not length or place + _HEAD.size + length > size:  # zeros would pass the checksum
                raise EOFError  # noqa: TRY301 - like a short head
            if zlib.crc32(body) != checksum:
                raise CodecError("checksum mismatch")  # noqa: TRY301 - one way to end
            record: _Entry = decode(_Entry, body)  # type: ignore[arg-type]  # a union is a kind, too
        except (EOFError, struct.error):
            _log.warning("%s is incomplete from byte %d, as after a power cut", file.name, place)
            return
        except CodecError as error:
            _log.warning("%s is corrupt starting at byte %d: %s", file.name, place, error)
            return
        place += _HEAD.size + length
        yield record, place


def _write_whole(descriptor: int, data: bytes) -> None:
    """Appends all bytes or none."""
    size = os.fstat(descriptor).st_size
    if os.write(descriptor, data) != len(data):
        os.ftruncate(descriptor, size)
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
