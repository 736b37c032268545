"""The segment files of the WAL: read at the start, then appended to, one durable batch at a time.

A process writes only to segments which it created itself. A segment is created under another name, written up to its
first batch (where the log stands, and the hard state), synced, renamed, and its name synced, before anything in it
counts. So a segment that is seen under its name is never half there.

On a full disk the reserve, a preallocated file, becomes the next segment: no other program can take that space.
"""

import logging
import re
from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass

from common.system.disk_space import is_disk_full
from manager.raft.storage.disk import NEW_SUFFIX, Directory, File
from manager.raft.storage.encryption import Cipher, Seal
from manager.raft.storage.wal_format import (
    HEADER_BYTES,
    NOWHERE,
    Begins,
    Follows,
    HardState,
    Header,
    Item,
    JournalDamagedError,
    Position,
    SegmentReader,
    pack_batch,
    pack_header,
    pack_item,
    unpack_header,
)
from manager.raft.storage.wal_watermark import LogEnd, Watermark

_log = logging.getLogger("swarmd.raft.journal")

SEGMENT_BYTES_MAX = 4 * 1024 * 1024
"""The size at which a segment is closed; a new key closes it, too."""
ALLOCATE_BYTES = 1024 * 1024
"""The size of preallocated space: a sync is faster if the file does not grow."""
RESERVE_NAME = "reserve"
_RESERVE_HEAD_BYTES = 4096
"""Overwritten when the reserve is used: an interrupted attempt may have left a header there."""
_NAME = re.compile(r"log-(\d{16})")


def segment_name(number: int) -> str:
    """The file name of a segment."""
    return f"log-{number:016}"


@dataclass(frozen=True, slots=True)
class Batch:
    """Items that become durable together."""

    items: Sequence[bytes]
    """The encoded items."""
    end: Position
    """The last entry once they are written."""
    state: HardState
    """The hard state once they are written."""
    begins: Position | None = None
    """If set, the log restarts after this position, and the items are obsolete."""


@dataclass(frozen=True, slots=True)
class Found:
    """A segment that existed at the start."""

    name: str
    header: Header
    cipher: Cipher
    bytes_after: int | None
    """The size according to the next segment; None for the last one."""


@dataclass(frozen=True, slots=True)
class _Last:
    """The end of the last segment that existed at the start."""

    name: str
    number: int
    end: int
    """The offset after the last complete batch."""
    size: int
    torn: int
    """The number of bytes that an interrupted write left."""


@dataclass(slots=True)
class _Current:
    """The segment that this process appends to."""

    number: int
    file: File
    cipher: Cipher
    size: int
    batches: int
    allocated: int
    """The size with preallocated space."""

    def close(self) -> None:
        """Releases preallocated space and closes the file."""
        try:
            if self.allocated > self.size:
                self.file.truncate(self.size)
        finally:
            self.file.close()


