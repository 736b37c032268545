"""The messages between members: a closed union, and its encoding.

Every protocol message carries the sender's term. The encoding is msgpack: ``[kind, field, …]`` in the order of the
definition. Fields may only be appended, with a default.
"""

from dataclasses import dataclass
from functools import lru_cache
from typing import Any

from common.encoding.codec import CodecError, decode, encode, pack_plain, tagged, unpack_plain
from manager.raft.log import ENTRY_BYTES_MAX, LogEntry

FRAME_BYTES_MAX = ENTRY_BYTES_MAX + 64 * 1024
"""The largest message: one entry with its envelope."""


# ------------------------------------------------------------------------------------------ replication


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class Append:
    """AppendEntries: entries after ``previous_index``; without entries a heartbeat. Compared by identity."""

    term: int
    previous_index: int
    previous_term: int
    commit: int
    round: int
    """Increases within a term.

    An answer with this or a later round proves that the sender led when the round began.
    """
    entries: tuple[LogEntry, ...] | list[LogEntry] = ()
    allowance_seconds: float = 0.0
    """How much longer than usual to wait for the sender, which lags (``common.system.lag``)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Appended:
    """The answer to AppendEntries: the durable match index; or, when rejected, where the logs may agree."""

    term: int
    match: int
    """Everything up to here is durable and matches. When rejected: continue after this index."""
    round: int
    """The latest round received."""
    rejected: int = 0
    """The rejected ``previous_index`` plus one; 0: nothing was rejected."""
    allowance_seconds: float = 0.0
    """As in ``Append``."""


# -------------------------------------------------------------------------------------------- elections


@dataclass(frozen=True, slots=True, kw_only=True)
class AskVote:
    """RequestVote: asks for a vote in ``term``."""

    term: int
    last_index: int
    last_term: int
    pre: bool = False
    """Pre-vote: only asks whether the vote would be granted; no term changes."""
    forced: bool = False
    """The leader requested this election: contact with a leader is no reason to refuse."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Vote:
    """The answer to RequestVote. A refusal carries the term of the voter."""

    term: int
    granted: bool
    pre: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class TakeOver:
    """TimeoutNow: the leader asks an up-to-date member to campaign at once (leadership transfer)."""

    term: int


# -------------------------------------------------------------------------------------------- snapshots


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotOffer:
    """The leader offers a snapshot, as it no longer has the entries that the follower needs. Also a heartbeat."""

    term: int
    index: int
    """The index of the snapshot, and the term of that entry."""
    index_term: int
    parts: int
    size_bytes: int
    digest: bytes
    configuration: bytes
    round: int


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotWanted:
    """The follower asks for the parts of an offered snapshot from ``part`` on, having all before it."""

    term: int
    index: int
    part: int
    round: int


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotPart:
    """One part of a snapshot."""

    term: int
    index: int
    number: int
    data: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class Removed:
    """Tells a member that it was removed permanently; links also create it from a refusal with status 410."""

    member_id: str


# ------------------------------------------------------------------------- what the log's users pass on


@dataclass(frozen=True, slots=True, kw_only=True)
class Forward:
    """A follower forwards a proposal to the leader."""

    number: int
    """Identifies the answer."""
    request_id: bytes
    entry: bytes
    index_max: int
    """The last index at which a repetition is still detected: the entry is not appended after it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Forwarded:
    """The answer to ``Forward``: ``index`` and ``answer``, or the error in ``failure``."""

    number: int
    index: int = 0
    answer: bytes = b""
    failure: str = ""
    """The name of an error in common.errors; empty: success."""
    text: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class AskReadIndex:
    """A follower asks the leader for a read index."""

    number: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadIndex:
    """The read index; 0: the receiver does not lead."""

    number: int
    index: int


@dataclass(frozen=True, slots=True, kw_only=True)
class AskRemove:
    """A follower asks the leader to remove a member; the answer is ``Forwarded``."""

    number: int
    member_id: str
    force: bool


Message = (
    Append
    | Appended
    | AskVote
    | Vote
    | TakeOver
    | SnapshotOffer
    | SnapshotWanted
    | SnapshotPart
    | Removed
    | Forward
    | Forwarded
    | AskReadIndex
    | ReadIndex
    | AskRemove
)

tagged(
    Append,
    Appended,
    AskVote,
    Vote,
    TakeOver,
    SnapshotOffer,
    SnapshotWanted,
    SnapshotPart,
    Removed,
    Forward,
    Forwarded,
    AskReadIndex,
    ReadIndex,
    AskRemove,
)


def pack(message: Message) -> bytes:
    """Encodes a message."""
    return _pack_append(message) if type(message) is Append else encode(message)


@lru_cache(maxsize=1)
def _pack_append(append: Append) -> bytes:
    """The hot path: plain values, packed once for all receivers of the same message."""
    return pack_plain(
        (
            "Append",
            append.term,
            append.previous_index,
            append.previous_term,
            append.commit,
            append.round,
            append.entries,
            append.allowance_seconds,
        )
    )


def unpack(data: bytes) -> Message:
    """Decodes a message.

    Raises:
        CodecError: they are not a message.
    """
    if data[2:8] == b"Append" and data[1:2] == _SHORT_TEXT:
        return _unpack_append(data)
    message: Message = decode(Message, data)  # type: ignore[arg-type] # a union is a type for the codec
    return message


_ENTRY_FIELDS = 3
_SHORT_TEXT = b"\xa6"
"""The msgpack header of a string of six bytes."""


def _unpack_append(data: bytes) -> Append:
    # ``int() as term``: to match ``int(term)`` takes ten times as long
    match unpack_plain(data):
        case [
            "Append",
            int() as term,
            int() as previous_index,
            int() as previous_term,
            int() as commit,
            int() as group,
            list() as raw,
            *later,
        ]:
            entries = [_entry(item) for item in raw]
        case _:
            raise CodecError("not a valid Append")
    return Append(
        term=term,
        previous_index=previous_index,
        previous_term=previous_term,
        commit=commit,
        round=group,
        entries=entries,
        allowance_seconds=later[0] if later and type(later[0]) is float else 0.0,
    )


def _entry(raw: Any) -> LogEntry:  # noqa: ANN401 - it is checked here
    if type(raw) is list and len(raw) == _ENTRY_FIELDS:
        command, index, term = raw
        if type(command) is bytes and command and type(index) is int and type(term) is int:
            return command, index, term
    raise CodecError("not a valid entry of an Append")
