"""The nftables rules in the ingress network's namespace: nodes reach published ports, and tasks only reply.

All services that publish a port share this network. The rules are outside of the tasks' namespaces, so no capability
of a task affects them. Their number is fixed, and one set has the target ports of this node's tasks.
"""

import asyncio
import ipaddress
import logging
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from typing import Final

from common.network.data_path import WIREGUARD_OVERHEAD, mac_of, mesh_network
from common.protocol.network_records import EndpointRecord, Record, ServiceRecord
from worker.kernel.nft.nftables import Netfilter, NetfilterError, count_contents
from worker.network.overlay.ingress_packets import (
    FROM,
    NODE,
    PACKETS,
    TARGETS,
    TO,
    Chains,
    element_commands,
    packet_chains,
    table_commands,
)
from worker.network.overlay.plan import DEVICE, SWITCHED_DEVICE, Plan
from worker.network.overlay.reachability import ETHER_TYPE
from worker.network.overlay.segment import MESH_PORT

FRAMES: Final = "bridge swarmd-ingress"
OVERSIZED: Final = "netdev swarmd-oversized"
_MISSING: Final = {
    OVERSIZED: "the rules that let large packets of clients pass are missing (kernel option NF_TABLES_NETDEV)",
    PACKETS: "the rules that let the host reach the network's tasks are missing",
    FRAMES: "the rules that isolate the network's tasks are missing (kernel option NF_TABLES_BRIDGE)",
}

_log = logging.getLogger(__name__)


def frame_chains(own_mac: str) -> Chains:
    """Frames pass only between a node and a task, or between nodes. The mesh uses no IPv6 and no VLAN tags."""
    node_ports = f'{{ "{MESH_PORT}", "{DEVICE}", "{SWITCHED_DEVICE}" }}'
    entering = (
        f"ether type != {{ ip, arp, {ETHER_TYPE:#x} }} drop",
        f'iifname "{MESH_PORT}" accept',
        f"ether saddr {own_mac} drop",
        f"{FROM} {NODE} iifname {node_ports} accept",
        f"{FROM} {NODE} drop",
        f"ether type ip {TO} {NODE} accept",
        f"arp operation request arp daddr ip {mesh_network()} accept",
        "drop",
    )
    flooded = (f"iifname != {node_ports} oifname != {node_ports} drop",)
    return {
        # Before br_netfilter translates the packet, and before the bridge learns its sender.
        "entering": ("filter hook prerouting priority -300", entering),
        "across": ("filter hook forward priority -300", flooded),
    }


def oversized_chains(mtu: int) -> Chains:
    """Clears DF in larger packets of clients, so that VXLAN sends them in fragments through WireGuard.

    "Fragmentation needed" may not reach a client. Recent kernels support this change only at the ingress hook.
    """
    # Longer TCP packets are segments merged by GRO. With a constant ID, the kernel splits them only if they keep DF.
    kinds = f"ip length <= {mtu + WIREGUARD_OVERHEAD}", "ip protocol tcp ip id != 0"
    rules = [f"ip length > {mtu} {kind} ip frag-off 0x4000 ip frag-off set 0" for kind in kinds]
    return {"entering": (f'filter hook ingress device "{MESH_PORT}" priority 0', rules)}


