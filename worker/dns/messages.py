"""Pure: encodes and decodes DNS messages (RFC 1035, 6891), as far as a server for single questions needs them."""

import ipaddress
import struct
from collections.abc import Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

HEADER = struct.Struct(">HHHHHH")
HEADER_BYTES: Final = 12
NAME_BYTES_MAX: Final = 255
LABEL_BYTES_MAX: Final = 63
MESSAGE_BYTES_MAX: Final = 65535
PLAIN_UDP_BYTES_MAX: Final = 512
UDP_BYTES_MAX: Final = 4096
"""The limit for UDP responses, whatever a client offers; announced to clients as well."""
TTL_SECONDS: Final = 1
"""Shorter than a task drains, so that clients do not cache the address of a task that is gone."""

_ENTRY = struct.Struct(">HHIH")
_KIND_AND_CLASS = struct.Struct(">HH")
_IS_ANSWER, _IS_TRUNCATED, _IS_AUTHORITY, _WANTS_RECURSION, _HAS_RECURSION = (
    0x8000, 0x0200, 0x0400, 0x0100, 0x0080,
)  # fmt: skip
_OPCODE_MASK, _CODE_MASK = 0x7800, 0x000F
_CLASS_IN, _CLASS_ANY = 1, 255
_OPT = 41
_OPT_BYTES = 11
_POINTER_TO_QUESTION = b"\xc0\x0c"
_ASCII_LOWER = {upper: upper + 32 for upper in range(ord("A"), ord("Z") + 1)}


class RecordType(IntEnum):
    """The record types that are answered here; others are plain numbers."""

    A = 1
    PTR = 12
    AAAA = 28
    SRV = 33
    ANY = 255


class ResponseCode(IntEnum):
    """Response codes."""

    NO_ERROR = 0
    FORMAT_ERROR = 1
    SERVER_FAILURE = 2
    NOT_IMPLEMENTED = 4
    REFUSED = 5
    BAD_VERSION = 16


class MessageError(Exception):
    """The message is not a valid query. ``code`` is the response code; None: no response at all."""

    def __init__(self, code: ResponseCode | None) -> None:
        super().__init__(f"invalid DNS query: {code!r}")
        self.code = code


@dataclass(frozen=True, slots=True)
class Question:
    """A query for one name."""

    name: str
    """In lower case, without the dot at the end; "" is the root."""
    kind: int
    end: int
    """Where the question ends in its message."""
    flags: int
    udp_bytes: int
    """The longest answer that its sender takes by UDP."""
    has_options: bool
    """The query has an OPT record (EDNS), so the response needs one."""


def lowered(name: str) -> str:
    """A name as names are compared: only ASCII has cases (RFC 4343)."""
    return name.translate(_ASCII_LOWER)


def parse(data: bytes) -> Question:
    """Decodes a query with one question.

    Raises:
        MessageError: it is none, or asks in a way that is not understood.
    """
    if len(data) < HEADER_BYTES:
        raise MessageError(None)
    _, flags, questions, answers, authorities, others = HEADER.unpack_from(data)
    if flags & _IS_ANSWER:
        raise MessageError(None)
    if flags & _OPCODE_MASK:
        raise MessageError(ResponseCode.NOT_IMPLEMENTED)
    if questions != 1 or answers or authorities:
        raise MessageError(ResponseCode.FORMAT_ERROR)
    name, at = _name(data, HEADER_BYTES)
    if at + _KIND_AND_CLASS.size > len(data):
        raise MessageError(ResponseCode.FORMAT_ERROR)
    kind, its_class = _KIND_AND_CLASS.unpack_from(data, at)
    if its_class not in (_CLASS_IN, _CLASS_ANY):
        raise MessageError(ResponseCode.REFUSED)
    end = at + _KIND_AND_CLASS.size
    udp_bytes = _options(data, end) if others else None
    return Question(
        name=name,
        kind=kind,
        end=end,
        flags=flags,
        udp_bytes=min(max(udp_bytes or 0, PLAIN_UDP_BYTES_MAX), UDP_BYTES_MAX),
        has_options=udp_bytes is not None,
    )


def _name(data: bytes, at: int) -> tuple[str, int]:
    """Decodes an uncompressed name; returns it with its end offset. Questions are never compressed."""
    labels: list[str] = []
    start = at
    while True:
        if at >= len(data):
            raise MessageError(ResponseCode.FORMAT_ERROR)
        length = data[at]
        at += 1
        if not length:
            break
        if length > LABEL_BYTES_MAX or at + length - start >= NAME_BYTES_MAX:
            raise MessageError(ResponseCode.FORMAT_ERROR)
        label = data[at : at + length].decode(errors="surrogateescape")
        labels.append(label.replace(".", "\\."))
        at += length
    return lowered(".".join(labels)), at


def _options(data: bytes, at: int) -> int | None:
    """The UDP payload size of an OPT record right behind the question; None without one."""
    if at + _OPT_BYTES > len(data) or data[at]:
        return None
    kind, udp_bytes, more, _ = _ENTRY.unpack_from(data, at + 1)
    if kind != _OPT:
        return None
    if more >> 16 & 0xFF:
        raise MessageError(ResponseCode.BAD_VERSION)
    return int(udp_bytes)


# ------------------------------------------------------------------------------------ answers


