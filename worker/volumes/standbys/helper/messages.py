"""The wire format of a sync, in the frames of ``transfer.messages``.

For each volume in the order of their names, the target sends its ``TreeDigest`` and the source answers with that of its
index. If they differ, the target sends its own index and an ``IndexEnd``. Then the source sends rounds, each a
``Round`` and one pass of the transfer, and ``CommitRounds``, which the target answers with ``Confirm``.
"""

import socket
from dataclasses import dataclass
from typing import Final, TypeVar

from common.encoding.codec import tagged
from worker.volumes.transfer import messages as wire
from worker.volumes.transfer.process import limit_stalls

T = TypeVar("T")
STALL_SECONDS_MAX: Final = 300
"""How long the other node may neither send nor read while its connection is alive."""


@dataclass(slots=True)
class TreeDigest:
    """Identifies the content of a volume."""

    digest: bytes


@dataclass(slots=True)
class IndexedEntry:
    """An ``index.Entry`` of the target."""

    parent: int
    name: bytes
    id: int
    stamp: bytes
    summary: bytes


@dataclass(slots=True)
class IndexedSegment:
    """The block checksums of one segment on the target."""

    file: int
    offset: int
    layout: bytes
    checksums: bytes


@dataclass(slots=True)
class IndexEnd:
    """Ends the index of a volume."""


@dataclass(slots=True)
class Round:
    """The operations up to ``Confirm`` belong to this volume."""

    volume: str


@dataclass(slots=True)
class CompressedWrite:
    """A ``Write`` whose data is a Zstandard frame. The checksum is that of the original."""

    offset: int
    data: bytes
    checksum: bytes


@dataclass(slots=True)
class CaughtUp:
    """In a move: the source waits until the users of the volumes have stopped."""


@dataclass(slots=True)
class CommitRounds:
    """Together, the rounds lead to what the volumes held at one instant."""


Message = (
    wire.Operation
    | TreeDigest
    | IndexedEntry
    | IndexedSegment
    | IndexEnd
    | Round
    | CompressedWrite
    | CaughtUp
    | CommitRounds
)
tagged(TreeDigest, IndexedEntry, IndexedSegment, IndexEnd)
tagged(Round, CompressedWrite, CaughtUp, CommitRounds)


class Peer:
    """The connection to the other node, which is the "source" or the "target". Its loss is an ``UnavailableError``."""

    def __init__(self, connection: socket.socket, role: str) -> None:
        self._connection, self._role = connection, role
        self._input = wire.read_frames(self._read, list[Message], role)
        self.output = wire.Output(self.write)
        limit_stalls(connection, STALL_SECONDS_MAX)

    def send(self, message: Message) -> None:
        """Sends a message at once."""
        self.output.send(message)
        self.output.flush()

    def write(self, frames: bytes) -> None:
        """Sends encoded messages."""
        try:
            self._connection.sendall(frames)
        except (BlockingIOError, ConnectionError) as error:
            raise wire.connection_error(self._role) from error

    def _read(self, size: int) -> bytes:
        return wire.receive_exactly(self._connection, size)

    def receive(self) -> Message:
        """The next message other than ``Scanned``, which serves as a heartbeat."""
        while isinstance(message := next(self._input), wire.Scanned):
            pass
        return message

    def expect(self, kind: type[T]) -> T:
        """The next message; ``InvalidInputError`` if it is of another kind."""
        if not isinstance(message := self.receive(), kind):
            raise wire.protocol_error(f"unexpected {type(message).__name__}", self._role)
        return message

    def allow_stalls(self) -> None:
        """Waits without a limit from now on."""
        limit_stalls(self._connection, 0)
