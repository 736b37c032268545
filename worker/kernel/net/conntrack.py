"""Connection tracking (conntrack): finds the connections to backends, and deletes entries that would never end."""

import contextlib
import errno
import ipaddress
import re
import socket
import struct
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from worker.kernel.net.netlink_socket import (
    NETLINK_NETFILTER,
    Message,
    NetlinkSocket,
    attribute,
    attributes,
    nested,
    u32,
)
from worker.kernel.net.stray_segment import provoke_ack

IPV4, IPV6 = (struct.pack("=BBH", family, 0, 0) for family in (socket.AF_INET, socket.AF_INET6))
"""A family: how questions about its entries begin, and answers, too."""
CT_GET, _CT_GET_STATS = 0x0101, 0x0105
CTA_TUPLE_ORIG, CTA_ID = 1, 12
_CTA_TUPLE_REPLY, _CTA_STATUS, _CTA_PROTOINFO = 2, 3, 4
_CTA_FILTER, _CTA_STATUS_MASK = 25, 26
_CTA_TUPLE_IP, _CTA_TUPLE_PROTO = 1, 2
_CTA_IP_V4_SRC, _CTA_IP_V4_DST, _CTA_IP_V6_SRC, _CTA_IP_V6_DST = 1, 2, 3, 4
_CTA_PROTO_NUM, _CTA_PROTO_SRC_PORT, _CTA_PROTO_DST_PORT = 1, 2, 3
_CTA_PROTOINFO_TCP, _CTA_PROTOINFO_TCP_STATE = 1, 1
_CTA_FILTER_ORIG_FLAGS, _CTA_FILTER_REPLY_FLAGS = 1, 2
_CTA_STATS_GLOBAL_ENTRIES = 1
_BY_SOURCE, _BY_PROTOCOL, _BY_SOURCE_PORT = 1 << 0, 1 << 3, 1 << 4
_SEEN_REPLY = 1 << 1
_LIVE_TCP_STATES = range(1, 6)
"""SYN_SENT, SYN_RECV, ESTABLISHED, FIN_WAIT, CLOSE_WAIT: the connection is still open."""
_NOBODY = ipaddress.ip_address("100::1").packed
"""An address of the discard prefix (RFC 6666)."""
WALKED_MAX = 5000
"""Entries that Python filters in the time that the kernel needs to walk its whole table: 10 to 20 ms."""
End = tuple[int, bytes, int]
"""Protocol, address as the kernel packs it, port."""


class Kernel(Protocol):
    """The methods of ``NetlinkSocket`` that are used here."""

    def get(self, message: Message) -> bytes:
        """Its one answer."""

    def dump(self, message: Message) -> list[bytes]:
        """All entries that the question selects."""


@dataclass(frozen=True, slots=True)
class Entry:
    """An entry of the conntrack table."""

    attributes: Mapping[int, bytes]

    @property
    def original(self) -> bytes:
        """How it was opened, as the kernel packs it."""
        return self.attributes.get(CTA_TUPLE_ORIG, b"")

    @property
    def id(self) -> bytes:
        """Distinguishes it from a later connection with the same addresses and ports."""
        return self.attributes.get(CTA_ID, b"")

    @property
    def client(self) -> End:
        """The client's end."""
        return _end(self.original, _CTA_IP_V4_SRC, _CTA_IP_V6_SRC, _CTA_PROTO_SRC_PORT)

    @property
    def asked(self) -> End:
        """The address and port that the client connected to."""
        return _end(self.original, _CTA_IP_V4_DST, _CTA_IP_V6_DST, _CTA_PROTO_DST_PORT)

    @property
    def server(self) -> End:
        """The server's end: differs from ``asked`` after destination NAT."""
        reply = self.attributes.get(_CTA_TUPLE_REPLY, b"")
        return _end(reply, _CTA_IP_V4_SRC, _CTA_IP_V6_SRC, _CTA_PROTO_SRC_PORT)

    @property
    def is_answered(self) -> bool:
        """Whether the server has replied."""
        status = int.from_bytes(self.attributes.get(_CTA_STATUS, b""), "big")
        return bool(status & _SEEN_REPLY)

    @property
    def is_live_tcp(self) -> bool:
        """Whether it is a TCP connection that is not over."""
        info = attributes(self.attributes.get(_CTA_PROTOINFO, b""))
        tcp = attributes(info.get(_CTA_PROTOINFO_TCP, b""))
        return tcp.get(_CTA_PROTOINFO_TCP_STATE, b"\0")[0] in _LIVE_TCP_STATES


def _end(opened: bytes, ip_v4: int, ip_v6: int, port: int) -> End:
    ends = attributes(opened)
    addresses = attributes(ends.get(_CTA_TUPLE_IP, b""))
    transport = attributes(ends.get(_CTA_TUPLE_PROTO, b""))
    return (
        transport.get(_CTA_PROTO_NUM, b"\0")[0],
        addresses.get(ip_v4) or addresses.get(ip_v6, b""),
        int.from_bytes(transport.get(port, b""), "big"),
    )


