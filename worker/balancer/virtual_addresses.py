"""Virtual IPs: nftables rules in the namespace of each overlay network that distribute connections over tasks."""

import asyncio
import ipaddress
import socket
from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Final, Never, TypeVar

from common.errors import SwarmdError, SystemFailureError, os_errors
from common.model.network import Network
from common.protocol.network_records import NetworkRecord, Record
from worker.balancer.stale_connections import StaleConnections, best_effort
from worker.balancer.virtual_rules import (
    Address,
    Forwarding,
    Rows,
    difference,
    faults,
    forwardings_of,
    frame,
)
from worker.balancer.virtual_table import VirtualTable
from worker.kernel.namespaces import in_network_namespace_at
from worker.kernel.net import conntrack
from worker.kernel.net.failures import NetworksError
from worker.kernel.net.links import available_settings
from worker.kernel.nft.nftables import TABLE, Netfilter

T = TypeVar("T")

CONTEXTS_MAX: Final = 32
"""Networks whose nftables context stays open: each takes a low file descriptor."""
DIFFERENCES_MAX: Final = 100
"""Reported for each network; more are counted."""
SETTINGS: Final = {
    "ipv4/ip_forward": "1",
    "ipv6/conf/all/forwarding": "1",
    "bridge/bridge-nf-call-iptables": "1",
    "bridge/bridge-nf-call-ip6tables": "1",
    "netfilter/nf_conntrack_tcp_be_liberal": "1",
}
"""Sysctls of a network's namespace. Without forwarding, the bridge drops packets whose destination was rewritten.
Without the liberal mode of connection tracking, a packet outside of the window would arrive from the task's own
address, and the client would reset the connection."""
_SETTINGS_DIRECTORY = Path("/proc/sys/net")


class _OpenNamespace:
    """The namespace of one network, with its nftables context."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.identity = path.stat().st_ino
        """The inode of the namespace: a new namespace of the same name has no table yet."""
        self.netfilter: Netfilter | None = None
        self.is_made = False
        """Whether the kernel's table is up to date; if not, it is written again as a whole."""

    def run(self, commands: str) -> str:
        if self.netfilter is None:
            with in_network_namespace_at(self.path):
                self.netfilter = Netfilter()
        return self.netfilter.run(commands)

    def close(self) -> None:
        if self.netfilter is not None:
            self.netfilter.close()
            self.netfilter = None


