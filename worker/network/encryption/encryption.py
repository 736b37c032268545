"""The node's WireGuard devices for encrypted overlay networks, in a network namespace of their own."""

import asyncio
import hashlib
import ipaddress
import logging
import shutil
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final, Never

from common.errors import SwarmdError, SystemFailureError, os_errors
from common.network.data_path import (
    WIREGUARD_OVERHEAD,
    WIREGUARD_PORTS,
    Transport,
    mesh_address,
    mesh_network,
)
from common.protocol.network_records import NodeRecord, Record
from common.system.clock import Clock
from common.system.files import replace_durably
from common.system.quarantine import Quarantine
from common.system.steady_clock import SteadyClock
from worker.kernel.namespaces import (
    create_network_namespace,
    in_network_namespace,
    is_network_namespace,
    remove_network_namespace,
)
from worker.kernel.net import vxlan
from worker.kernel.net.links import LOOPBACK_INDEX, add_addresses
from worker.kernel.net.netlink_socket import NetlinkSocket
from worker.kernel.net.wireguard import WireguardDevice
from worker.network.encryption import keys, peers
from worker.network.encryption.in_kernel import KernelDevice, kernel_has_wireguard
from worker.network.encryption.keys import SLOTS, SlotKey
from worker.network.encryption.peers import PROGRAM, Device, Peer
from worker.network.overlay.overlays import find_underlay

LACKING: Final = (
    f"WireGuard is not available: the kernel does not support it and {PROGRAM} is not installed"
)
TICK_SECONDS: Final = 1.0
"""How often the programs and the period are checked."""
_KEY_FILE: Final = "wireguard-keys"
_NAMESPACE: Final = "crypt"
_SETTINGS: Final = Path("/proc/sys/net/ipv4/conf")
log = logging.getLogger(__name__)


