"""The wire format of a transfer: the target requests a pass with one byte, and the source answers with operations.

An operation names a file by one path component in the current directory, which ``Enter`` and ``Leave`` change.
Operations travel in frames: a length of four bytes, then a msgpack array.
"""

import socket
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from common.encoding.codec import decode, encode, tagged
from common.errors import InvalidInputError, UnavailableError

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


Change = Enter | Leave | Remove | SmallFile | Special | HardLink | Open | Write | Punch | Close
Operation = Change | Totals | Scanned | End | Confirm | Failure
tagged(Enter, Leave, Remove, SmallFile, Special, HardLink, Open, Write, Punch, Close)
tagged(Totals, Scanned, End, Confirm, Failure)


def protocol_error(what: str) -> InvalidInputError:
    """The error for something that a correct source never sends."""
    return InvalidInputError(f"invalid data from the source node: {what}")


class Output:
    """Batches operations into frames."""

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection
        self._batch: list[Operation] = []
        self._bytes = 0

    def send(self, operation: Operation, payload_bytes: int = 0) -> None:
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
            self._connection.sendall(len(frame).to_bytes(_LENGTH_BYTES, "big"))
            self._connection.sendall(frame)


def operations(connection: socket.socket) -> Iterator[Operation]:
    """Yields the operations that arrive, without end.

    Raises:
        SwarmdError: the connection was closed, or a frame is invalid.
    """
    while True:
        length = int.from_bytes(_read(connection, _LENGTH_BYTES), "big")
        if length > FRAME_BYTES_MAX:
            raise protocol_error(f"a frame of {length} bytes")
        batch = decode(list[Operation], _read(connection, length))
        if not batch:
            raise protocol_error("an empty frame")
        yield from batch


def _read(connection: socket.socket, size: int) -> bytes:
    try:
        data = connection.recv(size, socket.MSG_WAITALL)
    except BlockingIOError:
        data = b""
    if len(data) < size:
        raise UnavailableError("the connection to the source node was lost or has stalled")
    return data
