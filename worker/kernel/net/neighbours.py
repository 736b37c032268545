"""Permanent entries of neighbour tables (ARP, NDP) and of forwarding databases (FDB), thousands at once."""

import errno
import socket
import struct
from collections.abc import Iterator
from enum import IntEnum
from typing import NamedTuple

from worker.kernel.net.netlink_socket import (
    NLM_F_CREATE,
    NLM_F_REPLACE,
    Message,
    NetlinkSocket,
    attribute,
    attributes,
)

GONE = (errno.ENOENT, errno.ENODEV, errno.EADDRNOTAVAIL)
"""The errors when an entry to delete does not exist."""
_RTM_NEWNEIGH, _RTM_DELNEIGH, _RTM_GETNEIGH = 28, 29, 30
_NEIGHBOUR = struct.Struct("=BBHiHBB")
"""struct ndmsg: family, padding, padding, index, state, flags, type."""
_NDA_DST, _NDA_LLADDR, _NDA_MASTER = 1, 2, 9
_NTF_SELF, _NTF_MASTER, _NTF_STICKY = 0x02, 0x04, 0x40
_NUD_REACHABLE, _NUD_NOARP, _NUD_PERMANENT = 0x02, 0x40, 0x80
_AF_BRIDGE = 7
_STATIC = _NUD_REACHABLE | _NUD_NOARP
"""Static for a bridge and for a VXLAN device alike; permanent would mean to a bridge that the address is its own."""
_IPV4_BYTES = 4


class Table(IntEnum):
    """The kind of table of a device."""

    __hash__ = (
        int.__hash__
    )  # Enum's own runs in Python, and there are tens of thousands of entries.

    FORWARDING = 0
    """MAC → underlay address: of the device itself; and that the bridge finds the MAC at this port."""
    NEIGHBOURS = 1
    """IP address → MAC."""


class Entry(NamedTuple):
    """An entry, with packed values."""

    table: Table
    device: int
    """Its index."""
    key: bytes
    value: bytes


def add(entry: Entry, *, to_bridge: bool = True) -> Message:
    """A message that adds or replaces an entry; without ``to_bridge``, only in the device's own FDB."""
    flags = NLM_F_CREATE | NLM_F_REPLACE
    if entry.table is Table.FORWARDING:
        # Sticky: else one frame from elsewhere that names the MAC as its sender's has the bridge find it there.
        flags_of_entry = _NTF_SELF | (_NTF_MASTER | _NTF_STICKY if to_bridge else 0)
        head = _NEIGHBOUR.pack(_AF_BRIDGE, 0, 0, entry.device, _STATIC, flags_of_entry, 0)
        body = attribute(_NDA_LLADDR, entry.key) + attribute(_NDA_DST, entry.value)
        return Message(_RTM_NEWNEIGH, head + body, flags)
    head = _NEIGHBOUR.pack(_family(entry.key), 0, 0, entry.device, _NUD_PERMANENT, 0, 0)
    body = attribute(_NDA_DST, entry.key) + attribute(_NDA_LLADDR, entry.value)
    return Message(_RTM_NEWNEIGH, head + body, flags)


def pin(port: int, mac: bytes) -> Message:
    """A message that binds a MAC address to a port of a bridge, until the port is deleted."""
    head = _NEIGHBOUR.pack(_AF_BRIDGE, 0, 0, port, _STATIC, _NTF_MASTER | _NTF_STICKY, 0)
    return Message(_RTM_NEWNEIGH, head + attribute(_NDA_LLADDR, mac), NLM_F_CREATE | NLM_F_REPLACE)


def remove(table: Table, index: int, key: bytes) -> list[Message]:
    """Messages that delete an entry; the errors of ``GONE`` mean that there is none."""
    if table is Table.FORWARDING:
        # Two requests: in a single one, the second entry would stay if the first is gone.
        return [
            Message(
                _RTM_DELNEIGH,
                _NEIGHBOUR.pack(_AF_BRIDGE, 0, 0, index, 0, flag, 0) + attribute(_NDA_LLADDR, key),
            )
            for flag in (_NTF_SELF, _NTF_MASTER)
        ]
    head = _NEIGHBOUR.pack(_family(key), 0, 0, index, 0, 0, 0)
    return [Message(_RTM_DELNEIGH, head + attribute(_NDA_DST, key))]


def find(inside: NetlinkSocket, index: int, key: bytes) -> bytes | None:
    """The MAC that one device's neighbour table has for an IP address."""
    head = _NEIGHBOUR.pack(_family(key), 0, 0, index, 0, 0, 0)
    try:
        found_attributes = inside.get(Message(_RTM_GETNEIGH, head + attribute(_NDA_DST, key)))
    except FileNotFoundError:
        return None
    return attributes(found_attributes, _NEIGHBOUR.size).get(_NDA_LLADDR)


def look(inside: NetlinkSocket) -> list[Entry]:
    """All permanent entries of the namespace; forwarding entries only if device and bridge both have them."""
    found = [
        Entry(Table.NEIGHBOURS, index, found_attributes[_NDA_DST], found_attributes[_NDA_LLADDR])
        for index, state, _, found_attributes in _dump(inside, socket.AF_UNSPEC)
        if state & _NUD_PERMANENT
        and _NDA_DST in found_attributes
        and _NDA_LLADDR in found_attributes
    ]
    devices: dict[tuple[int, bytes], bytes] = {}
    bridges: dict[tuple[int, bytes], bool] = {}
    for index, state, flags, found_attributes in _dump(inside, _AF_BRIDGE):
        place = (index, found_attributes.get(_NDA_LLADDR, b""))
        if flags & _NTF_SELF and _NDA_DST in found_attributes:
            devices[place] = found_attributes[_NDA_DST]
        elif _NDA_MASTER in found_attributes and state & _NUD_NOARP:
            bridges[place] = bool(flags & _NTF_STICKY)
    # Incomplete entries get an empty value, so that they are written again or deleted.
    found += [
        Entry(Table.FORWARDING, *place, devices.get(place, b"") if bridges.get(place) else b"")
        for place in devices.keys() | bridges
    ]
    return found


def _dump(inside: NetlinkSocket, family: int) -> Iterator[tuple[int, int, int, dict[int, bytes]]]:
    question = Message(_RTM_GETNEIGH, _NEIGHBOUR.pack(family, 0, 0, 0, 0, 0, 0))
    for body in inside.dump(question):
        kind, _, _, index, state, flags, _ = _NEIGHBOUR.unpack_from(body)
        if family != _AF_BRIDGE and kind not in (socket.AF_INET, socket.AF_INET6):
            continue
        yield index, state, flags, dict(attributes(body, _NEIGHBOUR.size))


def _family(key: bytes) -> int:
    return socket.AF_INET if len(key) == _IPV4_BYTES else socket.AF_INET6
