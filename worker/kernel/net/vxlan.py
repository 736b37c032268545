"""The links of an overlay network: a bridge in a namespace, and a VXLAN device whose UDP socket is in another one."""

import errno
import ipaddress
import socket
import struct
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from worker.kernel.net.links import (
    IFADDR,
    IFINFO,
    IFLA_ADDRESS,
    IFLA_IFNAME,
    IFLA_INFO_DATA,
    IFLA_INFO_KIND,
    IFLA_LINK,
    IFLA_LINKINFO,
    IFLA_MASTER,
    IFLA_MTU,
    IFLA_NET_NS_FD,
    RTM_GETLINK,
    RTM_NEWLINK,
    RTMSG,
    named,
    up,
    without_link_local,
)
from worker.kernel.net.netlink_socket import (
    NLM_F_CREATE,
    NLM_F_EXCL,
    NLM_F_REPLACE,
    Message,
    NetlinkSocket,
    attribute,
    attributes,
    nested,
    text,
    text_of,
    u32,
    u32_of,
)

Address = ipaddress.IPv4Address | ipaddress.IPv6Address
Interface = ipaddress.IPv4Interface | ipaddress.IPv6Interface
Network = ipaddress.IPv4Network | ipaddress.IPv6Network

_RTM_GETADDR, _RTM_NEWROUTE, _RTM_DELROUTE, _RTM_GETROUTE = 22, 24, 25, 26
_PORT = struct.Struct("!H")
_IFF_UP = 1
_IFLA_INFO_SLAVE_KIND, _IFLA_INFO_SLAVE_DATA = 4, 5
_IFLA_BRPORT_LEARNING, _IFLA_BRPORT_UNICAST_FLOOD, _IFLA_BRPORT_ISOLATED = 8, 9, 33
_IFLA_VXLAN_ID, _IFLA_VXLAN_LOCAL, _IFLA_VXLAN_LEARNING = 1, 4, 7
_IFLA_VXLAN_PROXY, _IFLA_VXLAN_PORT, _IFLA_VXLAN_LOCAL6 = 11, 15, 17
_IFLA_VXLAN_DF = 29
_VETH_INFO_PEER = 1
_IFA_ADDRESS, _IFA_LOCAL = 1, 2
_RTA_DST, _RTA_OIF, _RTA_GATEWAY, _RTA_PREFSRC = 1, 4, 5, 7
_RT_TABLE_MAIN, _RTPROT_STATIC, _RTN_UNICAST = 254, 4, 1
_RT_SCOPE_UNIVERSE, _RT_SCOPE_LINK, _RTNH_F_ONLINK = 0, 253, 4
_NO_WAY = (errno.ENETUNREACH, errno.EHOSTUNREACH, errno.EACCES, errno.EINVAL)
"""The errors for an address without a route, or with a prohibit, unreachable or blackhole route."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Vxlan:
    """The settings of a VXLAN device."""

    vni: int
    port: int
    local: Address
    """Of this host on the underlay."""
    forbids_fragments: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Found:
    """The state of a link."""

    index: int
    kind: str
    mtu: int
    is_up: bool
    master: int
    """Index of the bridge that it is a port of; 0 when it is none's."""
    mac: bytes
    vxlan: Vxlan | None = None
    peer: int = 0
    """The index of a veth pair's other end, in that end's namespace."""


