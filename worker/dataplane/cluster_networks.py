"""The cluster's networks on this node: composes the parts of the data path."""

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from types import MappingProxyType
from typing import Protocol

from common.engine_api.network_report import NetworkReport
from common.model.network import Network
from common.model.node import OverlayReport
from common.protocol.network_records import NetworkRecord, Record
from common.system.clock import Clock
from worker.balancer.virtual_addresses import VirtualAddresses
from worker.dataplane.failure_detector import detect_failures
from worker.dataplane.reconciler import Dataplane, Part
from worker.kernel.nft.nftables import Netfilter
from worker.network.drivers import Driver
from worker.network.encryption.encryption import Encryption
from worker.network.overlay.driver import OverlayDriver
from worker.network.overlay.overlays import Overlays
from worker.network.overlay.probes import Probes, remove_probe_segments


class OwnNetworks(Protocol):
    """The node's own networks (implemented by ``worker.network.node_network``)."""

    async def follow_cluster(self, networks: Mapping[str, Network]) -> None:
        """Sets the cluster's networks that containers may join here; others are removed once no container uses them.

        Raises:
            SystemFailureError: the machine refused.
        """
        ...

    def prepare_for_narrow_path(self) -> None:
        """Has the host's own TCP connections adapt to a path that loses large packets."""
        ...


class NodeNetworks:
    """Networks of the cluster that are no overlays (macvlan): each node creates them when a container joins."""

    def __init__(self, own: OwnNetworks) -> None:
        self._own = own
        self._networks: dict[str, Network] = {}
        self._has_synced = False

    def known(self) -> Collection[Network]:
        """The networks of this kind."""
        return self._networks.values()

    async def sync(self, records: Mapping[str, Record], changed: Collection[str]) -> None:
        """Takes in what has changed."""
        keys = [key for key in changed if key.startswith("network/")]
        for key in keys:
            record, network_id = records.get(key), key.removeprefix("network/")
            self._networks.pop(network_id, None)
            if isinstance(record, NetworkRecord) and not record.network.is_overlay:
                self._networks[network_id] = record.network
        if records and (keys or not self._has_synced):  # Without records the networks stay.
            await self._own.follow_cluster(self._networks)
            self._has_synced = True

    async def check(self) -> None:
        """Removes networks that were still in use when the managers deleted them."""
        await self._own.follow_cluster(self._networks)

    async def differences(self) -> Sequence[tuple[str, str]]:
        """Always empty: these networks are created when a container joins, which reports the error."""
        return ()

    async def forget(self) -> None:
        """This node has left the cluster."""
        self._networks.clear()
        await self._own.follow_cluster(self._networks)


class ClusterNetworks:
    """Exists in and out of a swarm: what containers have of a cluster's networks outlives swarmd."""

    def __init__(
        self,
        exec_root: Path,
        netfilter: Netfilter,
        clock: Clock,
        encryption: Encryption,
        own: OwnNetworks,
        parts: Mapping[str, Part] = MappingProxyType({}),
    ) -> None:
        """``parts`` get the records after the overlays and their virtual IPs, in their order."""
        self._exec_root, self._clock = exec_root, clock
        self._probes: Probes | None = None
        self._parts, self.node_id = parts, ""
        self._encryption = encryption
        self._dataplane: Dataplane | None = None
        self._former_keys: Collection[str] = ()
        """The keys of the records that the parts had when the last data path ended."""
        self._own, self._node_made = own, NodeNetworks(own)
        self.overlays = Overlays(exec_root / "networks", netfilter, encryption.namespace)
        self.virtual = VirtualAddresses(self.overlays.namespace, self._can_be)
        self.driver: Driver = OverlayDriver(self.overlays)
        self.reachability = OverlayReport()
        """The result of the overlay probes."""
        self.on_reachability: Callable[[], None] = lambda: None
        """Called when that changes."""

    @asynccontextmanager
    async def dataplane(self, node_id: str) -> AsyncIterator[Dataplane]:
        """The data path while the node is in a swarm, under this node id. The kernel's state outlives the context."""
        self.node_id = node_id
        self.overlays.set_node_id(node_id)
        self.virtual.set_node_id(node_id)
        self._encryption.set_node_id(node_id)
        self._probes = probes = Probes(self._exec_root, self.overlays, self._clock)
        self._encryption.on_new_path = probes.measure
        parts: Mapping[str, Part] = {
            "encryption": self._encryption,
            "overlay": self.overlays,
            "probes": probes,
            "virtual addresses": self.virtual,
            "node networks": self._node_made,
            **self._parts,
        }
        self._dataplane = dataplane = Dataplane(
            parts, self._clock, self._former_keys, node_id=node_id
        )
        async with asyncio.TaskGroup() as group:
            running = [
                group.create_task(kept.run())
                for kept in (dataplane, self._encryption, self.virtual)
            ]
            running.append(
                group.create_task(
                    detect_failures(
                        dataplane.peers, dataplane.suspect, self._clock, self._encryption.namespace
                    )
                )
            )
            running.append(group.create_task(probes.run(self._on_probed)))
            try:
                yield dataplane
            finally:
                self.reachability = OverlayReport()
                self._dataplane, self._former_keys = None, dataplane.keys()
                for task in running:
                    task.cancel()
                probes.close()

    def _on_probed(self, report: OverlayReport) -> None:
        if report.narrow_peer:
            self._own.prepare_for_narrow_path()
        self.reachability = report
        self.on_reachability()

    def known(self) -> Collection[Network]:
        """All networks that the managers have sent."""
        return [*self.overlays.known(), *self._node_made.known()]

    async def report(self) -> NetworkReport:
        """The records and their differences from the kernel's state; empty outside of a swarm."""
        if self._dataplane is None or self._probes is None:
            return NetworkReport()
        report, paths = await self._dataplane.report(), self._probes.paths()
        return replace(report, paths=paths and await self._encryption.describe(paths))

    async def renew(self) -> None:
        """Restores the host's nftables rules if they were deleted."""
        await self.overlays.renew()

    async def teardown(self) -> None:
        """Takes everything away that was ever made for the cluster's networks here."""
        self.virtual.forget()
        remove_probe_segments(self._exec_root)
        await self.overlays.teardown()
        await self._encryption.teardown()

    async def forget_cluster(self) -> None:
        """Removes everything when the node leaves the cluster for good, and replaces its WireGuard keys.

        Raises:
            SystemFailureError: the kernel or the disk refused.
        """
        await self.teardown()
        self._former_keys = ()
        await self._node_made.forget()
        await self._encryption.replace_keys()

    def _can_be(self, network: Network) -> bool:
        """Whether this node may have the network: an encrypted one only with WireGuard."""
        return self._encryption.is_available or not self.overlays.is_encrypted(network)

    def close(self) -> None:
        """Closes open descriptors; the kernel's state stays."""
        self.virtual.close()
        self.overlays.close()
        self._encryption.close()
