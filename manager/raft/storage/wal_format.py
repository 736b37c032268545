"""The format of WAL segments: packs items into batches and unpacks them. Pure.

    segment = header batch* zero*
    header  = "swarmdL2"  number (8)  bytes of the segment before (8)  salt (16)  proof (8)  crc32 of all before (4)
    batch   = mark (8)  length (4)  crc32 of the body (4)  crc32 of all before (4)  body
    body    = item*, sealed under the batch's number in the segment
    item    = "B" index (8) term (8)                     the log begins behind this position: earlier items are obsolete
            | "F" index (8) term (8)                     the log so far goes on behind this position
            | "E" index (8) term (8) length (4) command  an entry; it takes the place of any of its index and later
            | "H" term (8) commit (8) length (2) vote    the hard state

All numbers are little-endian. Mark, proof and the key that seals come from the manager's key, the salt and the header.
The first item of a segment is a B or an F, the second an H: so whatever is before a segment may be removed once its
entries are not needed, and the hard state is never lost by that.

A batch is written only after the one before it is durable, and a segment only after the one before it is whole and
durable; it says how long that one is. So an interrupted write can only be the end of the last segment, and looks like
one: the file ends too soon, or a whole sector of the batch is zeros (sealed bytes never are). It was not acknowledged,
and is dropped. Everything else that does not fit is damage to what was acknowledged, and the log must not be trusted.
A log that was cut short looks the same, except that it ends before its watermark (``wal_watermark.py``).
"""

import struct
import zlib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from common.errors import SystemFailureError
from manager.raft.log import ENTRY_BYTES_MAX
from manager.raft.storage.encryption import (
    MARK_BYTES,
    PROOF_BYTES,
    SALT_BYTES,
    TAG_BYTES,
    Cipher,
    Seal,
    SealBrokenError,
)

MAGIC = b"swarmdL2"
BATCH_BYTES_MAX = 2 * 1024 * 1024
"""The size at which a batch is closed. Encryption holds the interpreter lock for 1 ms per MiB."""
SECTOR_BYTES = 512
"""The unit that a disk writes atomically."""

_HEADER = struct.Struct(f"<{len(MAGIC)}sQQ{SALT_BYTES}s")
_CHECKSUM = struct.Struct("<I")
HEADER_BYTES = _HEADER.size + PROOF_BYTES + _CHECKSUM.size
_BATCH = struct.Struct(f"<{MARK_BYTES}sII")
BATCH_HEAD_BYTES = _BATCH.size + _CHECKSUM.size
_BODY_BYTES_POSSIBLE = BATCH_BYTES_MAX + 2 * ENTRY_BYTES_MAX
_POSITION = struct.Struct("<cQQ")
_ENTRY = struct.Struct("<cQQI")
_HARD_STATE = struct.Struct("<cQQH")
_BEGINS, _FOLLOWS, _IS_ENTRY, _IS_HARD_STATE = b"B", b"F", b"E", b"H"
RECOVERY = (
    "remove this manager from the swarm and join it again; if the others have no quorum, move swarm/raft aside, "
    "restart swarmd, and roll back to a snapshot (`swarmctl swarm snapshot ls`) or restore a backup"
)


class JournalDamagedError(SystemFailureError):
    """A file of the log is corrupt."""

    def __init__(self, message: str, *, hint: str = RECOVERY) -> None:
        super().__init__(message, hint=hint)


@dataclass(frozen=True, slots=True, order=True)
class Position:
    """The index and term of an entry."""

    index: int
    term: int

    def __iter__(self) -> Iterator[int]:
        return iter((self.index, self.term))


NOWHERE = Position(0, 0)
"""The position before the first entry."""


@dataclass(frozen=True, slots=True)
class Begins:
    """The log restarts after a position."""

    position: Position


@dataclass(frozen=True, slots=True)
class Follows:
    """The log continues after a position."""

    position: Position


@dataclass(frozen=True, slots=True)
class EntryItem:
    """An entry of the log."""

    index: int
    term: int
    command: bytes