def unpacked(family: bytes, packed: Iterable[bytes]) -> Iterator[Entry]:
    """Entries that the kernel gave."""
    return (Entry(attributes(one, len(family))) for one in packed)


def maybe_live(packed: Iterable[bytes]) -> Iterator[bytes]:
    """Leaves out TCP connections that are over, faster than by unpacking: tens of thousands may be remembered."""
    states = (attribute(_CTA_PROTOINFO_TCP_STATE, bytes([state])) for state in _LIVE_TCP_STATES)
    return filter(_any_of(states).search, packed)


def by_family(
    addresses: Collection[bytes] | None,
) -> Iterator[tuple[bytes, Sequence[bytes] | None]]:
    """Each family with those of the addresses that it has, if any; with None, both."""
    for family, length in ((IPV4, 4), (IPV6, len(_NOBODY))):
        if addresses is None:
            yield family, None
        elif ours := [address for address in addresses if len(address) == length]:
            yield family, ours


def entries_to(
    kernel: Kernel, family: bytes, protocol: int, addresses: Sequence[bytes] | None
) -> Iterator[bytes]:
    """The entries of a protocol whose servers have these addresses, all of this family; None: any address.

    The kernel filters by one address after another, unless it is faster to read the whole table and filter it here.
    Kernels before 5.8 cannot filter, and return everything. For an IPv6 address most newer ones return all entries but
    the matching ones: so they are first asked for an unused address, which returns everything as well.
    """
    if addresses is None:
        yield from kernel.dump(question(family, protocol))
        return
    is_ours = _any_of(addresses).search
    asked = [_NOBODY, *addresses] if family == IPV6 else addresses
    if (len(asked) - 1) * WALKED_MAX >= _count(kernel):
        yield from filter(is_ours, kernel.dump(question(family, protocol)))
        return
    for address in asked:
        given = kernel.dump(question(family, protocol, address))
        yield from filter(is_ours, given)
        if not all(address in entry for entry in given):
            return


def _count(kernel: Kernel) -> int:
    """How many entries this network namespace has."""
    found = attributes(kernel.get(Message(_CT_GET_STATS, IPV4)), len(IPV4))
    return int.from_bytes(found[_CTA_STATS_GLOBAL_ENTRIES], "big")


def _any_of(pieces: Iterable[bytes]) -> re.Pattern[bytes]:
    return re.compile(b"|".join(re.escape(piece) for piece in pieces))


def question(family: bytes, protocol: int, address: bytes = b"", port: int = 0) -> Message:
    """A query for the entries of a protocol, and of a server's address and port if given.

    Kernels without filters return all entries.
    """
    transport, ends, selected = attribute(_CTA_PROTO_NUM, bytes([protocol])), b"", _BY_PROTOCOL
    if port:
        transport += attribute(_CTA_PROTO_SRC_PORT, struct.pack("!H", port))
        selected |= _BY_SOURCE_PORT
    if address:
        kind = _CTA_IP_V4_SRC if family == IPV4 else _CTA_IP_V6_SRC
        ends = nested(_CTA_TUPLE_IP, attribute(kind, address))
        selected |= _BY_SOURCE
    server = nested(_CTA_TUPLE_REPLY, ends, nested(_CTA_TUPLE_PROTO, transport))
    flags = u32(_CTA_FILTER_ORIG_FLAGS, 0), u32(_CTA_FILTER_REPLY_FLAGS, selected)
    return Message(CT_GET, family + server + nested(_CTA_FILTER, *flags))


def unanswered(family: bytes, protocol: int) -> Message:
    """A query for the entries of a protocol without a reply. Kernels without filters return all entries."""
    status = attribute(_CTA_STATUS, bytes(4))
    mask = attribute(_CTA_STATUS_MASK, struct.pack("!I", _SEEN_REPLY))
    return Message(CT_GET, question(family, protocol).body + status + mask)


_CT_DELETE = 0x0102
ANSWER_SECONDS = 0.05
"""How long a reply of a backend that was just removed may be in transit."""
Server = End
"""A server's end, or the end that a client connected to."""
FlowPredicate = Callable[[Server, Server], bool]
"""A predicate: the end that the client connected to, and the server's end after NAT."""


@dataclass(frozen=True, slots=True)
class Connection:
    """A tracked connection, as the key for a fast lookup."""

    original: bytes
    """How it was opened, as the kernel packs it."""
    id: bytes
    """Distinguishes it from a later connection with the same addresses and ports."""
    family: bytes = IPV4


def live_tcp(address: str, port: int) -> list[Connection]:
    """The open TCP connections to this server.

    The kernel walks its whole table for each query: 10 ms for 262,144 entries.
    """
    server = ipaddress.ip_address(address)
    wanted = socket.IPPROTO_TCP, server.packed, port
    if isinstance(server, ipaddress.IPv4Address):
        family, selected = IPV4, question(IPV4, *wanted)
    else:  # With an IPv6 address, most kernels return all other entries.
        family, selected = IPV6, question(IPV6, socket.IPPROTO_TCP, port=port)
    with NetlinkSocket(NETLINK_NETFILTER) as kernel:
        return [
            Connection(entry.original, entry.id, family)
            for entry in unpacked(family, kernel.dump(selected))
            if entry.server == wanted and entry.is_live_tcp
        ]