class Encryption:
    """Encryption as a part of the data path (``dataplane.reconciler.Part``), synced before the overlay networks."""

    def __init__(
        self,
        data_root: Path,
        exec_root: Path,
        clock: Clock,
        devices: Sequence[Device] | None = None,
    ) -> None:
        """Nothing is changed before ``start``. Without ``devices``, the available kind is detected."""
        self._key_file = data_root / _KEY_FILE
        self._exec_root = exec_root
        self._path = exec_root / _NAMESPACE
        self._clock = clock
        self.devices: Sequence[Device] = devices or ()
        self._are_known = devices is not None
        self._slots: tuple[SlotKey, ...] = ()
        self._node_id = ""
        self._records: Mapping[str, Record] | None = None
        self._configured: list[dict[bytes, Peer]] = [{} for _ in range(SLOTS)]
        self._sources = [""] * SLOTS
        """This node's address when the peers of each device were configured."""
        self._has: list[WireguardDevice | None] = [None] * SLOTS
        """The state of each device; None if it must be read."""
        self._in_use = -1
        self._is_open = False
        self._keys_changed: Callable[[], None] = lambda: None
        self._since_tick = SteadyClock(clock)
        self._lock = asyncio.Lock()

    async def start(self, keys_changed: Callable[[], None] = lambda: None) -> None:
        """Finds out whether this node can encrypt, and has its keys.

        Args:
            keys_changed: called whenever ``public_keys`` is other than it was.

        Raises:
            SystemFailureError: the keys cannot be read or kept.
        """
        self._keys_changed = keys_changed
        self._know_devices()
        if not self.devices:
            return
        try:
            if not self._load_keys():
                self._keep(keys.first_keys(self._clock.now()))
        except OSError as error:
            raise SystemFailureError(f"cannot use {self._key_file}: {error}") from error

    def _load_keys(self) -> bool:
        """False if new keys are needed. The other nodes learn of them from this node's description."""
        try:
            self._slots = keys.unpacked(self._key_file.read_bytes())
        except FileNotFoundError:
            return False
        except ValueError:
            reason = "the WireGuard keys were damaged and were replaced"
            Quarantine(self._key_file.parent).add(reason, self._key_file)
            return False
        return True

    @property
    def public_keys(self) -> bytes:
        """What the other nodes are to know; b"" when this node cannot encrypt."""
        return keys.announced(self._slots)

    def set_node_id(self, node_id: str) -> None:
        """Sets the id of this node; to be called before the first ``sync``."""
        self._node_id = node_id

    def namespace(self) -> Path | None:
        """Where encrypted networks have their underlay; None where this node has no WireGuard.

        Raises:
            SystemFailureError: it is not there yet.
        """
        if self.devices and not self._is_open:
            raise SystemFailureError("encryption is not ready on this node")
        return self._path if self._is_open else None

    async def sync(self, records: Mapping[str, Record], changed: Collection[str]) -> None:
        """Configures the devices for the nodes in the records.

        Raises:
            SystemFailureError: they cannot be.
        """
        async with self._lock:
            self._records = records
            if any(key.startswith(("node/", "network/")) for key in changed):
                try:
                    await self._reconcile()
                except SystemFailureError as error:
                    if peers.needs_encryption(records) or not self._is_open:
                        raise
                    # Only the probes need it, and they report it. ``tick`` and ``check`` try again.
                    log.warning("cannot set up the encryption between nodes: %s", error)

    async def check(self) -> None:
        """Reads the state of the devices, and corrects it.

        Raises:
            SystemFailureError: that could not be done.
        """
        async with self._lock:
            self._has = [None] * SLOTS
            await self._reconcile()

    async def run(self) -> Never:
        """Does ``tick`` until cancelled."""
        while True:
            await self._clock.sleep(TICK_SECONDS)
            try:
                await self.tick()
            except SwarmdError as error:
                log.warning("cannot repair the encryption between nodes: %s", error)

    async def tick(self) -> None:
        """Starts again a program that has ended, moves traffic at the end of a period, replaces keys.

        Raises:
            SystemFailureError: that could not be done.
        """
        async with self._lock:
            self._rotate()
            if self._is_open and not self._is_current():
                await self._reconcile()

    async def differences(self) -> Sequence[tuple[str, str]]:
        """Differences between the devices and the records."""
        async with self._lock:
            own = self._own()
            if own is None or not peers.needs_encryption(self._records or {}):
                return []
            if not self._is_open:
                return [("", "its encryption is not ready" if self.devices else LACKING)]
            found = []
            for slot, device in enumerate(self.devices):
                try:
                    present = await device.look()
                except OSError as error:
                    found.append(("", f"{device.name} is not responding: {error}"))
                    continue
                found += [
                    ("", text) for text in self._device_faults(slot, device.name, own, present)
                ]
            return found

    async def teardown(self) -> None:
        """Takes everything away that was made on the host; the keys stay."""
        async with self._lock:
            self._records = None
            self._know_devices()
            with os_errors("WireGuard"):
                await self._take_away()

    async def replace_keys(self) -> None:
        """Replaces the keys when the node has left a cluster; to be called after ``teardown``.

        If the node returns under another id, the cluster still has the old id with the old keys, and WireGuard allows
        each key for one peer only.

        Raises:
            SystemFailureError: they cannot be kept.
        """
        async with self._lock:
            if self._slots:
                self._keep_or_fail(keys.first_keys(self._clock.now()))
                self._keys_changed()

    def close(self) -> None:
        """Closes what is open; devices and programs go on."""
        for device in self.devices:
            device.forget()
        self._is_open = False

    async def _reconcile(self) -> None:
        own = self._own()
        if own is None:  # Without records everything stays as it is.
            return
        records = self._records or {}
        self._settle(own)
        with os_errors("WireGuard"):
            if not (
                Transport.WIREGUARD in own.probed_transports or peers.needs_encryption(records)
            ):
                await self._take_away()
                return
            if not self.devices:  # Other networks are none the worse for it.
                log.warning("%s: encrypted networks are not available on this node", LACKING)
                return
            self._have_namespace()
            self._is_open = True  # From here on there is no plaintext, even if a later step fails.
            with self._path.open("rb") as namespace:
                for slot, device in enumerate(self.devices):
                    if not device.is_alive():
                        self._has[slot] = None
                    await device.open(namespace.fileno())
                    await self._have(slot, device, own, records)
                self._lead(namespace.fileno(), own)

    async def _have(
        self, slot: int, device: Device, own: NodeRecord, records: Mapping[str, Record]
    ) -> None:
        present, self._has[slot] = self._has[slot] or await device.look(), None
        # wireguard-go keeps sending from a previous address until the peer's endpoint is set again.
        if not present.peers or self._sources[slot] != own.address:
            self._configured[slot].clear()
        self._sources[slot] = own.address
        wanted = peers.peers_of(records, own, slot, WIREGUARD_PORTS[slot])
        change = peers.change_of(wanted, present, self._configured[slot])
        private = self._slots[slot].installed
        port = WIREGUARD_PORTS[slot]
        change = replace(
            change,
            private_key=private if present.public_key != keys.public_of(private) else b"",
            port=port if present.port != port else 0,
        )
        if change:
            for peer in change.upserts:  # Unknown while it is being configured.
                self._configured[slot].pop(peer.key, None)
            await device.configure(change)
        self._configured[slot] = dict(wanted)
        self._has[slot] = WireguardDevice(
            public_key=keys.public_of(private),
            port=port,
            peers={key: frozenset((f"{peer.inside}/32",)) for key, peer in wanted.items()},
        )

    def _lead(self, namespace: int, own: NodeRecord) -> None:
        """Brings the links up, and routes through the device in use."""
        mesh = mesh_address(own.number)
        with NetlinkSocket() as host:
            mtu = find_underlay(host, own.address).mtu - WIREGUARD_OVERHEAD
        with in_network_namespace(namespace):
            inside = NetlinkSocket()
            for name in ("all", "default", *(device.name for device in self.devices)):
                (_SETTINGS / name / "rp_filter").write_text("0\n")
        in_use = keys.slot_in_use(self._clock.now())
        with inside:
            found = vxlan.links(inside)
            if not found["lo"].is_up:
                vxlan.set_link(inside, "lo")
            if mesh not in vxlan.addresses(inside):
                address = ipaddress.IPv4Interface((mesh, 32))
                inside.run(add_addresses(LOOPBACK_INDEX, [address]))
            for device in self.devices:
                link = found.get(device.name)
                if link is None or not link.is_up or link.mtu != mtu:
                    vxlan.set_link(inside, device.name, mtu=mtu)
            index = found[self.devices[in_use].name].index
            vxlan.add_route(inside, index, mesh_network(), source=mesh)
        self._in_use = in_use

    def _have_namespace(self) -> None:
        if is_network_namespace(self._path):
            return
        remove_network_namespace(self._path)
        self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        create_network_namespace(self._path)

    async def _take_away(self) -> None:
        if not self._is_open and not self._path.exists():
            return
        self._is_open = False
        for slot, device in enumerate(self.devices):
            await device.close()
            self._configured[slot].clear()
        remove_network_namespace(self._path)

    def _device_faults(
        self, slot: int, name: str, own: NodeRecord, present: WireguardDevice
    ) -> Iterator[str]:
        wanted = peers.peers_of(self._records or {}, own, slot, WIREGUARD_PORTS[slot])
        change = peers.change_of(wanted, present, wanted)
        if present.public_key != keys.public_of(self._slots[slot].installed):
            yield f"{name} has the wrong key"
        if keys.slot_of(own.wireguard_key, slot) != keys.slot_of(self.public_keys, slot):
            yield f"the managers have a different key for {name}"
        for peer in change.upserts:
            yield f"{name} is missing peer {peer.inside} at {peer.address}"
        for key in change.removals:
            yield f"{name} has a peer that is not a node of the swarm: {key.hex()[:12]}"

    def _is_current(self) -> bool:
        return self._in_use == keys.slot_in_use(self._clock.now()) and all(
            device.is_alive() for device in self.devices
        )

    def _rotate(self) -> None:
        if self._slots:
            now, stepped = self._clock.now(), self._since_tick.stepped_seconds()
            fresh = keys.rotated(keys.after_clock_step(self._slots, now, stepped), now)
            if fresh != self._slots:
                self._keep_or_fail(fresh)
                self._keys_changed()
        self._since_tick = SteadyClock(self._clock)

    def _settle(self, own: NodeRecord) -> None:
        if self._slots:
            settled = keys.settled(self._slots, own.wireguard_key)
            if settled != self._slots:
                self._keep_or_fail(settled)

    def _keep_or_fail(self, slots: tuple[SlotKey, ...]) -> None:
        with os_errors(f"cannot save {self._key_file}"):
            self._keep(slots)

    def _keep(self, slots: tuple[SlotKey, ...]) -> None:
        replace_durably(self._key_file, keys.packed(slots))
        self._slots = slots

    def _own(self) -> NodeRecord | None:
        record = (self._records or {}).get(f"node/{self._node_id}")
        return record if isinstance(record, NodeRecord) and record.number else None

    def _know_devices(self) -> None:
        if not self._are_known:
            self.devices, self._are_known = self._find_devices(), True

    def _find_devices(self) -> Sequence[Device]:
        names = device_names(self._exec_root)
        if kernel_has_wireguard():
            return [KernelDevice(name) for name in names]
        if shutil.which(PROGRAM) is None:
            return []
        from worker.network.encryption.userspace import UserspaceDevice  # noqa: PLC0415

        return [
            UserspaceDevice(name, port, self._exec_root / f"{name}.log", self._clock)
            for name, port in zip(names, WIREGUARD_PORTS, strict=True)
        ]


def device_names(exec_root: Path) -> Sequence[str]:
    """What this node's devices are called, unique on a machine with several swarmd."""
    digest = hashlib.sha256(str(exec_root).encode()).hexdigest()[:8]
    return [f"swg{digest}{slot}" for slot in range(SLOTS)]
