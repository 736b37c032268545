"""The segment of an overlay network on this host: a namespace with a bridge, a VXLAN device, and their tables."""

import asyncio
import os
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from common.system.descriptors import closing_fd
from worker.kernel.namespaces import (
    create_network_namespace,
    in_network_namespace,
    is_network_namespace,
    remove_network_namespace,
)
from worker.kernel.net import links, neighbours, vxlan
from worker.kernel.net.ethtool import offloads_checksums, set_checksum_offload
from worker.kernel.net.neighbours import Entry, Table
from worker.kernel.net.netlink_socket import BATCH_MAX, Message, NetlinkSocket
from worker.kernel.net.route_mtu import set_route_mtu
from worker.kernel.nft.nftables import Netfilter
from worker.network.overlay.desired import EntryKey, EntryTable, Rows
from worker.network.overlay.plan import DEVICE, DEVICES, SWITCHED_DEVICE, Plan

BRIDGE, MESH_PORT = "ob0", "mesh0"
_OWN_LINKS = frozenset((BRIDGE, *DEVICES, MESH_PORT))
_SETTINGS = Path("/proc/sys/net")
SETTINGS = {
    "ipv4/conf/all/rp_filter": "0",
    "ipv4/conf/default/rp_filter": "0",
}
"""Of the network's namespace alone: replies may come another way than requests.

``worker.balancer.virtual_addresses`` enables br_netfilter there, and reports if that fails. Tasks on a host without the
module still reach each other by their own addresses."""