@dataclass(frozen=True, slots=True, kw_only=True)
class Answer:
    """The records of an answer, encoded."""

    code: ResponseCode = ResponseCode.NO_ERROR
    records: tuple[bytes, ...] = ()
    additional: tuple[bytes, ...] = ()
    """Addresses of what the records name; left out when there is no room."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Parts:
    """A response, split into its fixed parts and its records, whose order may vary."""

    head: bytes
    """From the third byte on."""
    records: tuple[bytes, ...]
    """``room`` of them fit into the response, in any order."""
    room: int
    tail: bytes


def parts_of(data: bytes, question: Question, answer: Answer, bytes_max: int) -> Parts:
    """Fits an answer into a limited number of bytes; sets the truncation flag if it does not fit."""
    options = _own_options() if question.has_options else b""
    left = bytes_max - question.end - len(options)
    room, left = _fitting(answer.records, left)
    additional, _ = _fitting(answer.additional, left)
    flags = _IS_ANSWER | _IS_AUTHORITY | _HAS_RECURSION | (question.flags & _WANTS_RECURSION)
    if room < len(answer.records):
        additional = 0
        flags |= _IS_TRUNCATED
    head = HEADER.pack(0, flags | answer.code, 1, room, 0, additional + bool(options))[2:]
    return Parts(
        head=head + data[HEADER_BYTES : question.end],
        records=answer.records,
        room=room,
        tail=b"".join(answer.additional[:additional]) + options,
    )


def _fitting(records: Sequence[bytes], left: int) -> tuple[int, int]:
    for count, record in enumerate(records):
        if len(record) > left:
            return count, left
        left -= len(record)
    return len(records), left


def _own_options(code: int = 0) -> bytes:
    return b"\0" + _ENTRY.pack(_OPT, UDP_BYTES_MAX, code >> 4 << 24, 0)


def failure(data: bytes, code: ResponseCode, question: Question | None = None) -> bytes:
    """An error response; with the question, if it could be decoded."""
    flags = int.from_bytes(data[2:4], "big")
    asked = data[HEADER_BYTES : question.end] if question else b""
    has_options = code is ResponseCode.BAD_VERSION or (
        question is not None and question.has_options
    )
    head = HEADER.pack(
        int.from_bytes(data[:2], "big"),
        _IS_ANSWER
        | _HAS_RECURSION
        | (flags & (_OPCODE_MASK | _WANTS_RECURSION))
        | (code & _CODE_MASK),
        1 if question else 0,
        0,
        0,
        int(has_options),
    )
    return head + asked + (_own_options(code) if has_options else b"")


def truncated(data: bytes, question: Question) -> bytes:
    """A truncated response: the client retries over TCP."""
    parts = parts_of(data, question, Answer(), UDP_BYTES_MAX)
    flags = int.from_bytes(parts.head[:2], "big") & ~_IS_AUTHORITY | _IS_TRUNCATED
    return data[:2] + flags.to_bytes(2, "big") + parts.head[2:] + parts.tail


def answers_question(answer: bytes, query: bytes, question: Question) -> bool:
    """Whether a message is the answer to this question, of this id."""
    return (
        len(answer) >= question.end
        and answer[:2] == query[:2]
        and bool(answer[2] & 0x80)
        and answer[4:6] == b"\0\1"
        and answer[HEADER_BYTES : question.end].lower()
        == query[HEADER_BYTES : question.end].lower()
    )


def code_of(answer: bytes) -> int:
    """How an answer turned out, by its header."""
    return answer[3] & _CODE_MASK


# ------------------------------------------------------------------------------------ records


def packed_name(name: str) -> bytes:
    """A name for a record.

    Raises:
        ValueError: it is too long for DNS.
    """
    packed = bytearray()
    for label in name.encode(errors="surrogateescape").split(b"."):
        if not 0 < len(label) <= LABEL_BYTES_MAX:
            raise ValueError(f"invalid DNS name {name!r}")
        packed += bytes((len(label),)) + label
    if len(packed) >= NAME_BYTES_MAX:
        raise ValueError(f"DNS name {name!r} is too long")
    return bytes(packed) + b"\0"


def address_record(address: bytes, owner: bytes = _POINTER_TO_QUESTION) -> bytes:
    """An A or AAAA record, by how long the address is."""
    kind = RecordType.A if len(address) == ipaddress.IPV4LENGTH // 8 else RecordType.AAAA
    return owner + _ENTRY.pack(kind, _CLASS_IN, TTL_SECONDS, len(address)) + address


def pointer_record(name: str) -> bytes:
    """A PTR record.

    Raises:
        ValueError: the name is too long.
    """
    target = packed_name(name)
    return (
        _POINTER_TO_QUESTION
        + _ENTRY.pack(RecordType.PTR, _CLASS_IN, TTL_SECONDS, len(target))
        + target
    )


def service_record(name: str, port: int) -> bytes:
    """An SRV record (RFC 2782); all have the same priority and weight.

    Raises:
        ValueError: the name is too long.
    """
    target = struct.pack(">HHH", 0, 0, port) + packed_name(name)
    return (
        _POINTER_TO_QUESTION
        + _ENTRY.pack(RecordType.SRV, _CLASS_IN, TTL_SECONDS, len(target))
        + target
    )