@dataclass(frozen=True, slots=True)
class HardState:
    """Term, vote and commit index."""

    term: int = 0
    commit: int = 0
    vote: str = ""
    """The member that got this one's vote in ``term``; empty: none."""


Item = Begins | Follows | EntryItem | HardState


@dataclass(frozen=True, slots=True)
class Header:
    """The header of a segment."""

    number: int
    bytes_before: int
    """The size of the former segment."""
    salt: bytes


def pack_item(item: Item) -> bytes:
    """Encodes an item."""
    match item:
        case EntryItem(index, term, command):
            return pack_entry(index, term, command)
        case HardState(term, commit, vote):
            voted = vote.encode()
            return _HARD_STATE.pack(_IS_HARD_STATE, term, commit, len(voted)) + voted
        case Begins(position):
            return _POSITION.pack(_BEGINS, *position)
        case Follows(position):
            return _POSITION.pack(_FOLLOWS, *position)


def pack_entry(index: int, term: int, command: bytes) -> bytes:
    """Encodes an entry."""
    return _ENTRY.pack(_IS_ENTRY, index, term, len(command)) + command


def pack_batch(items: Iterable[bytes], number: int, cipher: Cipher) -> bytes:
    """Encodes a batch, the ``number``-th of its segment (from 0)."""
    body = cipher.seal(number, b"".join(items))
    head = _BATCH.pack(cipher.mark, len(body), zlib.crc32(body))
    return head + _CHECKSUM.pack(zlib.crc32(head)) + body


def pack_header(header: Header, seal: Seal) -> tuple[bytes, Cipher]:
    """Encodes the header of a segment, and gives the cipher of its batches."""
    start = _HEADER.pack(MAGIC, header.number, header.bytes_before, header.salt)
    cipher = seal.cipher(header.salt, start)
    return with_checksum(start + cipher.proof), cipher


def unpack_header(data: bytes, name: str, seal: Seal) -> tuple[Header, Cipher]:
    """Decodes the header of a segment, and gives the cipher of its batches.

    Raises:
        JournalDamagedError: it is not one, or the key is another.
    """
    packed = bytes(data[:HEADER_BYTES])
    if not packed.startswith(MAGIC):
        raise JournalDamagedError(
            f"{name} is damaged at byte 0: it is not a log segment of this version of swarmd",
        )
    start = packed[: _HEADER.size]
    if len(packed) < HEADER_BYTES or packed != with_checksum(packed[: -_CHECKSUM.size]):
        raise JournalDamagedError(f"{name} is damaged at byte 0: header checksum mismatch")
    _, number, bytes_before, salt = _HEADER.unpack(start)
    cipher = seal.opening(salt, start, packed[_HEADER.size : -_CHECKSUM.size])
    if cipher is None:
        raise wrong_key(name)
    return Header(number, bytes_before, salt), cipher


def wrong_key(name: str) -> JournalDamagedError:
    """The error for a file with an unknown key."""
    return JournalDamagedError(
        f"{name} is not encrypted with this manager's key",
        hint=f"restore the key that was used to write it, or {RECOVERY}",
    )


