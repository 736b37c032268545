"""Interfaces, addresses and routes of the calling thread's network namespace.

For operations on the host. Bridges are created, addresses added and links deleted by ``worker.kernel.net.links``; the
rare changes here use pyroute2. Lists are read without it: it decodes every attribute, which takes most of the
time on a host with many links.

Only threads without a running event loop may make changes, since pyroute2 runs its own loop. The library is imported by
the first one, so that the import happens in that thread, and processes that make none do not hold its 5 MB.
"""

import _socket
import errno
import ipaddress
import os
import socket
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import lru_cache
from typing import TYPE_CHECKING, NamedTuple

from worker.kernel.net.lazy_package import defer_package_init
from worker.kernel.net.links import (
    IFADDR,
    IFINFO,
    IFLA_IFALIAS,
    IFLA_IFNAME,
    IFLA_INFO_KIND,
    IFLA_LINKINFO,
    IFLA_MASTER,
    IFLA_MTU,
    RTM_GETLINK,
    RTMSG,
    up,
)
from worker.kernel.net.netlink_socket import (
    Message,
    NetlinkSocket,
    attributes,
    text,
    text_of,
    u32,
    u32_of,
)

if TYPE_CHECKING:
    from pyroute2.iproute.linux import IPRoute

Address = ipaddress.IPv4Interface
Network = ipaddress.IPv4Network
AnyAddress = ipaddress.IPv4Interface | ipaddress.IPv6Interface
AnyNetwork = ipaddress.IPv4Network | ipaddress.IPv6Network

RTM_NEWADDR, RTM_DELADDR, _RTM_GETADDR = 20, 21, 22
RTM_NEWROUTE, RTM_DELROUTE, _RTM_GETROUTE = 24, 25, 26
_IFLA_EXT_MASK = 29
_SKIP_STATISTICS = 8
_IFA_ADDRESS, _IFA_LOCAL = 1, 2
_IFA_F_TEMPORARY = 1
_RTA_DST, _RTA_OIF = 1, 4
_FAMILIES = {4: socket.AF_INET, 6: socket.AF_INET6}
_PACKED_BYTES: Mapping[int, int] = {socket.AF_INET: 4, socket.AF_INET6: 16}
_LOCAL = 2
_OF_ADDRESSES = frozenset({3, 4, 5})
"""The other kinds of routes that the kernel adds with each address: broadcast, anycast, multicast."""
KNOWN_MAX = 16_384
"""Networks and addresses that are kept parsed: on a host with many, parsing would take most of the time."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Interface:
    """A network interface."""

    index: int
    name: str
    kind: str = ""
    """"bridge", "veth", …; "" for a physical one."""
    mtu: int = 0
    alias: str = ""
    master: int = 0
    """Index of the bridge that it is a port of; 0 when it is none's."""


class Route(NamedTuple):
    """A route."""

    destination: AnyNetwork
    interface: int
    """Interface index; 0 for blackhole and multipath routes."""


class HostAddress(NamedTuple):
    """An address of an interface."""

    interface: int
    """Index."""
    address: AnyAddress


def interfaces() -> Sequence[Interface]:
    """All links."""
    with NetlinkSocket() as kernel:
        return [_interface(body) for body in kernel.dump(_get_link())]


def interface(name: str = "", index: int = 0) -> Interface | None:
    """One link, by its name or its index; None if there is none."""
    with NetlinkSocket() as kernel:
        try:
            return _interface(kernel.get(_get_link(name, index)))
        except OSError as error:
            if error.errno == errno.ENODEV:
                return None
            raise


def routes(version: int = 4, limit: int | None = None) -> Sequence[Route]:
    """The routes of all tables, of IPv4 or IPv6, but for those to a single address of the host's own."""
    family = _FAMILIES[version]
    with NetlinkSocket() as kernel:
        bodies = kernel.dump(
            Message(_RTM_GETROUTE, RTMSG.pack(family, 0, 0, 0, 0, 0, 0, 0, 0)), limit
        )
    return [found for body in bodies if body[0] == family and (found := route_of(body)) is not None]


def addresses(version: int = 4) -> Sequence[HostAddress]:
    """The addresses of all links, of IPv4 or IPv6."""
    return [address_of(body) for body in _address_messages(_FAMILIES[version])]


