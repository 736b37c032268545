"""The messages between the two nodes of a move or a standby.

The target opens each stream with a ``Request``, and the source answers with a ``SourceStatus``. A data stream then
belongs to ``worker.volumes.transfer``. On the control stream the source repeats its status, and the target acknowledges
each one; the target ends that stream when it has installed the volumes. A stream with a ``sync_id`` belongs to
``worker.volumes.standbys`` after the first status.
"""

import asyncio
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final, TypeVar

from common.encoding.codec import CodecError, decode, encode
from common.errors import InvalidInputError, SystemFailureError, UnavailableError
from common.protocol.byte_stream import ByteStream
from worker.volumes.volume import Volume

MESSAGE_BYTES_MAX: Final = 4 * 1024 * 1024
HEARTBEAT_SECONDS: Final = 2.0
"""Between two statuses on the control stream."""
ANSWER_SECONDS_MAX: Final = 8.0
"""For each message. A node that is silent for longer counts as disconnected."""
ACKNOWLEDGEMENT: Final = b"\x06"
_LENGTH_BYTES: Final = 4


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """The first message of a stream."""

    move_id: str
    """Or the id of a standby."""
    volume: str = ""
    """The volume of a data stream; "" opens the control stream."""
    sync_id: str = ""
    """Asks for a sync over all volumes into a standby instead. In a move it is the move's id."""
    is_first: bool = False
    """The standby has no complete copy yet."""
    is_routine: bool = False
    """The target of a pair has chosen the ``sync_id``."""
    is_link: bool = False
    """Opens the link of a pair: the source repeats ``Renewal``, and the target answers each with ``Grant``."""
    intact_id: str = ""
    """The sync whose files the target still has. The source may then answer ``is_unchanged``."""
    rewinds: Mapping[str, tuple[str, str]] = field(default_factory=dict)
    """Offers the journal of the rewind ``sync_id``: the digest of each volume before and after it.

    The target sends the journal after a first status. The source answers ``is_unchanged`` once it has staged it.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeRecord:
    """The metadata that moves with a volume."""

    created_at: float
    labels: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceStatus:
    """The state of the move or the sync at its source."""

    error: str = ""
    """Why it cannot continue."""
    records: Mapping[str, VolumeRecord] = field(default_factory=dict)
    """In the first status of the control stream, or of a standby's sync."""
    is_frozen: bool = False
    """Nothing writes to the volumes until the move has ended, even if the source restarts."""
    is_busy: bool = False
    """The source runs too many syncs; the target asks again later."""
    wait_seconds: float = 0.0
    """With ``is_busy``: until the share of freezes allows a routine sync."""
    ended_tasks: tuple[str, ...] = ()
    """As in ``LatestSync``."""
    wish: float = 0.0
    """The ``Renewal.wish`` that this sync fulfills."""
    frozen_seconds: float = 0.0
    """The mean of a pair's latest syncs."""
    is_unchanged: bool = False
    """The volumes are as in ``Request.intact_id``, so nothing follows."""
    missed_id: str = ""
    """The ``Renewal.missed_id`` that this sync repairs, unless an earlier one has."""

    def check_records(self, names: Iterable[str]) -> None:
        """Raises ``SystemFailureError`` unless the records are those of these volumes."""
        if self.records.keys() != set(names):
            raise SystemFailureError("the source node sent records for the wrong volumes")


@dataclass(frozen=True, slots=True, kw_only=True)
class Renewal:
    """The source of a pair asks for a grant."""

    is_released: bool = False
    """After a refusal on this stream: no task runs on an earlier grant, or will."""
    wish: float = 0.0
    """Identifies a request for a sync at once; 0.0: none."""
    has_failed: bool = False
    """Its disk has failed, so it cannot hand over."""
    missed_id: str = ""
    """As in ``ChangeTracking``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Grant:
    """The answer of the target."""

    pair_id: str = ""
    """The pair whose leases it renews; "": none."""
    is_revoked: bool = False
    fulfilled_wish: float = 0.0


M = TypeVar("M", Request, SourceStatus, Renewal, Grant)


def records_of(volumes: Iterable[Volume]) -> dict[str, VolumeRecord]:
    """The records for a status."""
    return {one.name: VolumeRecord(created_at=one.created_at, labels=one.labels) for one in volumes}


async def send(stream: ByteStream, message: Request | SourceStatus | Renewal | Grant) -> None:
    """Sends a message.

    Raises:
        UnavailableError: the connection was lost.
    """
    body = encode(message)
    await stream.write(len(body).to_bytes(_LENGTH_BYTES, "big") + body)


async def receive(stream: ByteStream, kind: type[M], seconds: float | None = None) -> M:
    """The next message. It ends with a piece of the stream, so that nothing after it is consumed.

    Raises:
        UnavailableError: the connection was lost, or the other node is silent.
        InvalidInputError: the message is malformed.
    """
    data, size, seconds = bytearray(), _LENGTH_BYTES, seconds or ANSWER_SECONDS_MAX
    try:
        async with asyncio.timeout(seconds):
            while len(data) < size <= MESSAGE_BYTES_MAX:
                piece = await stream.read()
                if not piece:
                    raise UnavailableError("the other node closed the connection")
                data += piece
                size = _LENGTH_BYTES + int.from_bytes(data[:_LENGTH_BYTES], "big")
    except TimeoutError:
        raise UnavailableError(f"no response within {seconds:g} s") from None
    if len(data) != size:
        raise InvalidInputError("invalid message length from the other node")
    try:
        return decode(kind, bytes(data[_LENGTH_BYTES:]))
    except CodecError as error:
        raise InvalidInputError(f"invalid message from the other node: {error}") from None