def create_vxlan(
    underlay: NetlinkSocket, name: str, vxlan: Vxlan, *, mtu: int, namespace: int
) -> None:
    """Makes the device in a namespace (a descriptor); its UDP socket is in the namespace of ``underlay``."""
    if isinstance(vxlan.local, ipaddress.IPv4Address):
        local = attribute(_IFLA_VXLAN_LOCAL, vxlan.local.packed)
    else:
        local = attribute(_IFLA_VXLAN_LOCAL6, vxlan.local.packed)
    data = nested(
        IFLA_INFO_DATA,
        u32(_IFLA_VXLAN_ID, vxlan.vni),
        local,
        attribute(_IFLA_VXLAN_PORT, _PORT.pack(vxlan.port)),
        attribute(_IFLA_VXLAN_LEARNING, b"\0"),
        attribute(_IFLA_VXLAN_PROXY, b"\1"),
        attribute(_IFLA_VXLAN_DF, bytes([vxlan.forbids_fragments])),
    )
    body = (
        named(name)
        + u32(IFLA_NET_NS_FD, namespace)
        + u32(IFLA_MTU, mtu)
        + nested(IFLA_LINKINFO, text(IFLA_INFO_KIND, "vxlan"), data)
    )
    underlay.run([Message(RTM_NEWLINK, body, NLM_F_CREATE | NLM_F_EXCL)])


def create_pair(
    inside: NetlinkSocket, name: str, outer: str, *, mac: bytes, mtu: int, namespace: int
) -> None:
    """Makes a veth pair: ``name`` inside, ``outer``, which has the MAC, in another namespace (a descriptor)."""
    peer = (
        named(outer)
        + u32(IFLA_NET_NS_FD, namespace)
        + attribute(IFLA_ADDRESS, mac)
        + u32(IFLA_MTU, mtu)
    )
    data = nested(IFLA_INFO_DATA, attribute(_VETH_INFO_PEER, peer))
    body = (
        named(name) + u32(IFLA_MTU, mtu) + nested(IFLA_LINKINFO, text(IFLA_INFO_KIND, "veth"), data)
    )
    inside.run([Message(RTM_NEWLINK, body, NLM_F_CREATE | NLM_F_EXCL)])


def set_link(inside: NetlinkSocket, name: str, *, mtu: int = 0, master: int = 0) -> None:
    """Brings a link up, with this MTU and on that bridge if given, without an automatic IPv6 address.

    The MTU is set first: a link with an MTU too small for IPv6 has no IPv6 settings.
    """
    requests = [Message(RTM_NEWLINK, named(name) + u32(IFLA_MTU, mtu))] if mtu else []
    last = up(name, u32(IFLA_MASTER, master) if master else b"")
    inside.run([*requests, *without_link_local(name, mtu), last])


def set_mtu(inside: NetlinkSocket, index: int, mtu: int) -> None:
    """Changes only the MTU of a link."""
    inside.run([Message(RTM_NEWLINK, IFINFO.pack(0, 0, index, 0, 0) + u32(IFLA_MTU, mtu))])


def disable_learning(inside: NetlinkSocket, name: str) -> None:
    """The bridge learns nothing from this port and floods nothing unknown to it: its tables are written by us."""
    slave = nested(
        IFLA_LINKINFO,
        text(_IFLA_INFO_SLAVE_KIND, "bridge"),
        nested(
            _IFLA_INFO_SLAVE_DATA,
            attribute(_IFLA_BRPORT_LEARNING, b"\0"),
            attribute(_IFLA_BRPORT_UNICAST_FLOOD, b"\0"),
            # No frame may pass between a plain device and an encrypted one.
            attribute(_IFLA_BRPORT_ISOLATED, b"\1"),
        ),
    )
    inside.run([Message(RTM_NEWLINK, named(name) + slave)])


def add_route(
    inside: NetlinkSocket,
    index: int,
    destination: Network,
    source: Address | None = None,
    gateway: Address | None = None,
) -> None:
    """Adds a route to a network at the link itself, or behind a gateway there.

    ``source`` is the preferred source address. The gateway is treated as on-link.
    """
    scope, flags = (_RT_SCOPE_UNIVERSE, _RTNH_F_ONLINK) if gateway else (_RT_SCOPE_LINK, 0)
    body = (
        _route(index, destination, scope, flags)
        + (attribute(_RTA_GATEWAY, gateway.packed) if gateway else b"")
        + (attribute(_RTA_PREFSRC, source.packed) if source else b"")
    )
    inside.run([Message(_RTM_NEWROUTE, body, NLM_F_CREATE | NLM_F_REPLACE)])