def stable_ipv6_addresses() -> Sequence[HostAddress]:
    """The IPv6 addresses at which other hosts can keep reaching this one: neither link-local nor temporary."""
    bodies = _address_messages(socket.AF_INET6)
    found = (address_of(one) for one in bodies if not IFADDR.unpack_from(one)[2] & _IFA_F_TEMPORARY)
    return [one for one in found if not one.address.ip.is_link_local]


def _address_messages(family: int) -> Sequence[bytes]:
    with NetlinkSocket() as kernel:
        bodies = kernel.dump(Message(_RTM_GETADDR, IFADDR.pack(family, 0, 0, 0, 0)))
    return [body for body in bodies if body[0] == family]


def set_up(index: int, *, mtu: int) -> None:
    """Brings a link up with this MTU; without pyroute2, because every daemon does this for its bridge."""
    with NetlinkSocket() as kernel:
        kernel.run([up("", u32(IFLA_MTU, mtu), index=index)])


def remove_address(index: int, address: AnyAddress) -> None:
    """Takes an address from a link."""
    with _kernel() as kernel:
        kernel.addr(
            "del", index=index, address=str(address.ip), prefixlen=address.network.prefixlen
        )


def create_vlan(name: str, *, alias: str, parent: int, vlan: int) -> None:
    """Makes the interface of a VLAN on a link, up and with ``alias``."""
    with _kernel() as kernel:
        kernel.link("add", ifname=name, kind="vlan", link=parent, vlan_id=vlan)
        kernel.link("set", index=socket.if_nametoindex(name), ifalias=alias, state="up")


def _get_link(name: str = "", index: int = 0) -> Message:
    named = text(IFLA_IFNAME, name) if name else b""
    mask = u32(_IFLA_EXT_MASK, _SKIP_STATISTICS)
    return Message(RTM_GETLINK, IFINFO.pack(0, 0, index, 0, 0) + named + mask)


def _interface(body: bytes) -> Interface:
    found = attributes(body, IFINFO.size)
    kind = attributes(found.get(IFLA_LINKINFO, b"")).get(IFLA_INFO_KIND, b"")
    return Interface(
        index=int(IFINFO.unpack_from(body)[2]),
        name=text_of(found[IFLA_IFNAME]),
        kind=text_of(kind),
        mtu=u32_of(found.get(IFLA_MTU)),
        alias=text_of(found.get(IFLA_IFALIAS, b"")),
        master=u32_of(found.get(IFLA_MASTER)),
    )


def route_of(body: bytes) -> Route | None:
    """Parses a message about a route; None for those that the kernel adds with each address."""
    family, length, _, _, _, _, _, kind, _ = RTMSG.unpack_from(body)
    size = _PACKED_BYTES[family]
    if kind in _OF_ADDRESSES or (kind == _LOCAL and length == size * 8):
        return None
    found = attributes(body, RTMSG.size)
    destination = _known_network(found.get(_RTA_DST, bytes(size)), length)
    return Route(destination, u32_of(found.get(_RTA_OIF)))


def address_of(body: bytes) -> HostAddress:
    """Parses a message about an address."""
    _, length, _, _, index = IFADDR.unpack_from(body)
    found = attributes(body, IFADDR.size)
    return HostAddress(index, _known_address(found.get(_IFA_LOCAL) or found[_IFA_ADDRESS], length))


@lru_cache(maxsize=KNOWN_MAX)
def _known_network(packed: bytes, length: int) -> AnyNetwork:
    return ipaddress.ip_network((packed, length))


@lru_cache(maxsize=KNOWN_MAX)
def _known_address(packed: bytes, length: int) -> AnyAddress:
    return ipaddress.ip_interface((packed, length))


@contextmanager
def _kernel() -> "Iterator[IPRoute]":
    """A pyroute2 socket, with its exceptions converted.

    Raises:
        OSError: the kernel's error.
    """
    # Other libraries (PySyncObj 0.3.17) replace it by a function that only Windows needs, and pyroute2 keeps what it
    # finds when it is imported.
    socket.inet_ntop = _socket.inet_ntop
    defer_package_init("pyroute2")  # it imports every protocol, SQLite and more: 5 MB
    from pyroute2.iproute.linux import IPRoute  # noqa: PLC0415 - see the module
    from pyroute2.netlink.exceptions import NetlinkError  # noqa: PLC0415 - see the module

    try:
        with IPRoute() as kernel:
            yield kernel
    except NetlinkError as error:
        raise OSError(error.code, os.strerror(error.code)) from error
