"""Pure: the WireGuard peers of a device, computed from the records, and the change that configures them."""

import ipaddress
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Final, Protocol

from common.network.data_path import mesh_address
from common.protocol.network_records import NodeRecord, Record
from worker.kernel.net.wireguard import Endpoint, PeerState, WireguardDevice, WireguardPeer
from worker.network.encryption.keys import slot_of
from worker.network.encryption.paths import monitored_nodes
from worker.network.encryption.relay import alias_subnet, device_subnet

KEEPALIVE_SECONDS: Final = 600
"""The persistent keepalive interval. The first keepalive follows at once, so that a peer drops its session with an
earlier device."""
NAT_KEEPALIVE_SECONDS: Final = 10
"""Keeps a monitored path open while swarmd is stopped. Some routers forget a mapping after 15 seconds."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    """A change of a device's configuration."""

    private_key: bytes = b""
    """b"": unchanged."""
    port: int = 0
    """0: unchanged."""
    upserts: tuple[WireguardPeer, ...] = ()
    removals: tuple[bytes, ...] = ()

    def __bool__(self) -> bool:
        """Whether there is anything to change."""
        return bool(self.private_key or self.port or self.upserts or self.removals)


def other_nodes(records: Mapping[str, Record], own: NodeRecord) -> list[NodeRecord]:
    """The other nodes that can encrypt."""
    return [
        node
        for name in sorted(name for name in records if name.startswith("node/"))
        if isinstance(node := records[name], NodeRecord) and node.node_id != own.node_id
        if node.number and node.wireguard_key and _is_address(node.address)
    ]


def peers_of(
    records: Mapping[str, Record], own: NodeRecord, slot: int, port: int
) -> Mapping[bytes, WireguardPeer]:
    """The peers of one device, by public key."""
    own_key, others = slot_of(own.wireguard_key, slot), other_nodes(records, own)
    monitored = {node.number for node in monitored_nodes(own, others)} if own.stage else ()
    found, subnet = {}, device_subnet(slot)
    for node in others:
        if (key := slot_of(node.wireguard_key, slot)) in (b"", own_key):
            continue
        allowed = [f"{mesh_address(node.number)}/32"]
        if own.stage:
            allowed.append(f"{subnet[node.number]}/32")
        if node.is_relay:
            allowed.append(str(alias_subnet(node.number)))
        addresses = node.endpoints if node.stage else (node.address,)
        is_monitored = node.number in monitored
        found[key] = WireguardPeer(
            key=key,
            endpoint=Endpoint(addresses[0], port) if addresses else None,
            allowed=tuple(allowed),
            keepalive_seconds=NAT_KEEPALIVE_SECONDS if is_monitored else KEEPALIVE_SECONDS,
            is_roaming=is_monitored or own.is_relay or node.is_outgoing_only,
        )
    return found


def change_of(
    wanted: Mapping[bytes, WireguardPeer],
    present: WireguardDevice,
    configured: Mapping[bytes, WireguardPeer],
) -> Change:
    """The peers to add or update, and those to remove.

    WireGuard learns the endpoint of a peer from its packets: an endpoint is configured once, and again when the record
    has another one, but not whenever the device has. A roaming peer keeps its endpoint even then.

    Args:
        wanted: by public key.
        present: what the device has.
        configured: the peers that this process has configured.
    """
    upserts = []
    for key, peer in wanted.items():
        state = present.peers.get(key) or PeerState()
        if configured.get(key) != peer or state.allowed != set(peer.allowed):
            is_kept = peer.is_roaming and state.endpoint and state.received_bytes
            upserts.append(replace(peer, endpoint=state.endpoint) if is_kept else peer)
    return Change(
        upserts=tuple(upserts), removals=tuple(key for key in present.peers if key not in wanted)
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