class VirtualAddresses:
    """The virtual IPs as a part of the data path (``worker.dataplane``). Level-triggered.

    The first sync after a start writes every network's table again, in one transaction each. While swarmd is away the
    kernel goes on distributing, and established connections are never interrupted.
    """

    def __init__(
        self,
        namespace: Callable[[str], Path | None],
        can_be: Callable[[Network], bool] = lambda _: True,
    ) -> None:
        """Nothing is touched yet.

        Args:
            namespace: gives the file that stands for a network's namespace here.
            can_be: whether the network may have one; else nothing waits for it.
        """
        self._namespace, self._can_be = namespace, can_be
        self._node_id = ""
        self._records: Mapping[str, Record] = {}
        self._tables: dict[str, VirtualTable] = {}
        """By network, where there is anything in them. They change in ``_thread`` alone."""
        self._opened: OrderedDict[str, _OpenNamespace] = OrderedDict()
        """By network; those used last are last."""
        self._pending: dict[str, set[str]] = {}
        """Networks to be seen to, with the keys of what has changed there."""
        self._lock = asyncio.Lock()
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="virtual-addresses")
        self._conntrack_thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="connections")
        """Walks through tracked connections, so that rules never wait for that."""
        self._stale_connections: dict[str, StaleConnections[Forwarding, Address]] = {}
        """By network."""
        self._changed: set[str] = set()
        """Networks whose connections must be searched for stale ones."""
        self._cleanup_due = asyncio.Event()

    def set_node_id(self, node_id: str) -> None:
        """Sets the id of this node; to be called before the first ``sync``."""
        self._node_id = node_id
        self._tables.clear()
        for opened in self._opened.values():
            opened.is_made = False

    async def sync(self, records: Mapping[str, Record], changed: Collection[str]) -> None:
        """Distributes new connections over the tasks that the records name. Established connections go on.

        Raises:
            SystemFailureError: the kernel refused some of it; the rest is done, and is tried again with the next call.
        """
        async with self._lock:
            self._records = records
            for key in changed:
                kind, _, rest = key.partition("/")
                network_id = rest.partition("/")[0]
                is_member = kind in ("service", "endpoint")
                if kind == "network" or (is_member and self._needs_table(network_id)):
                    self._pending.setdefault(network_id, set()).add(key)
            await self._reconcile()

    async def run(self) -> Never:
        """Ends or redirects connections to removed and lost tasks, until cancelled."""
        while True:
            await self._cleanup_due.wait()
            self._cleanup_due.clear()
            changed, self._changed = self._changed, set()
            work = [(one, walk) for one in sorted(changed) if (walk := self._cleanup_of(one))]
            # Clients of lost tasks come first, in all networks.
            steps = [(one, walk.end_connections) for one, walk in work if walk.has_lost]
            steps += [(one, walk.forget_flows) for one, walk in work if walk.has_former]
            for network_id, step in steps:
                await best_effort(
                    self._in_thread(step, self._conntrack_thread),
                    f"cannot update the tracked connections of network {network_id}",
                )

    def _cleanup_of(self, network_id: str) -> "ConnectionCleanup | None":
        """The cleanup of a network's stale connections, or None."""
        opened = self._opened.get(network_id)
        if opened is None:
            self._stale_connections.pop(network_id, None)
            return None
        if not opened.is_made:  # Its rules are being written; it is marked again afterwards.
            return None
        table, stale_connections = self._table(network_id), self._stale_connections[network_id]
        self._stale_connections[network_id] = stale_connections.rest(table.lost, table.suspected)
        return ConnectionCleanup(
            opened.path, table, stale_connections, stale_connections.newly(table.lost)
        )

    async def check(self) -> None:
        """Rewrites the tables that other programs have changed.

        Raises:
            SystemFailureError: as with ``sync``.
        """
        async with self._lock:
            for network_id in self._tables.keys() | self._opened.keys():
                opened = self._opened.get(network_id)
                if self._has_new_namespace(network_id):
                    self._pending.setdefault(network_id, set())
                elif opened is not None and await self._faults(network_id, opened):
                    opened.is_made = False
                    self._pending.setdefault(network_id, set())
            await self._reconcile()

    async def differences(self) -> Sequence[tuple[str, str]]:
        """Differences between the kernel's tables and the records: network id and description."""
        async with self._lock:
            found: list[tuple[str, str]] = []
            for network_id in sorted(self._tables):
                opened = self._opened.get(network_id)
                if not self._is_known(network_id):
                    continue
                if opened is None or not opened.is_made or network_id in self._pending:
                    found.append((network_id, "its virtual addresses are not set up yet"))
                    continue
                problems = await self._faults(network_id, opened)
                found += [(network_id, problem) for problem in problems[:DIFFERENCES_MAX]]
                if len(problems) > DIFFERENCES_MAX:
                    found.append((network_id, f"{len(problems) - DIFFERENCES_MAX} more"))
            return found

    def forget(self) -> None:
        """Closes all namespaces, which would stay alive while they are open, and forgets all records."""
        self.set_node_id("")
        self._records = {}
        self._pending.clear()
        self._stale_connections.clear()
        for opened in self._opened.values():
            opened.close()
        self._opened.clear()

    def close(self) -> None:
        """Closes what is open; what was made stays."""
        self._thread.shutdown()
        self._conntrack_thread.shutdown()
        self.forget()

    async def _reconcile(self) -> None:
        causes: dict[str, str] = {}
        for network_id in sorted(self._pending):
            try:
                await self._program(network_id, self._pending[network_id])
            except (OSError, SwarmdError) as error:
                causes[network_id] = str(error)
            else:
                del self._pending[network_id]
        self._cleanup_due.set()
        if causes:
            first = f"network {min(causes)}: {causes[min(causes)]}"
            raise NetworksError(
                f"cannot set up the virtual addresses of {len(causes)} networks: {first}", causes
            )

    async def _program(self, network_id: str, changed: Collection[str]) -> None:
        opened = self._open_namespace(network_id)
        table = self._tables.setdefault(network_id, VirtualTable(self._node_id))
        was_made = opened is not None and opened.is_made
        if opened is not None:
            opened.is_made = False  # Unknown during the transaction.
        present, wanted = await self._in_thread(partial(table.update, self._records, changed))
        if table.is_empty:
            del self._tables[network_id]
        if opened is None:
            self._stale_connections.pop(network_id, None)
            if self._is_known(network_id) and not table.is_empty:
                raise SystemFailureError("it has no namespace on this node")
            return
        if not was_made:
            await self._in_thread(partial(_make, opened, table.rows))
        elif present != wanted:
            await self._in_thread(partial(_change, opened, present, wanted))
        opened.is_made = True
        stale_connections = self._stale_connections.setdefault(network_id, StaleConnections(()))
        stale_connections.add(frozenset(forwardings_of(present)) if was_made else None, table.lost)
        self._changed.add(network_id)
        self._close_some()

    async def _faults(self, network_id: str, opened: _OpenNamespace) -> Sequence[str]:
        """Differences between the kernel's table and the wanted one, as text."""
        found = await self._in_thread(partial(_faults, opened, self._table(network_id)))
        self._close_some()
        return found

    def _table(self, network_id: str) -> VirtualTable:
        return self._tables.get(network_id, VirtualTable(self._node_id))

    def _open_namespace(self, network_id: str) -> _OpenNamespace | None:
        """The network's current namespace; None if it has none on this node."""
        path = self._namespace(network_id)
        known = self._opened.get(network_id)
        if known is not None and (path is None or path.stat().st_ino != known.identity):
            known.close()
            del self._opened[network_id]
        if path is None:
            return None
        opened = self._opened.setdefault(network_id, _OpenNamespace(path))
        self._opened.move_to_end(network_id)
        return opened

    def _close_some(self) -> None:
        is_open = [opened for opened in self._opened.values() if opened.netfilter is not None]
        for opened in is_open[:-CONTEXTS_MAX]:
            opened.close()

    def _is_known(self, network_id: str) -> bool:
        record = self._records.get(f"network/{network_id}")
        return (
            isinstance(record, NetworkRecord)
            and record.network.is_overlay
            and self._can_be(record.network)
        )

    def _needs_table(self, network_id: str) -> bool:
        """Not on the ingress network, where nodes choose a task themselves, and tasks only reply."""
        record = self._records.get(f"network/{network_id}")
        is_ingress = isinstance(record, NetworkRecord) and record.network.spec.ingress
        return not is_ingress or network_id in self._tables

    def _has_new_namespace(self, network_id: str) -> bool:
        """Whether the network's namespace was created again since it was programmed."""
        path, opened = self._namespace(network_id), self._opened.get(network_id)
        if path is None:
            return opened is not None
        return opened is None or path.stat().st_ino != opened.identity

    async def _in_thread(self, job: Callable[[], T], thread: ThreadPoolExecutor | None = None) -> T:
        loop = asyncio.get_running_loop()
        with os_errors("the kernel rejected the change"):
            return await loop.run_in_executor(thread or self._thread, job)


