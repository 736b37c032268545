"""The wire format of a transfer: the target requests a pass with one byte, and the source answers with operations.

An operation names a file by one path component in the current directory, which ``Enter`` and ``Leave`` change.
Operations travel in frames: a length of four bytes, then a msgpack array.
"""

import socket
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Final, TypeVar

from common.encoding.codec import CodecError, decode, encode, tagged
from common.errors import InvalidInputError, UnavailableError

T = TypeVar("T")
COPY: Final = b"c"
FINISH: Final = b"f"
"""The requests for a pass. A later version of the format uses other letters."""
FRAME_BYTES_MAX: Final = 1024 * 1024
FLUSH_BYTES: Final = 128 * 1024
"""A frame is sent once it has about this size."""
ROOT: Final = b"."
"""The name of the tree's root directory."""
_LENGTH_BYTES: Final = 4
_OPERATION_BYTES: Final = 384
"""An upper bound for an operation without its data, link target and extended attributes."""


@dataclass(slots=True)
class Metadata:
    """The attributes of an inode. Like the operations it is not frozen, which is faster to create."""

    mode: int
    uid: int
    gid: int
    size: int
    """0 unless it is a regular file."""
    mtime_ns: int
    atime_ns: int
    xattrs: Mapping[bytes, bytes]

    @property
    def xattr_bytes(self) -> int:
        """An upper bound for the encoded size of the extended attributes."""
        return sum(len(name) + len(value) + 8 for name, value in self.xattrs.items())


@dataclass(slots=True)
class Totals:
    """The size of the tree, before the first pass."""

    data_bytes: int
    files: int


@dataclass(slots=True)
class Scanned:
    """How far the source is in this pass. It also shows that the source is alive."""

    data_bytes: int
    files: int


@dataclass(slots=True)
class Enter:
    """Makes a directory the current one; creates it if it is missing."""

    name: bytes


@dataclass(slots=True)
class Leave:
    """Sets the metadata of the current directory, and returns to its parent."""

    metadata: Metadata


@dataclass(slots=True)
class Remove:
    """Removes a file or a whole directory."""

    name: bytes


@dataclass(slots=True)
class Rename:
    """Gives a file a name that is not in use. Only standbys use it: the target of a move may run release 0.2.0."""

    name: bytes
    old_name: bytes


@dataclass(slots=True)
class SmallFile:
    """Creates a regular file of at most one block."""

    name: bytes
    metadata: Metadata
    data: bytes
    checksum: bytes


@dataclass(slots=True)
class Special:
    """Creates a symbolic link, a FIFO, a socket or an overlayfs whiteout."""

    name: bytes
    metadata: Metadata
    target: bytes


@dataclass(slots=True)
class HardLink:
    """Creates another name for the file at ``path`` below the root."""

    name: bytes
    path: bytes


@dataclass(slots=True)
class Open:
    """Creates or opens a regular file for ``Write`` and ``Punch``, and sets its size."""

    name: bytes
    size: int
    is_new: bool


@dataclass(slots=True)
class Write:
    """Writes to the open file."""

    offset: int
    data: bytes
    checksum: bytes


@dataclass(slots=True)
class Punch:
    """Turns one segment of the open file into a hole."""

    offset: int


@dataclass(slots=True)
class Close:
    """Sets the metadata of the open file; ``digest`` covers its whole content."""

    metadata: Metadata
    digest: bytes


@dataclass(slots=True)
class End:
    """Ends the changes of a pass; ``digest`` covers the names, metadata and content of the whole tree."""

    digest: bytes


@dataclass(slots=True)
class Confirm:
    """Follows ``End``. In the final pass it means that the source has not changed since the pass began."""


@dataclass(slots=True)
class Failure:
    """The source cannot continue."""

    message: str


Change = (
    Enter | Leave | Remove | Rename | SmallFile | Special | HardLink | Open | Write | Punch | Close
)
Operation = Change | Totals | Scanned | End | Confirm | Failure
tagged(Enter, Leave, Remove, Rename, SmallFile, Special, HardLink, Open, Write, Punch, Close)
tagged(Totals, Scanned, End, Confirm, Failure)


def protocol_error(what: str, peer: str = "source") -> InvalidInputError:
    """The error for something that a correct peer never sends."""
    return InvalidInputError(f"invalid data from the {peer} node: {what}")


class Output:
    """Batches operations into frames."""

    def __init__(self, write: Callable[[bytes], object]) -> None:
        self.write = write
        """It may be replaced after a ``flush``."""
        self._batch: list[object] = []
        self._bytes = 0

    def send(self, operation: object, payload_bytes: int = 0) -> None:
        """Queues an operation; ``payload_bytes`` is the size of its data, link target and extended attributes."""
        self._batch.append(operation)
        self._bytes += _OPERATION_BYTES + payload_bytes
        if self._bytes >= FLUSH_BYTES:
            self.flush()

    def flush(self) -> None:
        """Sends the queued operations."""
        batch, self._batch, self._bytes = self._batch, [], 0
        if batch:
            frame = encode(batch)
            self.write(len(frame).to_bytes(_LENGTH_BYTES, "big"))
            self.write(frame)


def operations(connection: socket.socket) -> Iterator[Operation]:
    """Yields the operations that arrive, as ``read_frames`` does."""
    return read_frames(partial(receive_exactly, connection), list[Operation])


def read_frames(
    read: Callable[[int], bytes], kind: type[list[T]], peer: str = "source"
) -> Iterator[T]:
    """Yields the content of frames, without end. ``read`` returns fewer bytes only at the end of the input.

    Raises:
        UnavailableError: the input has ended.
        InvalidInputError: a frame is invalid.
    """

    def take(size: int) -> bytes:
        if len(data := read(size)) < size:
            raise connection_error(peer)
        return data

    while True:
        length = int.from_bytes(take(_LENGTH_BYTES), "big")
        if length > FRAME_BYTES_MAX:
            raise protocol_error(f"a frame of {length} bytes", peer)
        try:
            batch = decode(kind, take(length))
        except CodecError as error:
            raise protocol_error(error.message[:200], peer) from error
        if not batch:
            raise protocol_error("an empty frame", peer)
        yield from batch


def connection_error(peer: str) -> UnavailableError:
    """The error for a connection that has ended early."""
    return UnavailableError(f"the connection to the {peer} node was lost or has stalled")


def receive_exactly(connection: socket.socket, size: int) -> bytes:
    """Returns fewer bytes if the connection was closed or has timed out."""
    try:
        return connection.recv(size, socket.MSG_WAITALL)
    except BlockingIOError:
        return b""
