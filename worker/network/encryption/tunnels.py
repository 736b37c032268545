"""The node's WireGuard devices, with their peers and routes, in a network namespace of their own."""

import ipaddress
from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from common.engine_api.network_report import ProbedPath
from common.network.data_path import (
    WIREGUARD_OVERHEAD,
    WIREGUARD_PORTS,
    Transport,
    mesh_address,
    mesh_network,
)
from common.protocol.network_records import NodeRecord, Record
from worker.kernel.namespaces import (
    create_network_namespace,
    in_network_namespace,
    is_network_namespace,
    remove_network_namespace,
)
from worker.kernel.net import vxlan
from worker.kernel.net.links import LOOPBACK_INDEX, add_addresses
from worker.kernel.net.netlink_socket import NetlinkSocket
from worker.kernel.net.wireguard import WireguardPeer
from worker.network.encryption import keys, peers
from worker.network.encryption.keys import SLOTS, SlotKey
from worker.network.encryption.path_monitor import PathMonitor
from worker.network.encryption.peers import Device
from worker.network.encryption.relay import ALIASES, device_subnet
from worker.network.overlay.overlays import find_underlay

_SETTINGS: Final = Path("/proc/sys/net/ipv4")


class Tunnels:
    """Its methods raise ``OSError`` or ``SystemFailureError`` if the kernel or a device refuses."""

    def __init__(self, path: Path, devices: Sequence[Device]) -> None:
        self._path, self._devices = path, devices
        self._configured: list[dict[bytes, WireguardPeer]] = [{} for _ in range(SLOTS)]
        self._sources = [""] * SLOTS
        """This node's address when the peers of each device were configured."""
        self._installed = [b""] * SLOTS
        """The private key of each device; b"" if its state must be read."""
        self._in_use = -1
        self.monitor: PathMonitor | None = None
        """None at the stage ``PLAIN``."""
        self.is_open = False

    async def reconcile(
        self, own: NodeRecord, records: Mapping[str, Record], slots: Sequence[SlotKey], in_use: int
    ) -> None:
        """Creates what is missing, and routes through the device ``in_use``."""
        if not is_network_namespace(self._path):
            self.close()
            remove_network_namespace(self._path)
            self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            create_network_namespace(self._path)
        self.is_open = True  # From here on there is no plaintext, even if a later step fails.
        with self._path.open("rb") as namespace:
            for slot, device in enumerate(self._devices):
                if not device.is_alive():
                    self._installed[slot] = b""
                await device.open(namespace.fileno())
                await self.configure(slot, slots[slot].installed, own, records)
            # An earlier swarmd may have left rules.
            if self.monitor is None and (own.stage or self._in_use < 0):
                self.monitor = PathMonitor(self._path, own)
            self._route(namespace.fileno(), own, in_use)
        if self.monitor and own.stage:
            self.monitor.follow(own, peers.other_nodes(records, own))
            await self.monitor.apply(in_use)
        elif self.monitor:
            self.monitor.remove()
            self._close_monitor()

    async def configure(
        self, slot: int, private: bytes, own: NodeRecord, records: Mapping[str, Record]
    ) -> None:
        """Sets the key, the port and the peers of one device."""
        device, port, configured = (
            self._devices[slot],
            WIREGUARD_PORTS[slot],
            self._configured[slot],
        )
        # wireguard-go keeps sending from a previous address until the peer's endpoint is set again.
        if self._sources[slot] != own.address:
            configured.clear()
        self._sources[slot] = own.address
        wanted = peers.peers_of(records, own, slot, port)
        if (wanted, private) == (configured, self._installed[slot]):
            return
        self._installed[slot] = b""
        present = await device.look()
        change = replace(
            peers.change_of(wanted, present, configured),
            private_key=private if present.public_key != keys.public_of(private) else b"",
            port=port if present.port != port else 0,
        )
        if change:
            for peer in change.upserts:  # Unknown while it is being configured.
                configured.pop(peer.key, None)
            await device.configure(change)
        self._configured[slot], self._installed[slot] = dict(wanted), private

    async def test_paths(self) -> set[str]:
        """Runs a round of the path selection, and returns the IDs of the nodes whose path has changed."""
        if self.monitor is None:
            return set()
        before = self.monitor.relay_ids()
        self.monitor.round(self._in_use)
        await self.monitor.apply(self._in_use)
        for slot, device in enumerate(self._devices):
            await self.monitor.search(slot, device, self._configured[slot])
        return {node_id for node_id, _ in before.items() ^ self.monitor.relay_ids().items()}

    async def describe(
        self, paths: Sequence[ProbedPath], records: Mapping[str, Record]
    ) -> Sequence[ProbedPath]:
        """Adds the relay or the endpoint to each encrypted path."""
        present = (await self._devices[self._in_use].look()).peers
        relays = self.monitor.relay_ids() if self.monitor else {}

        def described(path: ProbedPath) -> ProbedPath:
            node = records.get(f"node/{path.node_id}")
            if path.transport != Transport.WIREGUARD or not isinstance(node, NodeRecord):
                return path
            if path.node_id in relays:
                return replace(path, relay_id=relays[path.node_id])
            state = present.get(keys.slot_of(node.wireguard_key, self._in_use))
            return replace(path, endpoint=str(state.endpoint)) if state and state.endpoint else path

        return [*map(described, paths)]

    def require_check(self) -> None:
        """Has the next ``reconcile`` read the devices, and write the rules again."""
        self._installed = [b""] * SLOTS
        if self.monitor:
            self.monitor.needs_rules = True

    def is_current(self, in_use: int) -> bool:
        """Whether all devices run, and traffic goes through this one."""
        return self._in_use == in_use and all(device.is_alive() for device in self._devices)

    async def faults(
        self, own: NodeRecord, records: Mapping[str, Record], slots: Sequence[SlotKey]
    ) -> AsyncIterator[str]:
        """The differences between the devices and the records."""
        for slot, device in enumerate(self._devices):
            name = device.name
            try:
                present = await device.look()
            except OSError as error:
                yield f"{name} is not responding: {error}"
                continue
            wanted = peers.peers_of(records, own, slot, WIREGUARD_PORTS[slot])
            change = peers.change_of(wanted, present, wanted)
            if present.public_key != keys.public_of(slots[slot].installed):
                yield f"{name} has the wrong key"
            if keys.slot_of(own.wireguard_key, slot) != keys.public_of(slots[slot].announced):
                yield f"the managers have a different key for {name}"
            for peer in change.upserts:
                yield f"{name} is missing peer {peer.allowed[0]} at {peer.endpoint or 'no address'}"
            for key in change.removals:
                yield f"{name} has a peer that is not a node of the swarm: {key.hex()[:12]}"

    async def remove(self) -> None:
        """Deletes the devices and the namespace."""
        self.is_open = False
        self._close_monitor()
        for device in self._devices:
            await device.close()
        remove_network_namespace(self._path)

    def close(self) -> None:
        """Closes open descriptors; devices and programs keep running."""
        self.is_open = False
        self._close_monitor()
        for device in self._devices:
            device.forget()

    def _close_monitor(self) -> None:
        if self.monitor:
            self.monitor.close()
            self.monitor = None

    def _route(self, namespace: int, own: NodeRecord, in_use: int) -> None:
        mesh, names = mesh_address(own.number), [device.name for device in self._devices]
        routes = [(mesh_network(), in_use, mesh)]
        if own.stage:
            routes.append((ALIASES, in_use, mesh))
            routes += (
                (device_subnet(slot), slot, device_subnet(slot)[own.number])
                for slot in range(SLOTS)
            )
        with NetlinkSocket() as host:
            mtu = find_underlay(host, own.address).mtu - WIREGUARD_OVERHEAD
        with in_network_namespace(namespace):
            # A relay with a smaller MTU has to fragment: its ICMP error would go to an alias.
            for setting in ("ip_no_pmtu_disc", "tcp_mtu_probing"):
                (_SETTINGS / setting).write_text("1\n")
            for name in ("all", "default", *names):
                for setting in ("rp_filter", "send_redirects", "accept_redirects"):
                    (_SETTINGS / "conf" / name / setting).write_text("0\n")
                (_SETTINGS / "conf" / name / "forwarding").write_text(f"{own.is_relay:d}\n")
            inside = NetlinkSocket()
        with inside:
            found = vxlan.links(inside)
            if not found["lo"].is_up:
                vxlan.set_link(inside, "lo")
            if missing := {source for _, _, source in routes} - vxlan.addresses(inside).keys():
                inside.run(add_addresses(LOOPBACK_INDEX, map(ipaddress.IPv4Interface, missing)))
            for name in names:
                link = found.get(name)
                if link is None or not link.is_up or link.mtu != mtu:
                    vxlan.set_link(inside, name, mtu=mtu)
            for subnet, slot, source in routes:
                vxlan.add_route(inside, found[names[slot]].index, subnet, source=source)
        self._in_use = in_use
