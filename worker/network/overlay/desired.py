"""Pure: the wanted FDB and neighbour entries of overlay networks, updated incrementally from the managers' records."""

import ipaddress
from collections.abc import Collection, Mapping, Sequence
from enum import IntEnum
from typing import NamedTuple

from common.model.network import OVERLAY, Network
from common.model.traffic import TrafficStage
from common.network.data_path import mesh_address
from common.protocol.network_records import (
    EndpointRecord,
    NetworkRecord,
    NodeRecord,
    Record,
    ServiceRecord,
)
from worker.network.overlay.plan import gateways_of, packed_mac, sends_encrypted


class EntryTable(IntEnum):
    """The kind of table."""

    __hash__ = int.__hash__  # Enum's own runs in Python, and there are tens of thousands of slots.

    FORWARDING = 0
    """MAC → address of the underlay, of the VXLAN device; and that the bridge sends the MAC there."""
    ANSWERS = 1
    """IP address → MAC address, for the ARP proxy of the VXLAN device."""
    BRIDGE = 2
    """Address → MAC, for packets that the bridge's own address or a virtual address sends on."""


class EntryKey(NamedTuple):
    """The key of an entry."""

    place: EntryTable
    key: bytes


Row = tuple[EntryKey, bytes]
_MAC_PREFIX = bytes.fromhex("0242")


class Rows:
    """The wanted entries of one network."""

    def __init__(self) -> None:
        self._of_key: dict[str, Sequence[Row]] = {}
        self._holders: dict[EntryKey, tuple[str, bytes]] = {}
        self._touched: set[EntryKey] = set()

    def put(self, updates: Mapping[str, Sequence[Row]]) -> None:
        """Replaces the entries of these records.

        Old entries are removed first: an address may move from one record to another.
        """
        for key in updates:
            for slot, _ in self._of_key.pop(key, ()):
                self._touched.add(slot)
                if self._holders.get(slot, ("", b""))[0] == key:
                    del self._holders[slot]
        for key, rows in updates.items():
            if rows:
                self._of_key[key] = rows
            for slot, value in rows:
                self._touched.add(slot)
                self._holders[slot] = (key, value)

    def keys(self) -> Collection[str]:
        """The records that have rows."""
        return self._of_key.keys()

    def all(self) -> Mapping[EntryKey, bytes]:
        """Everything."""
        return {slot: value for slot, (_, value) in self._holders.items()}

    def touched(self) -> Mapping[EntryKey, bytes | None]:
        """What may have changed since ``settle``; None for what is to be no more."""
        return {
            slot: self._holders[slot][1] if slot in self._holders else None
            for slot in self._touched
        }

    def settle(self) -> None:
        """The kernel has all entries."""
        self._touched = set()  # Emptied, it would take as long to look through as when it was full.


