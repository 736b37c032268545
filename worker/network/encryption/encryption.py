"""Encryption between nodes: keeps the keys, and loads ``tunnels`` once the swarm needs WireGuard."""

import asyncio
import hashlib
import logging
import shutil
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Final, Never

from common.engine_api.network_report import ProbedPath
from common.errors import SwarmdError, SystemFailureError, os_errors
from common.model.traffic import TrafficStage
from common.network.data_path import (
    WIREGUARD_PORTS,
    Transport,
)
from common.protocol.network_records import NetworkRecord, NodeRecord, Record
from common.system.clock import Clock
from common.system.files import replace_durably
from common.system.quarantine import Quarantine
from common.system.steady_clock import SteadyClock
from worker.kernel.net.wireguard import PROGRAM, kernel_has_wireguard
from worker.network.encryption import keys
from worker.network.encryption.keys import SLOTS, SlotKey

if TYPE_CHECKING:
    from worker.network.encryption.peers import Device
    from worker.network.encryption.tunnels import Tunnels

LACKING: Final = (
    f"WireGuard is not available: the kernel does not support it and {PROGRAM} is not installed"
)
TICK_SECONDS: Final = 1.0
"""How often the programs, the period and the paths are checked."""
_KEY_FILE: Final = "wireguard-keys"
_NAMESPACE: Final = "crypt"
log = logging.getLogger(__name__)


class Encryption:
    """Encryption as a part of the data path (``dataplane.reconciler.Part``), synced before the overlay networks."""

    def __init__(
        self,
        data_root: Path,
        exec_root: Path,
        clock: Clock,
        devices: "Sequence[Device] | None" = None,
    ) -> None:
        """Nothing is changed before ``start``. Without ``devices``, the available kind is detected."""
        self._key_file = data_root / _KEY_FILE
        self._exec_root = exec_root
        self._path = exec_root / _NAMESPACE
        self._clock = clock
        self._devices = devices
        self._slots: tuple[SlotKey, ...] = ()
        self._node_id = ""
        self._records: Mapping[str, Record] | None = None
        self._tunnels: Tunnels | None = None
        self.on_new_path: Callable[[str], None] = lambda _: None
        """Called with the ID of a node that is now reached through another relay, or directly."""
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
        if not self.is_available:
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
        if self.is_available and not self._open:
            raise SystemFailureError("encryption is not ready on this node")
        return self._path if self._open else None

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
                    if self._is_needed() or not self._open:
                        raise
                    # Only the probes need it, and they report it. ``tick`` and ``check`` try again.
                    log.warning("cannot set up the encryption between nodes: %s", error)

    async def check(self) -> None:
        """Reads the state of the devices, and corrects it.

        Raises:
            SystemFailureError: that could not be done.
        """
        async with self._lock:
            if self._tunnels:
                self._tunnels.require_check()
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
        """Restarts a program that has exited, moves traffic at the end of a period, replaces keys, tests the paths.

        Raises:
            SystemFailureError: that could not be done.
        """
        async with self._lock:
            self._rotate()
            if not (tunnels := self._open):
                return
            if not tunnels.is_current(keys.slot_in_use(self._clock.now())):
                await self._reconcile()
            with os_errors("WireGuard"):
                for node_id in await tunnels.test_paths():
                    self.on_new_path(node_id)

    async def describe(self, paths: Sequence[ProbedPath]) -> Sequence[ProbedPath]:
        """Adds the relay or the endpoint to each encrypted path."""
        async with self._lock:
            try:
                return (
                    await self._open.describe(paths, self._records or {}) if self._open else paths
                )
            except OSError:  # ``differences`` reports the device.
                return paths

    async def differences(self) -> Sequence[tuple[str, str]]:
        """Differences between the devices and the records."""
        async with self._lock:
            own = self._own()
            if own is None or not (own.stage or self._is_needed()):
                return []
            if not self._open:
                return [("", "its encryption is not ready" if self.is_available else LACKING)]
            return [
                ("", text)
                async for text in self._open.faults(own, self._records or {}, self._slots)
            ]

    async def teardown(self) -> None:
        """Takes everything away that was made on the host; the keys stay."""
        async with self._lock:
            self._records = None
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
        if self._tunnels:
            self._tunnels.close()

    async def _reconcile(self) -> None:
        own = self._own()
        if own is None:  # Without records everything stays as it is.
            return
        records = self._records or {}
        self._settle(own)
        with os_errors("WireGuard"):
            if not (own.stage or Transport.WIREGUARD in own.probed_transports or self._is_needed()):
                await self._take_away()
            elif self.is_available:
                in_use = keys.slot_in_use(self._clock.now())
                await self._load_tunnels().reconcile(own, records, self._slots, in_use)
            else:  # Other networks are none the worse for it.
                log.warning("%s: encrypted networks are not available on this node", LACKING)

    async def _take_away(self) -> None:
        if self._open or self._path.exists():
            await self._load_tunnels().remove()

    def _is_needed(self) -> bool:
        """Whether a network of this node depends on WireGuard."""
        own = self._own()
        return (own is not None and own.stage >= TrafficStage.SENDING) or any(
            isinstance(record, NetworkRecord) and record.network.is_encrypted
            for record in (self._records or {}).values()
        )

    @property
    def _open(self) -> "Tunnels | None":
        return self._tunnels if self._tunnels and self._tunnels.is_open else None

    def _load_tunnels(self) -> "Tunnels":
        from worker.network.encryption.tunnels import Tunnels  # noqa: PLC0415

        self._tunnels = self._tunnels or Tunnels(self._path, self.devices)
        return self._tunnels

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

    @cached_property
    def is_available(self) -> bool:
        """Whether this host has WireGuard."""
        if self._devices is not None:
            return bool(self._devices)
        return kernel_has_wireguard() or shutil.which(PROGRAM) is not None

    @cached_property
    def devices(self) -> "Sequence[Device]":
        """The device of each slot; none without WireGuard."""
        if self._devices or not self.is_available:
            return self._devices or ()
        names = device_names(self._exec_root)
        if kernel_has_wireguard():
            from worker.network.encryption.in_kernel import KernelDevice  # noqa: PLC0415

            return [KernelDevice(name) for name in names]
        from worker.network.encryption.userspace import UserspaceDevice  # noqa: PLC0415

        return [
            UserspaceDevice(name, port, self._exec_root / f"{name}.log", self._clock)
            for name, port in zip(names, WIREGUARD_PORTS, strict=True)
        ]


def device_names(exec_root: Path) -> Sequence[str]:
    """What this node's devices are called, unique on a machine with several swarmd."""
    digest = hashlib.sha256(str(exec_root).encode()).hexdigest()[:8]
    return [f"swg{digest}{slot}" for slot in range(SLOTS)]