def delete_route(inside: NetlinkSocket, index: int, destination: Network) -> None:
    """Deletes the route to a network at the link itself. A missing one has no effect."""
    body = _route(index, destination, _RT_SCOPE_LINK, 0)
    inside.run([Message(_RTM_DELROUTE, body)], ignored=(errno.ESRCH,))


def route_link(inside: NetlinkSocket, address: ipaddress.IPv4Address) -> int:
    """The index of the link that the route to the address uses; 0 without a route."""
    length = address.max_prefixlen
    body = RTMSG.pack(socket.AF_INET, length, 0, 0, 0, 0, 0, 0, 0) + attribute(
        _RTA_DST, address.packed
    )
    try:
        found_attributes = attributes(inside.get(Message(_RTM_GETROUTE, body)), RTMSG.size)
    except OSError as error:
        if error.errno in _NO_WAY:
            return 0
        raise
    return u32_of(found_attributes.get(_RTA_OIF))


def links(inside: NetlinkSocket) -> Mapping[str, Found]:
    """All links of the socket's namespace, by name."""
    found: dict[str, Found] = {}
    for body in inside.dump(Message(RTM_GETLINK, IFINFO.pack(0, 0, 0, 0, 0))):
        link = attributes(body, IFINFO.size)
        info = attributes(link.get(IFLA_LINKINFO, b""))
        kind = text_of(info.get(IFLA_INFO_KIND, b""))
        _, _, index, flags, _ = IFINFO.unpack_from(body)
        found[text_of(link[IFLA_IFNAME])] = Found(
            index=index,
            kind=kind,
            mtu=u32_of(link.get(IFLA_MTU)),
            is_up=bool(flags & _IFF_UP),
            master=u32_of(link.get(IFLA_MASTER)),
            peer=u32_of(link.get(IFLA_LINK)),
            mac=link.get(IFLA_ADDRESS, b""),
            vxlan=_vxlan(attributes(info.get(IFLA_INFO_DATA, b""))) if kind == "vxlan" else None,
        )
    return found


def addresses(inside: NetlinkSocket) -> Mapping[Address, int]:
    """All addresses of the socket's namespace, with the index of their link."""
    return {address.ip: index for address, index in interfaces(inside)}


def interfaces(inside: NetlinkSocket) -> Sequence[tuple[Interface, int]]:
    """The same with their prefix lengths."""
    found: list[tuple[Interface, int]] = []
    for body in inside.dump(Message(_RTM_GETADDR, IFADDR.pack(0, 0, 0, 0, 0))):
        found_attributes = attributes(body, IFADDR.size)
        packed = found_attributes.get(_IFA_LOCAL) or found_attributes.get(_IFA_ADDRESS)
        if packed:
            _, length, _, _, index = IFADDR.unpack_from(body)
            found.append((ipaddress.ip_interface((packed, length)), index))
    return found


def _vxlan(data: Mapping[int, bytes]) -> Vxlan:
    local = data.get(_IFLA_VXLAN_LOCAL) or data.get(_IFLA_VXLAN_LOCAL6) or bytes(4)
    port = data.get(_IFLA_VXLAN_PORT, b"\0\0")
    return Vxlan(
        vni=u32_of(data.get(_IFLA_VXLAN_ID)),
        port=_PORT.unpack(port[:2])[0],
        local=ipaddress.ip_address(local),
        forbids_fragments=data.get(_IFLA_VXLAN_DF) == b"\1",
    )


def _route(index: int, destination: Network, scope: int, flags: int) -> bytes:
    family = socket.AF_INET if destination.version == 4 else socket.AF_INET6  # noqa: PLR2004 - IPv4
    return (
        RTMSG.pack(
            family, destination.prefixlen, 0, 0, _RT_TABLE_MAIN, _RTPROT_STATIC, scope, _RTN_UNICAST, flags,
        )
        + attribute(_RTA_DST, destination.network_address.packed)
        + u32(_RTA_OIF, index)
    )  # fmt: skip
