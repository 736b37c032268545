"""MSS clamping: TCP connections with tasks behind a narrow path use segments that fit through it.

Every connection on an overlay network leads to a task, so the node that opens it can clamp both SYN and SYN-ACK by that
task's address. Other connections keep their full segments, and a network without such tasks has no rules.
"""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Collection, Mapping
from contextlib import closing
from pathlib import Path
from typing import Final

from common.errors import SwarmdError
from common.network.data_path import Transport
from common.protocol.network_records import EndpointRecord, Record
from worker.kernel.namespaces import in_network_namespace_at
from worker.kernel.nft.nftables import Netfilter
from worker.network.overlay.overlays import Overlays

TABLE: Final = "inet swarmd-mss"
_HEADER_BYTES: Final = {"ip": 40, "ip6": 60}

Limits = Mapping[str, Mapping[str, int]]
"""MTUs by transport and node ID."""

log = logging.getLogger(__name__)


def clamp_commands(mtus: Mapping[str, int]) -> str:
    """Commands that replace the table, for these MTUs by address. The kernel never raises an MSS."""
    lines = [f"add table {TABLE}", f"delete table {TABLE}"]
    if mtus:
        lines += [
            f"add table {TABLE}",
            f"add chain {TABLE} clamp",
            f"add chain {TABLE} across {{ type filter hook forward priority -150; }}",
            f"add rule {TABLE} across tcp flags & syn == syn jump clamp",
        ]
    groups = defaultdict(list)
    for address, mtu in mtus.items():
        groups["ip6" if ":" in address else "ip", mtu].append(address)
    lines += (
        f"add rule {TABLE} clamp {family} {side} {{ {', '.join(addresses)} }} "
        f"tcp option maxseg size set {mtu - _HEADER_BYTES[family]}"
        for (family, mtu), addresses in groups.items()
        for side in ("saddr", "daddr")
    )
    return "\n".join(lines)


class MssClamp:
    """The tables in the namespaces of all overlay networks. Level-triggered."""

    def __init__(self, overlays: Overlays) -> None:
        self._overlays = overlays
        self._endpoints: dict[str, EndpointRecord] = {}
        self._limits: Limits | None = None
        """As applied; None if the tables may be outdated."""
        self._tables: dict[str, Mapping[str, int] | None] = dict.fromkeys(overlays.segments())
        """By network; None if unknown, as is what an earlier swarmd has left."""
        self.faults: dict[str, str] = {}
        """By network."""

    def update(self, records: Mapping[str, Record], changed: Collection[str]) -> None:
        """Takes in changed records."""
        for key in changed:
            self._endpoints.pop(key, None)
            if isinstance(record := records.get(key), EndpointRecord):
                self._endpoints[key] = record
        self._limits = None

    def require_check(self) -> None:
        """Has the tables written again."""
        self._limits, self._tables = None, dict.fromkeys(self._tables)

    async def apply(self, limits: Limits) -> None:
        """Writes the tables that differ. A failure is logged, and retried at the next change or check."""
        if limits == self._limits:
            return
        wanted, faults = self._wanted(limits), {}
        for network_id in wanted.keys() | self._tables.keys():
            mtus, path = wanted.get(network_id, {}), self._overlays.namespace(network_id)
            try:
                if path and mtus != self._tables.get(network_id, {}):
                    self._tables[network_id] = None
                    await asyncio.to_thread(_run, path, clamp_commands(mtus))
            except (OSError, SwarmdError) as error:
                faults[network_id] = f"cannot limit TCP segments to the path MTU: {error}"
                continue
            self._tables.pop(network_id, None)
            if path and mtus:
                self._tables[network_id] = mtus
        for network_id in faults.keys() - self.faults.keys():
            log.warning(faults[network_id], extra={"network": network_id})
        self._limits, self.faults = limits, faults

    def _wanted(self, limits: Limits) -> Mapping[str, Mapping[str, int]]:
        wanted: defaultdict[str, dict[str, int]] = defaultdict(dict)
        limited = {node_id for mtus in limits.values() for node_id in mtus}
        for endpoint in self._endpoints.values() if limited else ():
            network = endpoint.node_id in limited and self._overlays.record(endpoint.network_id)
            if not network:
                continue
            is_encrypted = self._overlays.is_encrypted(network)
            transport = Transport.WIREGUARD if is_encrypted else Transport.VXLAN
            if mtu := limits.get(transport, {}).get(endpoint.node_id):
                for address in endpoint.addresses:
                    wanted[network.id][address.partition("/")[0]] = mtu
        return wanted


def _run(namespace: Path, commands: str) -> None:
    with in_network_namespace_at(namespace), closing(Netfilter()) as netfilter:
        netfilter.run(commands)