class Segments:
    """The segments in one directory, used by one thread at a time."""

    def __init__(self, directory: Directory, seal: Seal, reserve_bytes: int = 0) -> None:
        self._directory, self._seal = directory, seal
        self._watermark = Watermark(directory)
        self._reserve_bytes, self._has_reserve = reserve_bytes, False
        self._first: tuple[Begins | Follows, HardState] | None = None
        """The start of this process's first segment, until that is created."""
        self._needs_next = False
        """A next segment may exist, which records the size of the current one: that must not grow any more."""
        self._starts: dict[int, Position] = {}
        """The last entry at the start of each segment, which decides what can be removed."""
        self._last: _Last | None = None
        self._next_number, self._bytes_before = 1, 0
        self._last_begins_anew = self._begins_anew = False
        self._current: _Current | None = None
        self._end, self._state = NOWHERE, HardState()

    # ------------------------------------------------------------------------------- at the start

    def find(self) -> list[Found]:
        """The segments without a gap up to the last one, oldest first; removes incomplete ones.

        An interrupted removal may leave a gap. Segments before it are not needed if the next one begins
        within the snapshot, which the caller checks.

        Raises:
            JournalDamagedError: one of them is not what was written.
        """
        names = self._directory.list()
        self._directory.sync()  # the names may not be durable yet
        if RESERVE_NAME in names:
            with closing(self._directory.open(RESERVE_NAME)) as file:
                self._has_reserve = file.size() >= self._reserve_bytes and _is_blank(file)
        for name in names:
            if name.endswith(NEW_SUFFIX) and _NAME.fullmatch(name.removesuffix(NEW_SUFFIX)):
                self._directory.remove(name)
        numbers = sorted(int(match[1]) for name in names if (match := _NAME.fullmatch(name)))
        together = [
            n for place, n in enumerate(numbers) if numbers[-1] - n == len(numbers) - 1 - place
        ]
        self._starts = {n: NOWHERE for n in numbers if n not in together}
        headers = [self._header(number) for number in together]
        sizes = [*(header.bytes_before for header, _ in headers[1:]), None]
        return [
            Found(segment_name(header.number), header, cipher, size)
            for (header, cipher), size in zip(headers, sizes, strict=False)
        ]

    def read(self, found: Found) -> Iterator[list[Item]]:
        """Yields the batches of a segment. The last one may end with an interrupted write.

        Raises:
            JournalDamagedError: it is not what was written.
        """
        with closing(self._directory.open(found.name)) as file:
            size = file.size() if found.bytes_after is None else found.bytes_after
            data = file.read(0, size)
            reader = SegmentReader(data, file.name, found.cipher)
            yield from reader
            if found.bytes_after is not None:
                reader.check_end(found.bytes_after)
            elif (
                not reader.batches
            ):  # a segment gets its name only after its first batch is durable
                raise JournalDamagedError(
                    f"{file.name} is damaged at byte {reader.end}: its first record is incomplete"
                )
            else:
                self._last = _Last(
                    found.name, found.header.number, reader.end, size, reader.torn_bytes()
                )
                self._go_on_behind(found.header, reader)

    def check_watermark(self) -> None:
        """Refuses a log that ends before a batch that was durable. Call it after the last segment is read.

        Raises:
            JournalDamagedError: it does.
        """
        durable, last = self._watermark.read(), self._last
        end = LogEnd(last.number, last.end) if last else LogEnd()
        if end >= durable:
            return
        path = f"{self._directory.name}/{segment_name(durable.segment)}"
        if end.segment < durable.segment:
            raise JournalDamagedError(f"{path} is missing")
        raise JournalDamagedError(
            f"{path} is damaged at byte {end.offset}: acknowledged records up to byte {durable.offset} are missing"
        )

    def starts_at(self, number: int, position: Position, *, anew: bool) -> None:
        """Records where a replayed segment begins, and whether the log restarts with it."""
        self._starts[number] = position
        self._last_begins_anew = anew

    def _header(self, number: int) -> tuple[Header, Cipher]:
        with closing(self._directory.open(segment_name(number))) as file:
            header, cipher = unpack_header(file.read(0, HEADER_BYTES), file.name, self._seal)
        if header.number != number:
            raise JournalDamagedError(
                f"{file.name} contains segment {header.number}, which does not match its name"
            )
        return header, cipher

    def _go_on_behind(self, last: Header, reader: SegmentReader) -> None:
        if reader.batches > 1:
            self._next_number, self._bytes_before = last.number + 1, reader.end
        else:  # the new one replaces it, so that restarts do not accumulate segments
            self._next_number, self._bytes_before = last.number, last.bytes_before
            self._begins_anew = self._last_begins_anew

    # ---------------------------------------------------------------------------------- from then on

    def begin(self, start: Begins | Follows, state: HardState) -> None:
        """Makes all former segments complete and durable; ``create_first`` then starts that of this process."""
        if self._last is not None:
            self._repair(self._last)
        if self._begins_anew:  # like the segment that it replaces
            start = Begins(start.position)
        self._first = start, state

    def create_first(self) -> None:
        """Creates the first segment of this process, unless that is done.

        Raises:
            OSError: as ``write``.
        """
        if self._first is not None:
            self._create(self._next_number, *self._first, self._bytes_before)
            self._first = None

    def keep_reserve(self) -> None:
        """Creates the reserve if it is missing and the disk has room for it."""
        if self._has_reserve or not self._reserve_bytes:
            return
        try:
            with closing(self._directory.create(RESERVE_NAME)) as file:
                file.allocate(self._reserve_bytes)
                self._has_reserve = file.size() >= self._reserve_bytes
            if not self._has_reserve:
                self._directory.remove(RESERVE_NAME)
        except OSError as error:
            if not is_disk_full(error):
                raise

    def _repair(self, last: "_Last") -> None:
        """Cuts off an interrupted write and preallocated space."""
        with closing(self._directory.open(last.name)) as file:
            if last.torn:
                _log.warning(
                    "dropping an interrupted write at the end of the log",
                    extra={"file": file.name, "offset": last.end, "bytes": last.torn},
                )
            if last.size > last.end:
                file.truncate(last.end)
            file.sync()  # the data may not be durable yet

    def write(self, batch: Batch) -> None:
        """Writes a batch durably, in a new segment if necessary.

        Raises:
            OSError: it may be durable or not, or in part. If the disk is full the same batch may be written again,
                otherwise nothing.
        """
        current = self._writable()
        if batch.begins is not None:
            self._next(Begins(batch.begins), batch.state)
        else:
            is_complete = self._needs_next or current.size >= SEGMENT_BYTES_MAX
            if is_complete or not self._seal.is_newest(current.cipher):
                self._next(Follows(self._end), self._state)
            try:
                self._append(self._writable(), batch.items)
            except OSError as error:
                if not (self._has_reserve and is_disk_full(error)):
                    raise
                self._next(Follows(self._end), self._state, in_reserve=True)
                self._append(self._writable(), batch.items)
        self._end, self._state = batch.end, batch.state

    def remove_before(self, through: int) -> None:
        """Removes the segments with nothing after that index."""
        starts = self._starts
        keep = max((n for n, start in starts.items() if start.index <= through), default=0)
        for number in sorted(n for n in starts if n < keep):
            self._directory.remove(segment_name(number))
            del starts[number]

    def close(self) -> None:
        """Closes the files."""
        self._watermark.close()
        if self._current is not None:
            current, self._current = self._current, None
            current.close()

    def _writable(self) -> _Current:
        if self._current is None:
            raise ValueError("the segments are closed")
        return self._current

    def _append(self, current: _Current, items: Sequence[bytes]) -> None:
        packed = pack_batch(items, current.batches, current.cipher)
        end = current.size + len(packed)
        if end > current.allocated:
            current.allocated = end + ALLOCATE_BYTES
            current.file.allocate(current.allocated)
        try:
            current.file.write(packed, current.size)
            current.file.sync()
        except OSError as error:
            if is_disk_full(error):
                # After a failed sync the page cache may show data that the disk lacks. A restart must not read it.
                current.file.truncate(current.size)
                current.allocated = current.size
            raise
        current.size = end
        current.batches += 1
        self._watermark.advance(LogEnd(current.number, end))

    def _next(self, start: Begins | Follows, state: HardState, *, in_reserve: bool = False) -> None:
        before = self._writable()
        self._needs_next = True
        self._create(before.number + 1, start, state, before.size, in_reserve=in_reserve)
        self._needs_next = False
        before.close()

    def _create(
        self,
        number: int,
        start: Begins | Follows,
        state: HardState,
        bytes_before: int,
        *,
        in_reserve: bool = False,
    ) -> None:
        header, cipher = pack_header(
            Header(number, bytes_before, self._seal.new_salt()), self._seal
        )
        content = header + pack_batch((pack_item(start), pack_item(state)), 0, cipher)
        name = segment_name(number)
        try:
            file = self._from_reserve(name, content) if in_reserve else self._new(name, content)
        except OSError as error:
            if in_reserve or not (self._has_reserve and is_disk_full(error)):
                raise
            file = self._from_reserve(name, content)
        self._current = _Current(number, file, cipher, len(content), 1, file.size())
        self._starts[number] = start.position
        self._end, self._state = start.position, state

    def _new(self, name: str, content: bytes) -> File:
        draft = name + NEW_SUFFIX
        return self._install(self._directory.create(draft), draft, name, content)

    def _from_reserve(self, name: str, content: bytes) -> File:
        _log.warning("the disk is full: the Raft log is using its reserve")
        self._has_reserve = False
        is_there = (
            RESERVE_NAME in self._directory.list()
        )  # a user in need of space may have deleted it
        file = (self._directory.open if is_there else self._directory.create)(RESERVE_NAME)
        return self._install(file, RESERVE_NAME, name, content.ljust(_RESERVE_HEAD_BYTES, b"\0"))

    def _install(self, file: File, draft: str, name: str, content: bytes) -> File:
        try:
            file.write(content, 0)
            file.sync()
            self._directory.rename(draft, name)
            file.name = file.name.removesuffix(draft) + name
            self._directory.sync()
        except BaseException:
            file.close()
            raise
        return file


def _is_blank(reserve: File) -> bool:
    """Whether the reserve has only zeros where a segment would be read."""
    data = reserve.read(_RESERVE_HEAD_BYTES, reserve.size())
    return data == bytes(len(data))