class DesiredEntries:
    """The wanted entries of all overlay networks of this node."""

    def __init__(self, node_id: str) -> None:
        self._node_id = node_id
        self._nodes: dict[str, NodeRecord] = {}
        self._underlay_addresses: dict[tuple[str, bool], bytes] = {}
        """By node and whether encrypted."""
        self.networks: dict[str, NetworkRecord] = {}
        """Those that have a namespace here."""
        self.rows: dict[str, Rows] = {}

    @property
    def own(self) -> NodeRecord | None:
        """The record of this node; None before the managers have sent it."""
        return self._nodes.get(self._node_id)

    @property
    def nodes(self) -> Collection[NodeRecord]:
        """All nodes."""
        return self._nodes.values()

    def update(self, records: Mapping[str, Record], changed: Collection[str]) -> None:
        """Takes in what has changed."""
        nodes = self._update_nodes(records, changed)
        networks = self._update_networks(records, changed)
        keys = set(changed)
        if nodes or networks:
            keys.update(key for key, record in records.items() if _depends(record, nodes, networks))
            if self._node_id in nodes:
                keys.update(records)
        updates: dict[str, dict[str, Sequence[Row]]] = {
            network_id: dict.fromkeys(self.rows[network_id].keys(), ()) for network_id in networks
        }
        for key in keys:
            for network_id in self._networks_of(key):
                if network_id in self.rows:
                    rows = self._rows(records.get(key), self.networks[network_id].network)
                    updates.setdefault(network_id, {})[key] = rows
        changed_keys = frozenset(changed)
        for network_id, of_network in updates.items():
            # Changed records come last: the record that had an address before may be deleted by the next message
            # only.
            in_order = sorted(of_network.items(), key=lambda update: update[0] in changed_keys)
            self.rows[network_id].put(dict(in_order))

    def _update_nodes(self, records: Mapping[str, Record], changed: Collection[str]) -> set[str]:
        """Applies changed node records; returns the ids of the nodes whose data path address has changed."""
        moved = set()
        for key in changed:
            if not key.startswith("node/"):
                continue
            record, node_id = records.get(key), key.removeprefix("node/")
            before = self._nodes.get(node_id)
            if isinstance(record, NodeRecord):
                self._nodes[node_id] = record
            else:
                self._nodes.pop(node_id, None)
            if _way(before) != _way(self._nodes.get(node_id)):
                moved.add(node_id)
        if moved:
            self._underlay_addresses.clear()
        return moved

    def _update_networks(self, records: Mapping[str, Record], changed: Collection[str]) -> set[str]:
        """Applies changed network records; returns the ids of new and changed networks."""
        fresh = set()
        for key in changed:
            if not key.startswith("network/"):
                continue
            record, network_id = records.get(key), key.removeprefix("network/")
            if not isinstance(record, NetworkRecord) or not _is_overlay(record.network):
                self.networks.pop(network_id, None)
                self.rows.pop(network_id, None)
            elif self.networks.get(network_id) != record:
                self.networks[network_id] = record
                self.rows.setdefault(network_id, Rows())
                fresh.add(network_id)
        return fresh

    def _networks_of(self, key: str) -> Collection[str]:
        kind, _, rest = key.partition("/")
        match kind:
            case "endpoint" | "service":
                return (rest.partition("/")[0],)
            case "node":
                return [
                    network_id
                    for network_id, record in self.networks.items()
                    if record.network.spec.ingress
                ]
            case _:
                return ()

    def _rows(self, record: Record | None, network: Network) -> Sequence[Row]:
        match record:
            case EndpointRecord(node_id=node_id):
                return endpoint_rows(
                    record,
                    None if node_id == self._node_id else self._underlay_address(node_id, network),
                )
            case ServiceRecord():
                return service_rows(record, network)
            case NodeRecord(node_id=node_id) if node_id != self._node_id:
                return node_rows(record, self._underlay_address(node_id, network))
            case _:
                return ()

    def _underlay_address(self, node_id: str, network: Network) -> bytes:
        """The underlay address of a node as this network sees it; b"" where there is no way."""
        is_encrypted = sends_encrypted(network, self.own)
        place = (node_id, is_encrypted)
        if place not in self._underlay_addresses:
            self._underlay_addresses[place] = self.find_underlay_address(
                node_id, is_encrypted=is_encrypted
            )
        return self._underlay_addresses[place]

    def find_underlay_address(self, node_id: str, *, is_encrypted: bool) -> bytes:
        """Where VXLAN packets for a node go; b"" if it cannot be reached."""
        node, own = self._nodes.get(node_id), self.own
        if node is None or own is None or not node.number or not own.number:
            return b""
        if is_encrypted:
            return mesh_address(node.number).packed if node.wireguard_key else b""
        if not node.address or not own.address:
            return b""
        address = ipaddress.ip_address(node.address)
        return (
            address.packed if address.version == ipaddress.ip_address(own.address).version else b""
        )


def endpoint_rows(endpoint: EndpointRecord, way: bytes | None) -> Sequence[Row]:
    """The entries of a task.

    ``way`` is its node's underlay address: None for this node, b"" if it cannot be reached.
    """
    addresses = sorted(map(packed, endpoint.addresses), key=len)  # That of IPv4 first.
    if not addresses:
        return ()
    mac = _MAC_PREFIX + addresses[0][-4:]  # ``mac_of``, for tens of thousands.
    rows: list[Row] = [(EntryKey(EntryTable.BRIDGE, address), mac) for address in addresses]
    if way:
        rows.append((EntryKey(EntryTable.FORWARDING, mac), way))
        rows += [(EntryKey(EntryTable.ANSWERS, address), mac) for address in addresses]
    return rows


def packed(address: str) -> bytes:
    """An address with or without a prefix length, as the kernel takes it; of IPv4 in a tenth of the library's time."""
    text = address.partition("/")[0]
    return ipaddress.ip_address(text).packed if ":" in text else bytes(map(int, text.split(".")))


def service_rows(service: ServiceRecord, network: Network) -> Sequence[Row]:
    """The entries of a service: its virtual IPs have the MAC address of the bridge."""
    gateways = gateways_of(network)
    if not gateways:
        return ()
    mac = packed_mac(gateways[0].ip)
    return [(EntryKey(EntryTable.ANSWERS, packed(address)), mac) for address in service.virtual_ips]


def node_rows(node: NodeRecord, way: bytes) -> Sequence[Row]:
    """Another node's rows on the network that carries the routing mesh."""
    if not way:
        return ()
    address = mesh_address(node.number)
    mac = packed_mac(address)
    return [
        (EntryKey(EntryTable.FORWARDING, mac), way),
        (EntryKey(EntryTable.ANSWERS, address.packed), mac),
    ]


def _is_overlay(network: Network) -> bool:
    return network.spec.driver.name == OVERLAY and network.is_allocated


def _way(node: NodeRecord | None) -> tuple[int, str, bool, bool] | None:
    if node is None:
        return None
    return node.number, node.address, bool(node.wireguard_key), node.stage >= TrafficStage.SENDING


def _depends(record: Record, nodes: Collection[str], networks: Collection[str]) -> bool:
    """Whether its rows depend on one of these nodes or networks."""
    match record:
        case EndpointRecord(node_id=node_id, network_id=network_id):
            return node_id in nodes or network_id in networks
        case ServiceRecord(network_id=network_id):
            return network_id in networks
        case NodeRecord():
            return bool(networks)
        case _:
            return False