class LocalTargets:
    """The target ports of this node's tasks, as set elements, from the managers' records. Pure."""

    def __init__(self, node_id: str) -> None:
        self._node_id = node_id
        self._records: Mapping[str, Record] = {}
        self._endpoints: defaultdict[str, dict[str, EndpointRecord]] = defaultdict(dict)
        """By network and key."""
        self._cached: dict[str, frozenset[str]] = {}

    def update(self, records: Mapping[str, Record], changed: Collection[str]) -> None:
        """Applies changed records."""
        self._records = records
        for key in changed:
            kind, _, rest = key.partition("/")
            network_id, record = rest.partition("/")[0], records.get(key)
            if isinstance(record, EndpointRecord) and record.node_id == self._node_id:
                self._endpoints[network_id][key] = record
            elif key in self._endpoints.get(network_id, ()):
                del self._endpoints[network_id][key]
                if not self._endpoints[network_id]:
                    del self._endpoints[network_id]
            elif kind not in ("service", "network"):
                continue
            self._cached.pop(network_id, None)

    def of(self, network_id: str) -> frozenset[str]:
        """The elements of one network; the same object until a record changes them."""
        if network_id not in self._cached:
            endpoints = self._endpoints.get(network_id, {}).values()
            self._cached[network_id] = frozenset(
                target for endpoint in endpoints for target in self._targets(endpoint)
            )
        return self._cached[network_id]

    def _targets(self, endpoint: EndpointRecord) -> Iterator[str]:
        ports = endpoint.ports
        if ports is None:  # from a manager of an earlier release
            service = self._records.get(f"service/{endpoint.network_id}/{endpoint.service_id}")
            ports = service.ports if isinstance(service, ServiceRecord) else ()
        for address in endpoint.addresses:
            if ":" not in address:
                host = address.partition("/")[0]
                yield from (f"{host} . {one.protocol.value} . {one.target_port}" for one in ports)


class IngressRules:
    """The tables in the namespace of one ingress network. The first ``sync`` replaces those that it finds."""

    def __init__(self, plan: Plan) -> None:
        assert plan.mesh is not None  # noqa: S101 - only an ingress network has these rules
        self.plan = plan
        subnets = [one.network for one in plan.gateways if isinstance(one, ipaddress.IPv4Interface)]
        own_mac = mac_of(plan.mesh)
        self._tables = {PACKETS: packet_chains(own_mac, subnets), FRAMES: frame_chains(own_mac)}
        self._mtu: int | None = None
        self._targets: frozenset[str] | None = None
        """As the kernel has them; None if unknown."""

    async def sync(self, netfilter: Netfilter, targets: frozenset[str], *, check: bool) -> None:
        """Allows exactly these targets. With ``check``, it also repairs changes by other programs.

        Raises:
            NetfilterError: the kernel refused.
        """
        if check and self._targets is not None and await self.faults(netfilter):
            self._targets = self._mtu = None
        present, self._targets = self._targets, None
        if present is None:
            await asyncio.to_thread(self._replace, netfilter, targets)
        elif present is not targets and present != targets:
            lines = element_commands("delete", present - targets)
            lines += element_commands("add", targets - present)
            await asyncio.to_thread(netfilter.run, "\n".join(lines))
        self._targets = targets

    async def allow_fragments(self, netfilter: Netfilter, mtu: int) -> None:
        """Applies ``oversized_chains``; 0 removes them."""
        if mtu == self._mtu:
            return
        self._mtu, self._tables[OVERSIZED] = mtu, oversized_chains(mtu) if mtu else {}
        try:
            await asyncio.to_thread(
                netfilter.run, table_commands(OVERSIZED, self._tables[OVERSIZED])
            )
        except NetfilterError as error:  # New connections do not need it. ``faults`` reports it.
            _log.warning("cannot let large packets of clients pass", extra={"error": error})

    async def faults(self, netfilter: Netfilter) -> list[str]:
        """The first difference between the kernel's tables and the wanted ones, as text."""
        for table, chains in self._tables.items():
            wanted = {name: len(rules) for name, (_, rules) in chains.items()}
            if table == PACKETS:
                wanted[TARGETS] = len(self._targets or ())
            try:
                listing = await asyncio.to_thread(netfilter.run, f"list table {table}")
            except NetfilterError:  # There is none.
                listing = ""
            if count_contents(listing) != wanted:
                return [_MISSING[table]]
        return []

    def _replace(self, netfilter: Netfilter, targets: Collection[str]) -> None:
        netfilter.run(table_commands(PACKETS, self._tables[PACKETS], targets))
        try:
            netfilter.run(table_commands(FRAMES, self._tables[FRAMES]))
        except NetfilterError as error:
            # Published ports must keep working on a kernel without the bridge family. ``faults`` reports it.
            _log.warning("cannot isolate the tasks on the ingress network", extra={"error": error})