class Segment:
    """``shape`` creates the links, ``program`` writes the tables. Finds what an earlier swarmd has created."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.plan: Plan | None = None
        """The links as they are in the kernel."""
        self.has_receiver = False
        self._sender = DEVICE
        self._namespace = -1
        self._inside: NetlinkSocket | None = None
        self._netfilter: Netfilter | None = None
        self._indexes: dict[str, int] = {}
        self._has: dict[EntryKey, bytes] | None = None
        """The entries of the kernel's tables; None if they must be read."""

    @property
    def bridge(self) -> int:
        """Index of the bridge."""
        return self._indexes[BRIDGE]

    @property
    def inside(self) -> NetlinkSocket:
        """A socket of the namespace."""
        if self._inside is None:
            self._open()
        assert self._inside is not None  # noqa: S101 - for the type checker
        return self._inside

    @property
    def namespace(self) -> int:
        """The namespace's descriptor."""
        if self._inside is None:
            self._open()
        return self._namespace

    @property
    def netfilter(self) -> Netfilter:
        """The namespace's rules."""
        if self._netfilter is None:
            with in_network_namespace(self.namespace):
                self._netfilter = Netfilter()
        return self._netfilter

    def close(self) -> None:
        """Closes what is open; the network stays."""
        if self._netfilter is not None:
            self._netfilter.close()
            self._netfilter = None
        if self._inside is not None:
            self._inside.close()
            os.close(self._namespace)
        self._inside = None
        self._has = None

    @property
    def needs_check(self) -> bool:
        """Whether the kernel's tables must be read."""
        return self._has is None

    def require_check(self) -> None:
        """Has the kernel's tables read before the next change."""
        self._has = None

    def adopt(self) -> None:
        """Takes over the links of an earlier swarmd, until the records are known."""
        present = vxlan.links(self.inside)
        bridge, device = present.get(BRIDGE), present.get(SWITCHED_DEVICE) or present.get(DEVICE)
        if bridge is None or device is None or device.vxlan is None:
            return
        gateways = sorted(
            (found for found, index in vxlan.interfaces(self.inside) if index == bridge.index),
            key=lambda found: found.version,
        )
        self._indexes = {name: link.index for name, link in present.items()}
        self.plan = Plan(
            vxlan=device.vxlan,
            mtu=bridge.mtu,
            gateways=tuple(found for found in gateways if not found.ip.is_link_local),
            gateway_mac=bridge.mac,
        )

    def shape(self, plan: Plan, underlay: NetlinkSocket) -> None:
        """Creates or updates the links, apart from the receiver.

        Raises:
            OSError: the kernel refused.
        """
        present = vxlan.links(self.inside)
        bridge = present.get(BRIDGE)
        if bridge is None:
            mac = plan.gateway_mac.hex(":")
            links.create_bridge(self.inside, BRIDGE, mac=mac, mtu=plan.mtu, snooping=False)
            self._has = None
        if (other := present.get(plan.other_device)) and other.vxlan != plan.receiver:
            links.delete(self.inside, plan.other_device)
        self._sender, self.has_receiver = plan.device, False
        self._shape_device(plan.device, plan.vxlan, plan, underlay)
        present = vxlan.links(self.inside)
        self._indexes = {name: link.index for name, link in present.items()}
        self._set_up(plan, present)
        self.plan = plan

    def shape_receiver(self, plan: Plan, underlay: NetlinkSocket) -> None:
        """Creates or updates the device that only receives."""
        if plan.receiver is not None:
            self._shape_device(plan.other_device, plan.receiver, plan, underlay)
            self.has_receiver = True

    def _shape_device(
        self, name: str, wanted: vxlan.Vxlan, plan: Plan, underlay: NetlinkSocket
    ) -> None:
        present = vxlan.links(self.inside)
        bridge, device = present[BRIDGE], present.get(name)
        if device is not None and device.vxlan != wanted:
            links.delete(self.inside, device.index)
            device = None
        if device is None:
            vxlan.create_vxlan(underlay, name, wanted, mtu=plan.mtu, namespace=self.namespace)
        if (
            not device
            or device.master != bridge.index
            or not device.is_up
            or device.mtu != plan.mtu
        ):
            vxlan.set_link(self.inside, name, mtu=plan.mtu, master=bridge.index)
            self._has = None
        vxlan.disable_learning(self.inside, name)
        if offloads_checksums(self.namespace, name) != plan.offloads_checksums:
            set_checksum_offload(self.namespace, name, on=plan.offloads_checksums)

    def _set_up(self, plan: Plan, present: Mapping[str, vxlan.Found]) -> None:
        bridge = present[BRIDGE]
        if not present["lo"].is_up:
            vxlan.set_link(self.inside, "lo")
        if not bridge.is_up or bridge.mtu != plan.mtu:
            vxlan.set_link(self.inside, BRIDGE, mtu=plan.mtu)
            self._has = None
        known = vxlan.addresses(self.inside)
        for gateway in plan.gateways:
            if known.get(gateway.ip) != bridge.index:
                self.inside.run(links.add_addresses(bridge.index, [gateway]))
        # After one larger packet, the bridge would learn WireGuard's MTU, and drop datagrams in larger fragments.
        set_route_mtu(self.inside, bridge.index, plan.mtu if plan.route_mtu else 0, locks=True)

    async def program(self, rows: Rows) -> None:
        """Makes the tables hold these rows: all of them when the kernel was in doubt, else those that were touched.

        Raises:
            OSError: the kernel refused some; the rest is done, and the kernel is in doubt.
        """
        touched = rows.touched()
        former = (
            self._indexes.get(self.plan.other_device) if self.plan and self.needs_check else None
        )
        if self._has is None:
            self._has, touched = await self.compare(rows)
        has = self._has
        goes = [slot for slot, value in touched.items() if value is None and slot in has]
        comes = {
            slot: value
            for slot, value in touched.items()
            if value is not None and has.get(slot) != value
        }
        try:
            # Deletions first: the entry of a MAC address may belong to an address that has moved.
            await self._run([m for slot in goes for m in self._remove(slot)])
            entries = [self._entry(slot, value) for slot, value in comes.items()]
            if former:  # The device must know a MAC address before the bridge turns to it.
                await self._run([neighbours.add(entry, to_bridge=False) for entry in entries])
            await self._run([neighbours.add(entry) for entry in entries])
            if former:
                await self._clear(former)
        except BaseException:
            self._has = None
            raise
        for slot in goes:
            del has[slot]
        has.update(comes)
        rows.settle()

    async def compare(
        self, rows: Rows
    ) -> tuple[dict[EntryKey, bytes], Mapping[EntryKey, bytes | None]]:
        """Reads the kernel's tables; returns their entries, and those to write or (None) delete."""
        with self._new_socket() as asking:
            return await asyncio.to_thread(self._compare, asking, rows)

    async def _clear(self, device: int) -> None:
        with self._new_socket() as asking:
            entries = await asyncio.to_thread(neighbours.look, asking)
        removals = (
            neighbours.remove(entry.table, device, entry.key)
            for entry in entries
            if entry.device == device
        )
        await self._run([request for removal in removals for request in removal])

    def _new_socket(self) -> NetlinkSocket:
        with in_network_namespace(self.namespace):
            return NetlinkSocket()

    def _compare(
        self, asking: NetlinkSocket, rows: Rows
    ) -> tuple[dict[EntryKey, bytes], Mapping[EntryKey, bytes | None]]:
        has = self._look(asking)
        return has, difference(rows.all(), has)

    def _look(self, asking: NetlinkSocket) -> dict[EntryKey, bytes]:
        device, bridge = self._indexes[self._sender], self._indexes[BRIDGE]
        places = {
            (Table.FORWARDING, device): EntryTable.FORWARDING,
            (Table.NEIGHBOURS, device): EntryTable.ANSWERS,
            (Table.NEIGHBOURS, bridge): EntryTable.BRIDGE,
        }
        return {
            EntryKey(places[entry.table, entry.device], entry.key): entry.value
            for entry in neighbours.look(asking)
            if (entry.table, entry.device) in places
        }

    def faults(self) -> Iterator[str]:
        """Differences between the links and the plan, as text."""
        plan, present = self.plan, vxlan.links(self.inside)
        bridge, device = present.get(BRIDGE), present.get(self._sender)
        if plan is None or bridge is None or device is None:
            yield "a link is missing"
            return
        if device.vxlan != plan.vxlan or device.master != bridge.index:
            yield "the VXLAN device is misconfigured"
        if plan.receiver and not self.has_receiver:
            yield "the VXLAN device for the switch of encryption is missing"
        if not device.is_up or not bridge.is_up:
            yield "a link is down"
        if {device.mtu, bridge.mtu} != {plan.mtu}:
            yield f"the MTU is not {plan.mtu}"
        known = vxlan.addresses(self.inside)
        for gateway in plan.gateways:
            if known.get(gateway.ip) != bridge.index:
                yield f"the gateway's address {gateway.ip} is missing"

    def has_ports(self) -> bool:
        """Whether a container is on the network here."""
        return any(name not in _OWN_LINKS and name != "lo" for name in vxlan.links(self.inside))

    def cut_off(self) -> None:
        """Disconnects the segment from other hosts."""
        for name in DEVICES:
            links.delete(self.inside, name)
        self.plan = None

    def remove_plain_device(self, mesh: vxlan.Address) -> None:
        """Deletes the VXLAN device that does not send from this mesh address."""
        device = vxlan.links(self.inside).get(DEVICE)
        if device and device.vxlan and device.vxlan.local != mesh:
            links.delete(self.inside, DEVICE)
            self.require_check()

    def remove(self) -> None:
        """Removes the segment with everything in it.

        The VXLAN device is deleted first: its VNI stays in use until then, and the kernel removes a namespace with some
        delay.
        """
        if is_network_namespace(self.path):
            self.cut_off()
            links.delete(self.inside, MESH_PORT)  # and the host's end at once
        self.close()
        remove_network_namespace(self.path)

    async def _run(self, requests: Sequence[Message]) -> None:
        for start in range(0, len(requests), BATCH_MAX):
            self.inside.run(requests[start : start + BATCH_MAX], ignored=neighbours.GONE)
            await asyncio.sleep(0)

    def _entry(self, slot: EntryKey, value: bytes) -> Entry:
        table, index = self._place(slot.place)
        return Entry(table, index, slot.key, value)

    def _remove(self, slot: EntryKey) -> Sequence[Message]:
        return neighbours.remove(*self._place(slot.place), slot.key)

    def _place(self, place: EntryTable) -> tuple[Table, int]:
        table = Table.FORWARDING if place is EntryTable.FORWARDING else Table.NEIGHBOURS
        return table, self._indexes[BRIDGE if place is EntryTable.BRIDGE else self._sender]

    def _open(self) -> None:
        if not is_network_namespace(self.path):
            remove_network_namespace(self.path)
            create_network_namespace(self.path)
        # Nothing is kept until all has worked, so that the next attempt repeats it.
        with (
            closing_fd(os.open(self.path, os.O_RDONLY | os.O_CLOEXEC)) as namespace,
            in_network_namespace(namespace),
        ):
            for name, value in links.available_settings(SETTINGS).items():
                (_SETTINGS / name).write_text(value)
            links.ignore_router_advertisements("default")
            self._inside, self._namespace = NetlinkSocket(), os.dup(namespace)


def difference(
    wanted: Mapping[EntryKey, bytes], has: Mapping[EntryKey, bytes]
) -> Mapping[EntryKey, bytes | None]:
    """The entries to write, and those to delete (None)."""
    return {
        **{slot: None for slot in has if slot not in wanted},
        **{slot: value for slot, value in wanted.items() if has.get(slot) != value},
    }
