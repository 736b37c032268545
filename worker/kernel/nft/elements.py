"""Adds and deletes elements of nftables sets and maps, at a cost that does not depend on what else is there.

libnftables reads all tables before each transaction. So it writes chains and whole sets, and this module changes single
elements.
"""

import ipaddress
import os
import socket
import struct
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from worker.kernel.net.interface_name import in_nft
from worker.kernel.net.netlink_socket import (
    NLM_F_ACK,
    NLM_F_CREATE,
    NLM_F_REQUEST,
    RECEIVE_BYTES,
    attribute,
    messages,
    nested,
    text,
)

IpNetwork = ipaddress.IPv4Network | ipaddress.IPv6Network

ELEMENTS_MAX = 500
"""Of one transaction: more is a case for libnftables."""
_HEADER = struct.Struct("=IHHII")
_ERROR = struct.Struct("=i")
_NLMSG_ERROR = 2
_BATCH_BEGIN, _BATCH_END = 16, 17
_SUBSYSTEM = 10
_NEW_ELEMENT, _DELETE_ELEMENT = (_SUBSYSTEM << 8) | 12, (_SUBSYSTEM << 8) | 14
_BATCH_GENERIC = struct.pack(">BBH", 0, 0, _SUBSYSTEM)
INET = struct.pack(">BBH", 1, 0, 0)
"""struct nfgenmsg of family inet."""
_LIST_TABLE, _LIST_SET, _LIST_ELEMENTS, _LIST_ITEM = 1, 2, 3, 1
_KEY, _DATA, _FLAGS, _KEY_END, _VALUE = 1, 2, 3, 10, 1
_INTERVAL_END = struct.pack(">I", 1)
_NAME_BYTES = 16
_PROTOCOLS = {
    "tcp": socket.IPPROTO_TCP,
    "udp": socket.IPPROTO_UDP,
    "sctp": socket.IPPROTO_SCTP,
}


class Field(NamedTuple):
    """A part of a key or value, for both ways to write it."""

    text: str
    packed: bytes
    last: bytes | None = None
    """The end of a range, in sets with ``flags interval``."""


class Element(NamedTuple):
    """An element of a set, or of a map if it has a value."""

    name: str
    """Of the set or map."""
    key: tuple[Field, ...]
    value: tuple[Field, ...] = ()

    @property
    def text(self) -> str:
        """As nft writes it."""
        value = f" : {_joined(self.value)}" if self.value else ""
        return f"{_joined(self.key)}{value}"


def interface(name: str) -> Field:
    """An interface by its name.

    Raises:
        InvalidInputError: it cannot be written.
    """
    return Field(in_nft(name), name.encode().ljust(_NAME_BYTES, b"\0"))


def network(subnet: IpNetwork) -> Field:
    """All addresses of a subnet."""
    return Field(str(subnet), subnet.network_address.packed, subnet.broadcast_address.packed)


def address(ip: str) -> Field:
    """A single address."""
    family = socket.AF_INET6 if ":" in ip else socket.AF_INET
    return Field(ip, socket.inet_pton(family, ip))


def port(number: int) -> Field:
    """A port of any protocol."""
    return Field(str(number), struct.pack(">H", number))


def protocol(name: str) -> Field:
    """A transport protocol."""
    return Field(name, bytes((_PROTOCOLS[name],)))


def _joined(fields: Sequence[Field]) -> str:
    return " . ".join(field.text for field in fields)


def commands(table: str, gone: Iterable[Element], new: Iterable[Element]) -> str:
    """The same change for libnftables, a command for each set."""
    lines: list[str] = []
    for verb, elements in (("delete", gone), ("add", new)):
        found: dict[str, list[str]] = {}
        for element in elements:
            of_set = found.setdefault(element.name, [])
            of_set.append(_joined(element.key) if verb == "delete" else element.text)
        lines += [
            f"{verb} element {table} {name} {{ {', '.join(listed)} }}\n"
            for name, listed in found.items()
        ]
    return "".join(lines)


def change(
    kernel: socket.socket, table: str, gone: Sequence[Element], new: Sequence[Element]
) -> None:
    """Deletes and adds elements of a table of family inet in one transaction.

    Args:
        kernel: a netfilter socket.
        table: its name.
        gone: each must be there.
        new: each may be there already, with the same value.

    Raises:
        OSError: the kernel refused; nothing of it was applied.
    """
    if not gone and not new:
        return
    steps = [
        *((_DELETE_ELEMENT, 0, _body(table, element, has_value=False)) for element in gone),
        *((_NEW_ELEMENT, NLM_F_CREATE, _body(table, element, has_value=True)) for element in new),
    ]
    packed = bytearray(_message(_BATCH_BEGIN, 0, _BATCH_GENERIC))
    for number, (kind, flags, body) in enumerate(steps, 1):
        packed += _message(kind, flags | (NLM_F_ACK if number == len(steps) else 0), body)
    packed += _message(_BATCH_END, 0, _BATCH_GENERIC)
    kernel.send(packed)
    for message in messages(kernel.recv(RECEIVE_BYTES)):
        failure = -int(_ERROR.unpack_from(message.body)[0]) if message.type == _NLMSG_ERROR else 0
        if failure:
            _drop_other_answers(kernel)
            raise OSError(failure, os.strerror(failure))


def _drop_other_answers(kernel: socket.socket) -> None:
    """There is one for each step that failed."""
    while True:
        try:
            kernel.recv(RECEIVE_BYTES, socket.MSG_DONTWAIT)
        except BlockingIOError:
            return


def _body(table: str, element: Element, *, has_value: bool) -> bytes:
    items = b"".join(
        attribute(_LIST_ITEM | 0x8000, item) for item in _items(element, has_value=has_value)
    )
    named = text(_LIST_TABLE, table) + text(_LIST_SET, element.name)
    return INET + named + nested(_LIST_ELEMENTS, items)


def _items(element: Element, *, has_value: bool) -> Iterator[bytes]:
    """The kernel's elements: two, if the set has ranges of one field."""
    first = nested(_KEY, attribute(_VALUE, _registers(element.key)))
    value = element.value if has_value else ()
    data = nested(_DATA, attribute(_VALUE, _registers(value))) if value else b""
    if all(field.last is None for field in element.key):
        yield first + data
        return
    ends = [Field("", field.last or field.packed) for field in element.key]
    if len(ends) > 1:
        yield first + nested(_KEY_END, attribute(_VALUE, _registers(ends))) + data
        return
    yield first + data
    size = len(ends[0].packed)
    after = int.from_bytes(ends[0].packed, "big") + 1
    if after < 1 << (size * 8):  # Else it reaches to the last address of all.
        end = nested(_KEY, attribute(_VALUE, after.to_bytes(size, "big")))
        yield end + attribute(_FLAGS, _INTERVAL_END)


def _registers(fields: Sequence[Field]) -> bytes:
    """Fields as the kernel compares them: one alone as it is, several in words of four bytes."""
    if len(fields) == 1:
        return fields[0].packed
    return b"".join(field.packed + bytes(-len(field.packed) % 4) for field in fields)


def _message(kind: int, flags: int, body: bytes) -> bytes:
    size = _HEADER.size + len(body)
    return _HEADER.pack(size, kind, flags | NLM_F_REQUEST, 0, 0) + body + bytes(-len(body) % 4)