def _make(opened: _OpenNamespace, rows: Rows) -> None:
    with in_network_namespace_at(opened.path):
        for name, value in available_settings(SETTINGS).items():
            (_SETTINGS_DIRECTORY / name).write_text(value)
    opened.run(frame(TABLE) + difference(TABLE, {}, rows))


def _change(opened: _OpenNamespace, present: Rows, wanted: Rows) -> None:
    opened.run(difference(TABLE, present, wanted))


def _faults(opened: _OpenNamespace, table: VirtualTable) -> list[str]:
    if not opened.is_made:
        return ["the kernel state is unknown"]
    if f"table {TABLE}" not in opened.run("list tables").splitlines():
        return ["the nftables table of virtual addresses is missing"]
    return list(faults(opened.run(f"list table {TABLE}"), table.rows))


class ConnectionCleanup:
    """Finds and ends the stale connections of one network. It is slow, and the table may change meanwhile."""

    def __init__(
        self,
        namespace: Path,
        table: VirtualTable,
        stale_connections: StaleConnections[Forwarding, Address],
        lost: Collection[Address],
    ) -> None:
        """``lost`` are the tasks whose connections must be reset."""
        self._namespace, self._table, self._lost = namespace, table, lost
        self._stale_connections = stale_connections
        self._former_addresses = {asked for asked, _ in stale_connections.forwardings}
        self.has_lost = bool(lost)
        self.has_former = stale_connections.former(()) != frozenset()
        """Whether any task may have been removed."""

    def end_connections(self) -> None:
        """Resets connections to lost tasks: their clients would wait for a timeout."""
        with in_network_namespace_at(self._namespace):
            conntrack.end_connections(_packed(self._lost), self._is_lost)

    def forget_flows(self) -> None:
        """Forgets flows to removed tasks that are not answered, so that they reach another task."""
        forwardings = self._stale_connections.forwardings
        former = self._stale_connections.former(
            {lead for lead in forwardings if lead in self._table}
        )
        if former is None or former:
            servers = None if former is None else _packed(server for _, server in former)
            with in_network_namespace_at(self._namespace):
                conntrack.forget_flows(self._is_stale, servers, self._is_suspected)

    def _is_lost(self, asked: conntrack.Server, server: conntrack.Server) -> bool:
        return self._is_ours(_text(asked)) and _text(server) in self._lost

    def _is_stale(self, asked: conntrack.Server, server: conntrack.Server) -> bool:
        lead = _text(asked), _text(server)
        return self._is_ours(lead[0]) and lead not in self._table

    def _is_suspected(self, server: conntrack.Server) -> bool:
        return _text(server) in self._table.suspected

    def _is_ours(self, asked: Address) -> bool:
        """Whether it is a virtual address, or was one."""
        return self._table.is_virtual(asked) or asked in self._former_addresses


def _packed(addresses: Iterable[Address]) -> Collection[bytes]:
    return {ipaddress.ip_address(address).packed for address in addresses}


def _text(end: conntrack.Server) -> Address:
    """The address as records write it."""
    packed = end[1]
    is_ipv4 = len(packed) == ipaddress.IPV4LENGTH // 8
    return socket.inet_ntop(socket.AF_INET if is_ipv4 else socket.AF_INET6, packed)
