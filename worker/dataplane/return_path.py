"""The return path of the routing mesh: replies of a task leave through the node that the connection came in by.

Each node's link into the ingress network has a MAC address that ends in the node's mesh address. The task's namespace
stores these four bytes as the connection mark, routes replies with such a mark to an unused gateway address, and writes
the mark back into the destination MAC. So a task needs no configuration for each node, and sees the clients' addresses.

This needs the nftables egress hook (Linux 5.16). Without it, tasks can only reply to a node's mesh address.
"""

import asyncio
import ipaddress
import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import cache
from pathlib import Path
from typing import Final

from common.errors import SystemFailureError, os_errors
from common.model.endpoint import ClientAddress, PortConfig, PublishMode
from common.model.task import Task
from common.network.data_path import NODE_NUMBER_MAX, mesh_address
from common.protocol.network_records import EndpointRecord, Record, ServiceRecord
from common.services.service_labels import client_address_of
from worker.kernel.namespaces import in_network_namespace
from worker.kernel.net import links, neighbours, policy_routes
from worker.kernel.net.interface_name import in_nft
from worker.kernel.net.neighbours import Entry, Table
from worker.kernel.net.netns import NetworkNamespace
from worker.kernel.nft.mac_from_mark import append_rule
from worker.kernel.nft.nftables import Netfilter, NetfilterError
from worker.kernel.syscalls import CLONE_NEWNET, unshare
from worker.network.attachment import Sandbox

TABLE: Final = "swarmd-mesh"
IN, MARK, CLAMP, OUT = "mesh-in", "mesh-mark", "mesh-clamp", "mesh-out"
ROUTES: Final = 30_583
"""Number of the routing table."""
PRIORITY: Final = 100
"""The priority of the policy routing rule."""
GATEWAY: Final = mesh_address(NODE_NUMBER_MAX) + 1
"""An unused address."""
GATEWAY_MAC: Final = bytes.fromhex("024200000001")
_PREFIX: Final = GATEWAY.packed[:2]
_MARK: Final = int.from_bytes(_PREFIX + bytes(2), sys.byteorder)
_MASK: Final = int.from_bytes(b"\xff\xff\0\0", sys.byteorder)
_FILTERS: Final = Path("/proc/sys/net/ipv4/conf")


def return_rules(interface: str) -> str:
    """The nftables commands for a task's namespace, except for the one rule that nft has no syntax for."""
    prefix = int.from_bytes(b"\x02\x42" + _PREFIX)
    came_by_a_node = f"ct direction original @ll,48,32 {prefix:#x}"
    is_marked = f"ct mark and {_MASK:#x} == {_MARK:#x}"
    return "\n".join(
        [
            *(
                f"add table {family} {TABLE}\ndelete table {family} {TABLE}"
                for family in ("inet", "netdev")
            ),
            f"add table inet {TABLE}",
            f"add chain inet {TABLE} {IN} {{ type filter hook prerouting priority -150; }}",
            f"add rule inet {TABLE} {IN} iifname {in_nft(interface)} {came_by_a_node} ct mark set @ll,64,32",
            f"add chain inet {TABLE} {MARK} {{ type route hook output priority -150; }}",
            f"add rule inet {TABLE} {MARK} ct direction reply {is_marked} meta mark set ct mark",
            # The socket takes its MSS from the default route, which has a larger MTU.
            f"add chain inet {TABLE} {CLAMP} {{ type filter hook postrouting priority -150; }}",
            f"add rule inet {TABLE} {CLAMP} tcp flags & syn == syn {is_marked} tcp option maxseg size set rt mtu",
            f"add table netdev {TABLE}",
            _egress_chain(interface),
            "",
        ]
    )


def _egress_chain(interface: str) -> str:
    return f"add chain netdev {TABLE} {OUT} {{ type filter hook egress device {in_nft(interface)} priority 0; }}"


@cache
def has_egress_hook() -> bool:
    """Whether the kernel and libnftables support the egress hook; probed once, in a temporary network namespace.

    Raises:
        SystemFailureError: the kernel refused the namespace, or nftables does not work at all.
    """

    def probe() -> bool:
        unshare(CLONE_NEWNET)
        with closing(Netfilter()) as netfilter:
            netfilter.run(f"add table inet {TABLE}")
            try:
                netfilter.run(f"add table netdev {TABLE}\n{_egress_chain('lo')}")
            except NetfilterError:
                return False
            return True

    with os_errors("cannot probe for the nftables egress hook"), ThreadPoolExecutor(1) as thread:
        return thread.submit(probe).result()


def check_client_addresses(task: Task) -> None:
    """Rejects a task that could not reply to its clients from this node.

    Raises:
        SystemFailureError: a port preserves client addresses, and the kernel has no egress hook.
    """
    for port in task.ports:
        if _is_preserved(port, task.service_labels) and not has_egress_hook():
            raise SystemFailureError(
                f"port {port.published_port}: preserve-source-ip needs the nftables egress hook (Linux 5.16)",
                hint="upgrade this node's kernel, or use proxy-protocol or mode=host",
            )