class SegmentReader:
    """Reads the batches of one segment in order; afterwards ``end`` is the offset after the last of ``batches``."""

    def __init__(self, data: bytes, name: str, cipher: Cipher) -> None:
        self.end, self.batches = HEADER_BYTES, 0
        self._data, self._name, self._cipher = data, name, cipher

    def __iter__(self) -> Iterator[list[Item]]:
        """Yields all batches up to the first incomplete one.

        Raises:
            JournalDamagedError: a batch that is whole is not what was sealed there.
        """
        while (body := self._body(self.end)) is not None:
            start, end = body
            try:
                opened = self._cipher.open(self.batches, memoryview(self._data)[start:end])
            except SealBrokenError as error:
                raise self._damage(
                    "a record is misplaced or altered: it cannot be decrypted with this manager's key"
                ) from error
            yield list(self._items(opened))
            self.end = end
            self.batches += 1

    def check_end(self, size: int) -> None:
        """Refuses a segment that is shorter than the header of the next one says.

        Raises:
            JournalDamagedError: they do not.
        """
        if self.end != size:
            raise self._damage("checksum mismatch, and another file follows")

    def torn_bytes(self) -> int:
        """The number of bytes after the last batch that an interrupted write left and that may be cut off.

        Raises:
            JournalDamagedError: no interrupted write leaves what stands there.
        """
        tail = self._data[self.end :]
        if tail == bytes(len(tail)):
            return 0
        self._refuse_good_batch_behind()
        torn = len(tail.rstrip(b"\0"))
        if not self._looks_interrupted(torn):
            raise self._damage("checksum mismatch")
        return torn

    def _body(self, offset: int) -> tuple[int, int] | None:
        """The range of the batch's body at ``offset``; None if it is incomplete."""
        length = self._length(offset)
        if length is None:
            return None
        start = offset + BATCH_HEAD_BYTES
        end = start + length
        if end > len(self._data):
            return None
        _, _, checksum = _BATCH.unpack_from(self._data, offset)
        found = zlib.crc32(memoryview(self._data)[start:end])
        return (start, end) if found == checksum else None

    def _length(self, offset: int) -> int | None:
        """The length of the batch's body at ``offset``; None if its header is incomplete."""
        head = self._data[offset : offset + BATCH_HEAD_BYTES]
        if len(head) < BATCH_HEAD_BYTES or not head.startswith(self._cipher.mark):
            return None
        if head != with_checksum(head[: _BATCH.size]):
            return None
        length: int = _BATCH.unpack_from(head)[1]
        return length if TAG_BYTES < length <= _BODY_BYTES_POSSIBLE else None

    def _looks_interrupted(self, tail_bytes: int) -> bool:
        if tail_bytes > BATCH_HEAD_BYTES + _BODY_BYTES_POSSIBLE:
            return False
        length = self._length(self.end)
        if length is None:
            stop = self.end + tail_bytes
            too_short = tail_bytes < BATCH_HEAD_BYTES
        else:
            stop = self.end + BATCH_HEAD_BYTES + length
            too_short = stop > len(self._data)
        return too_short or self._has_sector_of_zeros(stop)

    def _has_sector_of_zeros(self, stop: int) -> bool:
        start = self.end
        while start < stop:
            behind = min(start - start % SECTOR_BYTES + SECTOR_BYTES, stop)
            if not any(self._data[start:behind]):
                return True
            start = behind
        return False

    def _refuse_good_batch_behind(self) -> None:
        place = self._data.find(self._cipher.mark, self.end + 1)
        while place >= 0:
            if self._body(place) is not None:
                raise self._damage(f"checksum mismatch, but valid records follow from byte {place}")
            place = self._data.find(self._cipher.mark, place + 1)

    def _items(self, opened: bytes) -> Iterator[Item]:
        offset = 0
        while offset < len(opened):
            kind = opened[offset : offset + 1]
            if kind == _IS_ENTRY:
                _, index, term, length = _ENTRY.unpack_from(opened, offset)
                offset += _ENTRY.size + length
                yield EntryItem(index, term, opened[offset - length : offset])
            elif kind == _IS_HARD_STATE:
                _, term, commit, length = _HARD_STATE.unpack_from(opened, offset)
                offset += _HARD_STATE.size + length
                yield HardState(term, commit, opened[offset - length : offset].decode())
            elif kind in {_BEGINS, _FOLLOWS}:
                position = Position(*_POSITION.unpack_from(opened, offset)[1:])
                offset += _POSITION.size
                yield Begins(position) if kind == _BEGINS else Follows(position)
            else:
                raise JournalDamagedError(
                    f"{self._name} contains an unknown item in the record at byte {self.end}",
                    hint="it was written by a newer version of swarmd",
                )

    def _damage(self, what: str) -> JournalDamagedError:
        return JournalDamagedError(f"{self._name} is damaged at byte {self.end}: {what}")


def with_checksum(data: bytes) -> bytes:
    """The data followed by its checksum."""
    return data + _CHECKSUM.pack(zlib.crc32(data))