def drop_ended(connections: list[Connection]) -> None:
    """Removes closed connections from the end of the list, up to the first open one. Microseconds for each."""
    with NetlinkSocket(NETLINK_NETFILTER) as kernel:
        while connections and not _is_live(kernel, connections[-1]):
            connections.pop()


def _is_live(kernel: NetlinkSocket, connection: Connection) -> bool:
    entry = _look_up(kernel, connection.family, connection.original)
    return entry is not None and entry.id == connection.id and entry.is_live_tcp


def _look_up(kernel: NetlinkSocket, family: bytes, original: bytes) -> Entry | None:
    """The entry that was opened so; None when there is none any more."""
    try:
        found = kernel.get(Message(CT_GET, family + nested(CTA_TUPLE_ORIG, original)))
    except OSError as error:
        if error.errno == errno.ENOENT:
            return None
        raise
    return Entry(attributes(found, len(family)))


def forget_flows(
    is_stale: FlowPredicate,
    addresses: Collection[bytes] | None = None,
    is_suspected: Callable[[Server], bool] = lambda _: False,
    protocols: Collection[int] = (socket.IPPROTO_UDP, socket.IPPROTO_TCP),
) -> int:
    """Deletes flows to former backends in the calling thread's network namespace; returns their number.

    ``addresses`` are the packed addresses of the servers in question; None: any. Each of ``protocols`` costs a walk.

    UDP: all flows, since their clients would otherwise stay with the old backend as long as they send; flows that a
    suspected server has answered stay. TCP: only connections without a reply, so that the client's retry reaches
    another backend, and no later client with the same port gets the old one. A reply that may be on its way is waited
    for; established connections stay.
    """
    forgotten = 0
    with NetlinkSocket(NETLINK_NETFILTER) as kernel:
        # A dump walks the table of the whole machine, also for an empty namespace.
        if not _count(kernel):
            return 0
        for family, servers in by_family(addresses):
            if socket.IPPROTO_UDP in protocols:
                flows = unpacked(family, entries_to(kernel, family, socket.IPPROTO_UDP, servers))
                for entry in _translated(flows, socket.IPPROTO_UDP, is_stale):
                    if not (entry.is_answered and is_suspected(entry.server)):
                        forgotten += _forget(kernel, family, entry)
            if socket.IPPROTO_TCP in protocols:
                forgotten += _forget_unanswered(kernel, family, is_stale)
    return forgotten


def _forget_unanswered(kernel: NetlinkSocket, family: bytes, is_stale: FlowPredicate) -> int:
    waiting = unpacked(family, kernel.dump(unanswered(family, socket.IPPROTO_TCP)))
    silent = [
        entry
        for entry in _translated(waiting, socket.IPPROTO_TCP, is_stale)
        if not entry.is_answered
    ]
    if silent:
        time.sleep(ANSWER_SECONDS)
    return sum(
        _forget(kernel, family, entry)
        for entry in silent
        if _is_silent_still(kernel, family, entry)
    )


def end_connections(addresses: Collection[bytes], is_lost: FlowPredicate) -> int:
    """Ends the TCP connections to lost servers in the calling thread's network namespace; returns their number.

    ``addresses`` are the packed addresses of the servers. The entries are deleted, so that the next segment of a client
    reaches another server, which resets the connection. A challenge makes each client send a segment at once.
    """
    ended = 0
    with NetlinkSocket(NETLINK_NETFILTER) as kernel:
        for family, servers in by_family(addresses):
            found = maybe_live(entries_to(kernel, family, socket.IPPROTO_TCP, servers))
            for entry in _translated(unpacked(family, found), socket.IPPROTO_TCP, is_lost):
                if entry.is_live_tcp:
                    ended += _forget(kernel, family, entry)
                    with contextlib.suppress(OSError):  # There is no route to the client any more.
                        provoke_ack(entry.client[1:], entry.asked[1:])
    return ended


def _translated(
    entries: Iterable[Entry], protocol: int, predicate: FlowPredicate
) -> Iterator[Entry]:
    """The entries of a protocol with destination NAT for which the predicate holds."""
    for entry in entries:
        asked, server = entry.asked, entry.server
        if server[0] == protocol and asked != server and predicate(asked, server):
            yield entry


def _is_silent_still(kernel: NetlinkSocket, family: bytes, entry: Entry) -> bool:
    found = _look_up(kernel, family, entry.original)
    return found is not None and found.id == entry.id and not found.is_answered


def _forget(kernel: NetlinkSocket, family: bytes, entry: Entry) -> int:
    body = family + nested(CTA_TUPLE_ORIG, entry.original)
    if entry.id:
        body += attribute(CTA_ID, entry.id)
    try:
        kernel.run([Message(_CT_DELETE, body)])
    except OSError as error:
        if error.errno == errno.ENOENT:  # It has ended meanwhile.
            return 0
        raise
    return 1