def _is_preserved(port: PortConfig, labels: Mapping[str, str]) -> bool:
    if port.publish_mode is not PublishMode.INGRESS:
        return False
    try:
        return client_address_of(port, labels) is ClientAddress.PRESERVED
    except ValueError:  # An invalid label in an old spec selects the default.
        return False


def ensure_return_path(namespace: Path, interface: str) -> None:
    """Sets up the return path in a task's namespace; an intact one is left as it is. Needs ``has_egress_hook``.

    Args:
        namespace: the file that stands for the task's network namespace.
        interface: its link to the ingress network.

    Raises:
        SystemFailureError: the kernel refused.
    """
    with os_errors("cannot set up the return path of the routing mesh"):
        if not has_egress_hook():
            return
        with NetworkNamespace(namespace) as inside:
            index = links.index_of(inside.socket, interface)
            gateway = Entry(Table.NEIGHBOURS, index, GATEWAY.packed, GATEWAY_MAC)
            policy_routes.lead_marked(
                inside.socket, mark=_MARK, mask=_MASK, table=ROUTES, priority=PRIORITY
            )
            policy_routes.default_route(
                inside.socket, index, ipaddress.IPv4Address(GATEWAY), ROUTES
            )
            inside.socket.run([neighbours.add(gateway)])
            with in_network_namespace(inside.descriptor):
                # A client's packet arrives on another link than the route to the client.
                for name in ("all", interface):
                    (_FILTERS / name / "rp_filter").write_text("0")
                _ensure_rules(interface)


def _ensure_rules(interface: str) -> None:
    with closing(Netfilter()) as netfilter:
        if not _is_complete(netfilter, interface):
            netfilter.run(return_rules(interface))
            append_rule(TABLE, OUT, GATEWAY_MAC)


def _is_complete(netfilter: Netfilter, interface: str) -> bool:
    try:
        out = netfilter.run(f"list table netdev {TABLE}")
        back = netfilter.run(f"list table inet {TABLE}")
    except NetfilterError:  # There is none.
        return False
    return (
        f"device {in_nft(interface)}" in out
        and "@ll" in out
        and in_nft(interface) in back
        and "route" in back
        and CLAMP in back
    )


class ReturnPaths:
    """Gives tasks a return path while any published port preserves client addresses; it costs more than their links.

    Implements ``worker.network.drivers.SandboxHook`` and ``worker.dataplane.reconciler.Part``.
    """

    def __init__(self, ensure: Callable[[Path, str], None] = ensure_return_path) -> None:
        self._ensure = ensure
        self._preserving: dict[str, str] = {}
        """The ingress network of each record with such a port, by key."""
        self._without: dict[str, Sandbox] = {}
        """The sandboxes that have got no return path, by container."""
        self._lock = asyncio.Lock()
        """Keeps a sandbox from being removed while it is set up."""

    async def prepare(self, container_id: str, sandbox: Sandbox) -> None:
        """Sets up the container's return path if it is needed now.

        Raises:
            SystemFailureError: the kernel refused.
        """
        self._without[container_id] = sandbox
        await self._set_up(container_id)

    async def release(self, container_id: str) -> None:
        """Everything is removed with the sandbox."""
        async with self._lock:
            self._without.pop(container_id, None)

    async def sync(self, records: Mapping[str, Record], changed: Collection[str]) -> None:
        """Sets up the return paths of running tasks: a label can change a port without replacing them.

        Raises:
            SystemFailureError: the kernel refused for some; all others have theirs.
        """
        has_new = False
        for key in changed:
            record = records.get(key)
            if isinstance(record, ServiceRecord | EndpointRecord) and any(
                port.client_address is ClientAddress.PRESERVED for port in record.ports or ()
            ):
                self._preserving[key], has_new = record.network_id, True
            else:
                self._preserving.pop(key, None)
        failure: SystemFailureError | None = None
        for container_id in tuple(self._without) if has_new else ():
            try:
                await self._set_up(container_id)
            except SystemFailureError as error:
                failure = error
        if failure is not None:
            raise failure

    async def check(self) -> None:
        """Nothing to do: a failed ``sync`` is repeated."""

    async def differences(self) -> Sequence[tuple[str, str]]:
        """Always empty: a failed ``sync`` is reported by the reconciler."""
        return ()

    async def _set_up(self, container_id: str) -> None:
        ingress = next(reversed(self._preserving.values()), None)  # A swarm has only one.
        async with self._lock:
            sandbox = self._without.get(container_id)
            if sandbox is None:
                return
            for found in sandbox.attachments:
                if found.network_id == ingress:
                    # nftables' own socket takes the kernel 10 ms to close.
                    await asyncio.to_thread(self._ensure, Path(sandbox.namespace), found.interface)
                    del self._without[container_id]
