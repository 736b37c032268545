"""WireGuard devices of the kernel, by generic netlink (linux/wireguard.h)."""

import errno
import ipaddress
import socket
import struct
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from typing_extensions import override

from worker.kernel.net import links
from worker.kernel.net.netlink_socket import (
    NLM_F_CREATE,
    NLM_F_EXCL,
    Message,
    NetlinkSocket,
    attribute,
    attributes,
    nested,
    text,
    u32,
)

PROGRAM = "wireguard-go"
"""Runs a device if the kernel cannot."""
NETLINK_GENERIC = 16
PEERS_PER_MESSAGE = 100
_GENL = struct.Struct("=BBH")
"""struct genlmsghdr: command, version, reserved."""
_GENL_ID_CTRL, _CTRL_CMD_GETFAMILY, _CTRL_ATTR_FAMILY_ID, _CTRL_ATTR_FAMILY_NAME = 0x10, 3, 1, 2
_GET_DEVICE, _SET_DEVICE, _VERSION = 0, 1, 1
_IFNAME, _PRIVATE_KEY, _PUBLIC_KEY, _LISTEN_PORT, _PEERS = 2, 3, 4, 6, 8
_PEER_PUBLIC_KEY, _PEER_FLAGS, _PEER_ENDPOINT, _PEER_KEEPALIVE, _PEER_ALLOWED = 1, 3, 4, 5, 9
_PEER_REMOVE, _PEER_REPLACE_ALLOWED = 1, 2
_ALLOWED_FAMILY, _ALLOWED_ADDRESS, _ALLOWED_MASK = 1, 2, 3
_PEER_RX_BYTES = 7


class Endpoint(NamedTuple):
    """Where a peer receives UDP."""

    address: str
    port: int

    @override
    def __str__(self) -> str:
        host = f"[{self.address}]" if ":" in self.address else self.address
        return f"{host}:{self.port}"


@dataclass(frozen=True, slots=True, kw_only=True)
class WireguardPeer:
    """The settings of a peer."""

    key: bytes
    endpoint: Endpoint | None
    allowed: tuple[str, ...]
    """IPv4 networks, with prefix lengths."""
    keepalive_seconds: int
    is_roaming: bool = False
    """Whether an endpoint that the device already has takes precedence."""


