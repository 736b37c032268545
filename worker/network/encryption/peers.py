"""Pure: the WireGuard peers of a device, computed from the records, and the change that configures them."""

import ipaddress
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, Protocol

from common.network.data_path import mesh_address
from common.protocol.network_records import NetworkRecord, NodeRecord, Record
from worker.kernel.net.wireguard import WireguardDevice
from worker.network.encryption.keys import slot_of

PROGRAM: Final = "wireguard-go"
"""Runs a device if the kernel cannot."""
KEEPALIVE_SECONDS: Final = 600
"""The persistent keepalive interval. The first keepalive follows at once, so that a peer drops its session with an
earlier device."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Peer:
    """Another node as a WireGuard peer."""

    key: bytes
    """Public."""
    address: str
    """Of the underlay."""
    port: int
    inside: ipaddress.IPv4Address
    """The only allowed IP address."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    """A change of a device's configuration."""

    private_key: bytes = b""
    """b"": unchanged."""
    port: int = 0
    """0: unchanged."""
    upserts: tuple[Peer, ...] = ()
    removals: tuple[bytes, ...] = ()

    def __bool__(self) -> bool:
        """Whether there is anything to change."""
        return bool(self.private_key or self.port or self.upserts or self.removals)


def needs_encryption(records: Mapping[str, Record]) -> bool:
    """Whether this node has an encrypted network."""
    return any(
        isinstance(record, NetworkRecord) and record.network.is_encrypted
        for record in records.values()
    )


def peers_of(
    records: Mapping[str, Record], own: NodeRecord, slot: int, port: int
) -> Mapping[bytes, Peer]:
    """The other nodes that can encrypt, by public key."""
    own_key = slot_of(own.wireguard_key, slot)
    found: dict[bytes, Peer] = {}
    for name in sorted(name for name in records if name.startswith("node/")):
        node = records[name]
        if not isinstance(node, NodeRecord) or node.node_id == own.node_id or not node.number:
            continue
        key = slot_of(node.wireguard_key, slot)
        if key and key != own_key and _is_address(node.address):
            inside = mesh_address(node.number)
            found[key] = Peer(key=key, address=node.address, port=port, inside=inside)
    return found


def change_of(
    wanted: Mapping[bytes, Peer], present: WireguardDevice, configured: Mapping[bytes, Peer]
) -> Change:
    """The peers to add or update, and those to remove.

    WireGuard learns the endpoint of a peer from its packets: an endpoint is configured once, and again when the record
    has another one, but not whenever the device has.

    Args:
        wanted: by public key.
        present: what the device has.
        configured: the peers that this process has configured.
    """
    upserts = tuple(
        peer
        for key, peer in wanted.items()
        if configured.get(key) != peer
        or present.peers.get(key) != frozenset((f"{peer.inside}/32",))
    )
    return Change(
        upserts=upserts, removals=tuple(key for key in present.peers if key not in wanted)
    )


def _is_address(value: str) -> bool:
    try:
        ipaddress.ip_address(value)
    except ValueError:
        return False
    return True


class Device(Protocol):
    """A WireGuard device in the namespace of encrypted networks; its UDP socket is in the host's."""

    @property
    def name(self) -> str:
        """Of its link."""
        ...

    async def open(self, namespace: int) -> None:
        """Creates the device in that namespace (a descriptor), or adopts the present one.

        Raises:
            OSError: the device cannot be created.
            SystemFailureError: the same, for other reasons.
        """
        ...

    async def look(self) -> WireguardDevice:
        """What it has.

        Raises:
            OSError: it does not answer.
        """
        ...

    async def configure(self, change: Change) -> None:
        """Changes what it has.

        Raises:
            OSError: it refused.
        """
        ...

    def is_alive(self) -> bool:
        """Whether it works still, as far as can be seen without asking."""
        ...

    async def close(self) -> None:
        """Deletes the device. An unknown one has no effect."""
        ...

    def forget(self) -> None:
        """Closes open descriptors; the device stays."""
        ...
