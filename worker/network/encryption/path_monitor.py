"""Runs the path selection of ``paths`` in the namespace of the WireGuard devices.

The kernel answers the pings and relays the packets, so no path depends on the swarmd of another node.
"""

import asyncio
import logging
import socket
from collections.abc import Collection, Mapping
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path

from common.protocol.network_records import NodeRecord
from worker.kernel.namespaces import in_network_namespace_at
from worker.kernel.net.icmp_echo import Echo
from worker.kernel.net.wireguard import WireguardPeer
from worker.kernel.nft.nftables import Netfilter
from worker.network.encryption.keys import slot_of
from worker.network.encryption.paths import (
    DIRECT,
    RELAYS_MAX,
    SEARCH_ROUNDS,
    Paths,
    chosen_relays,
    monitored_nodes,
)
from worker.network.encryption.peers import Change, Device
from worker.network.encryption.relay import PING_ID, TABLE, split_alias, table_commands

log = logging.getLogger(__name__)


class PathMonitor:
    """Its methods raise ``OSError`` or ``NetfilterError`` if the kernel refuses."""

    def __init__(self, namespace: Path, own: NodeRecord) -> None:
        """Adopts the relays that an earlier swarmd has chosen."""
        with in_network_namespace_at(namespace), ExitStack() as stack:
            self._netfilter = stack.enter_context(closing(Netfilter()))
            self._echo = stack.enter_context(
                closing(Echo(socket.AF_INET, PING_ID, sequence=PING_ID))
            )
            self._relays = self._read_relays()
            self._opened = stack.pop_all()
        self._own = own
        self._nodes: dict[int, NodeRecord] = {}
        self._paths: dict[int, Paths] = {}
        self._round = 0
        self.needs_rules = True

    def follow(self, own: NodeRecord, others: Collection[NodeRecord]) -> None:
        """Sets the records of the nodes."""
        self.needs_rules |= (own.number, own.is_relay) != (self._own.number, self._own.is_relay)
        self._own, self._nodes = own, {node.number: node for node in others}
        monitored = monitored_nodes(own, others)
        relays = [node.number for node in monitored[:RELAYS_MAX] if node.is_relay]
        before, self._paths = self._paths, {}
        for node in monitored:
            paths = before.get(node.number) or Paths(node, self._relays.get(node.number, DIRECT))
            paths.follow(node, relays)
            self._paths[node.number] = paths

    def relay_ids(self) -> Mapping[str, str]:
        """The relay of each node that has one, by node ID."""
        return {
            self._nodes[number].node_id: self._nodes[relay].node_id
            for number, relay in self._relays.items()
            if number in self._nodes and relay in self._nodes
        }

    def round(self, slot: int) -> None:
        """Chooses the paths by the replies, and sends the next pings."""
        replied = {address: at for at, address in enumerate(dict.fromkeys(self._echo.answers()))}
        self._round += 1
        for paths in self._paths.values():
            paths.end_round(replied, slot)
            for address in paths.begin_round(self._own, self._round, slot):
                try:
                    self._echo.ask(address)
                except OSError as error:  # It counts as lost.
                    log.debug("cannot ping node %s: %s", paths.node.node_id, error)

    async def apply(self, slot: int) -> None:
        """Writes the chosen paths to the kernel."""
        relays = chosen_relays(self._own, self._nodes.values(), self._paths, slot)
        if self.needs_rules or relays != self._relays:
            await asyncio.to_thread(self._netfilter.run, table_commands(self._own, relays))
            self._relays, self.needs_rules = relays, False

    async def search(self, slot: int, device: Device, peers: Mapping[bytes, WireguardPeer]) -> None:
        """Tries other endpoints for the silent peers of a device."""
        silent = [paths for paths in self._paths.values() if paths.direct[slot].misses]
        if self._round % SEARCH_ROUNDS or not silent:
            return
        present, attempts = (await device.look()).peers, []
        for paths in silent:
            key = slot_of(paths.node.wireguard_key, slot)
            if key not in present or key not in peers:
                continue
            if endpoint := paths.searches[slot].step(self._own, paths.node, present[key]):
                attempts.append(replace(peers[key], endpoint=endpoint))
        if attempts:
            # A new peer starts its handshake at once, and sends nothing else to an address that has not answered.
            await device.configure(Change(removals=tuple(peer.key for peer in attempts)))
            await device.configure(Change(upserts=tuple(attempts)))

    def remove(self) -> None:
        """Deletes the rules."""
        self._netfilter.run(f"add table {TABLE}\ndelete table {TABLE}")

    def close(self) -> None:
        """Closes the sockets; the paths stay as they are."""
        self._opened.close()

    def _read_relays(self) -> dict[int, int]:
        if f"table {TABLE}" not in self._netfilter.run("list tables").splitlines():
            return {}
        elements = self._netfilter.listing(f"list map {TABLE} aliases")[-1]["map"].get("elem", ())
        return {node: relay for relay, node in (split_alias(alias) for _, alias in elements)}