@dataclass(slots=True, kw_only=True)
class PeerState:
    """The state of a peer."""

    allowed: set[str] = field(default_factory=set)
    endpoint: Endpoint | None = None
    received_bytes: int = 0
    """Of authenticated packets, including handshakes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WireguardDevice:
    """The state of a device."""

    public_key: bytes = b""
    port: int = 0
    peers: Mapping[bytes, PeerState] = field(default_factory=dict)
    """By public key."""


def create(host: NetlinkSocket, name: str, *, namespace: int) -> None:
    """Makes a device in a namespace (a descriptor); its UDP sockets are in that of ``host``.

    Raises:
        OSError: EOPNOTSUPP when the kernel has no WireGuard, EEXIST when the name is taken.
    """
    body = (
        links.IFINFO.pack(0, 0, 0, 0, 0)
        + text(links.IFLA_IFNAME, name)
        + u32(links.IFLA_NET_NS_FD, namespace)
        + nested(links.IFLA_LINKINFO, text(links.IFLA_INFO_KIND, "wireguard"))
    )
    host.run([Message(links.RTM_NEWLINK, body, NLM_F_CREATE | NLM_F_EXCL)])


def family(generic: NetlinkSocket) -> int:
    """The number that messages about WireGuard have in this kernel.

    Raises:
        OSError: ENOENT when the kernel has no WireGuard.
    """
    body = _GENL.pack(_CTRL_CMD_GETFAMILY, 1, 0) + text(_CTRL_ATTR_FAMILY_NAME, "wireguard")
    answer = attributes(generic.get(Message(_GENL_ID_CTRL, body)), _GENL.size)
    number = answer.get(_CTRL_ATTR_FAMILY_ID, b"")
    if not number:
        raise OSError(errno.ENOENT, "the kernel does not support WireGuard")
    return int(struct.unpack_from("=H", number)[0])


def kernel_has_wireguard() -> bool:
    """Whether devices of that kind can be made; the kernel loads the module when it has one."""
    try:
        with NetlinkSocket(NETLINK_GENERIC) as generic:
            family(generic)
    except OSError as error:
        if error.errno != errno.ENOENT:
            raise
        return False
    return True


def set_device(generic: NetlinkSocket, name: str, bodies: Sequence[bytes]) -> None:
    """Sends what ``settings`` or ``peers`` have packed, in order.

    Raises:
        OSError: the kernel refused.
    """
    kind = family(generic)
    head = _GENL.pack(_SET_DEVICE, _VERSION, 0) + text(_IFNAME, name)
    for body in bodies:
        generic.run([Message(kind, head + body)])


def look(generic: NetlinkSocket, name: str) -> WireguardDevice:
    """What a device has.

    Raises:
        OSError: there is no such device.
    """
    body = _GENL.pack(_GET_DEVICE, _VERSION, 0) + text(_IFNAME, name)
    return unpacked(generic.dump(Message(family(generic), body)))


def settings(private_key: bytes = b"", port: int = 0) -> bytes:
    """The attributes of a device; empty values stay unchanged."""
    key = attribute(_PRIVATE_KEY, private_key) if private_key else b""
    return key + (attribute(_LISTEN_PORT, struct.pack("=H", port)) if port else b"")


def peers(upserts: Sequence[WireguardPeer], removals: Sequence[bytes]) -> Sequence[bytes]:
    """Packs peers to be set, then those to be forgotten, as bodies of a size that a message may have."""
    packed = [_set(peer) for peer in upserts] + [_remove(key) for key in removals]
    return [
        nested(_PEERS, *(nested(0, peer) for peer in packed[start : start + PEERS_PER_MESSAGE]))
        for start in range(0, len(packed), PEERS_PER_MESSAGE)
    ]


def unpacked(answers: Sequence[bytes]) -> WireguardDevice:
    """Decodes a dump; a peer with many networks continues in the next message."""
    public_key, port = b"", 0
    found: dict[bytes, PeerState] = {}
    for answer in answers:
        device = attributes(answer, _GENL.size)
        public_key = device.get(_PUBLIC_KEY, public_key)
        port = struct.unpack("=H", device[_LISTEN_PORT][:2])[0] if _LISTEN_PORT in device else port
        for item in _items(device.get(_PEERS, b"")):
            peer = attributes(item)
            state = found.setdefault(peer.get(_PEER_PUBLIC_KEY, b""), PeerState())
            state.allowed.update(map(_network, _items(peer.get(_PEER_ALLOWED, b""))))
            if _PEER_ENDPOINT in peer:
                state.endpoint = _unpacked_endpoint(peer[_PEER_ENDPOINT])
            if _PEER_RX_BYTES in peer:
                (state.received_bytes,) = struct.unpack("=Q", peer[_PEER_RX_BYTES])
    return WireguardDevice(public_key=public_key, port=port, peers=found)


def _set(peer: WireguardPeer) -> bytes:
    allowed = (
        attribute(_ALLOWED_FAMILY, struct.pack("=H", socket.AF_INET))
        + attribute(_ALLOWED_ADDRESS, network.network_address.packed)
        + attribute(_ALLOWED_MASK, bytes([network.prefixlen]))
        for network in map(ipaddress.IPv4Network, peer.allowed)
    )
    return (
        attribute(_PEER_PUBLIC_KEY, peer.key)
        + u32(_PEER_FLAGS, _PEER_REPLACE_ALLOWED)
        + (attribute(_PEER_ENDPOINT, _endpoint(peer.endpoint)) if peer.endpoint else b"")
        + attribute(_PEER_KEEPALIVE, struct.pack("=H", peer.keepalive_seconds))
        + nested(_PEER_ALLOWED, *(nested(0, network) for network in allowed))
    )


def _remove(key: bytes) -> bytes:
    return attribute(_PEER_PUBLIC_KEY, key) + u32(_PEER_FLAGS, _PEER_REMOVE)


def _endpoint(endpoint: Endpoint) -> bytes:
    """As struct sockaddr_in or sockaddr_in6."""
    address, port = ipaddress.ip_address(endpoint.address), endpoint.port
    if isinstance(address, ipaddress.IPv4Address):
        return (
            struct.pack("=H", socket.AF_INET) + struct.pack("!H", port) + address.packed + bytes(8)
        )
    head = struct.pack("=H", socket.AF_INET6) + struct.pack("!HI", port, 0)
    return head + address.packed + bytes(4)


def _unpacked_endpoint(packed: bytes) -> Endpoint:
    (kind,) = struct.unpack_from("=H", packed)
    address = packed[4:8] if kind == socket.AF_INET else packed[8:24]
    return Endpoint(socket.inet_ntop(kind, address), int.from_bytes(packed[2:4]))


def _network(item: bytes) -> str:
    allowed = attributes(item)
    return f"{ipaddress.ip_address(allowed[_ALLOWED_ADDRESS])}/{allowed[_ALLOWED_MASK][0]}"


def _items(data: bytes) -> Iterator[bytes]:
    """The elements of a list, which all have the same kind."""
    start = 0
    while start + 4 <= len(data):
        length = int(struct.unpack_from("=H", data, start)[0])
        if length < 4 or start + length > len(data):  # noqa: PLR2004 - the attribute's own header
            return
        yield data[start + 4 : start + length]
        start += (length + 3) & ~3
