"""The host's nftables rules for overlay networks: only nodes of the cluster may send VXLAN packets."""

import ipaddress
from collections.abc import Collection, Sequence

from worker.kernel.nft.nftables import TABLE, Netfilter, lacks

INPUT = "overlay-input"
FORWARD = "overlay-forward"
NODES = {4: "overlay-nodes", 6: "overlay-nodes6"}
"""Sets of the nodes' addresses on the underlay, by version of IP."""
LINKS = "links-to-containers"
"""A set of the host's interfaces to containers, filled by the rules of the bridges."""
RULES = {INPUT: 5, FORWARD: 6}
"""How many each chain has."""
MESH_LINK = "ing0"
"""The host's link into the ingress network."""


def overlay_rules(table: str, port: int, nodes: Collection[str]) -> str:
    """Commands that write all chains and sets."""
    lines = [f"add table {table}", f"add set {table} {LINKS} {{ type ifname; }}"]
    for version, name in NODES.items():
        lines += [
            f"add set {table} {name} {{ type ipv{version}_addr; }}",
            f"flush set {table} {name}",
        ]
    lines += [
        f"add chain {table} {INPUT} {{ type filter hook input priority 0; }}",
        f"flush chain {table} {INPUT}",
        # Containers may forge addresses, and their packets leave with this node's address: neither may pass for a
        # node.
        f"add rule {table} {INPUT} iifname @{LINKS} udp dport {port} drop",
        f"add rule {table} {INPUT} udp dport {port} ip saddr != @{NODES[4]} drop",
        f"add rule {table} {INPUT} udp dport {port} ip6 saddr != @{NODES[6]} drop",
        # "Fragmentation needed" that quotes a probe: UDP, this port, VNI 0. If the host learned the path MTU from it,
        # VXLAN would reject large datagrams that now pass in fragments.
        f"add rule {table} {INPUT} icmp type 3 icmp code 4 @th,136,8 17 @th,240,16 {port} @th,320,24 0 drop",
        # Tasks on the ingress network may only reply to this host: its own firewall may not know this link.
        f'add rule {table} {INPUT} iifname "{MESH_LINK}" ct state != {{ established, related }} drop',
        f"add chain {table} {FORWARD} {{ type filter hook forward priority 0; }}",
        f"flush chain {table} {FORWARD}",
        f"add rule {table} {FORWARD} iifname @{LINKS} oifname != @{LINKS} udp dport {port} drop",
        # Only connections of published ports enter the ingress network, and only replies leave it.
        f'add rule {table} {FORWARD} oifname "{MESH_LINK}" ct state established,related accept',
        f'add rule {table} {FORWARD} oifname "{MESH_LINK}" ct status dnat accept',
        f'add rule {table} {FORWARD} oifname "{MESH_LINK}" drop',
        f'add rule {table} {FORWARD} iifname "{MESH_LINK}" ct state established,related accept',
        f'add rule {table} {FORWARD} iifname "{MESH_LINK}" drop',
    ]
    return "\n".join([*lines, *element_commands(table, (), nodes)])


def element_commands(table: str, before: Collection[str], after: Collection[str]) -> Sequence[str]:
    """Commands by which the sets hold one collection of nodes instead of another."""
    lines = []
    for verb, addresses in (
        ("delete", set(before) - set(after)),
        ("add", set(after) - set(before)),
    ):
        for version, name in NODES.items():
            of_version = sorted(
                address for address in addresses if ipaddress.ip_address(address).version == version
            )
            if of_version:
                lines.append(f"{verb} element {table} {name} {{ {', '.join(of_version)} }}")
    return lines


class OverlayFirewall:
    """The rules for overlay networks. Level-triggered."""

    def __init__(self, netfilter: Netfilter) -> None:
        self._netfilter = netfilter
        self._port = 0
        self._nodes: frozenset[str] | None = None

    def set(self, port: int, nodes: Collection[str]) -> None:
        """Allows exactly these nodes to send VXLAN packets.

        Raises:
            NetfilterError: the kernel refused; it is as before.
        """
        wanted = frozenset(filter(None, nodes))
        if self._nodes is None or port != self._port:
            self._netfilter.run(overlay_rules(TABLE, port, wanted))
        elif commands := element_commands(TABLE, self._nodes, wanted):
            self._netfilter.run("\n".join(commands))
        self._port, self._nodes = port, wanted

    def renew(self) -> None:
        """Restores the rules if other programs have deleted some of them.

        Reads our whole table (0.1 s with 1,000 published ports), as ``is_broken`` does: run both in a thread.
        """
        if self.is_broken():
            self._netfilter.run(overlay_rules(TABLE, self._port, self._nodes or ()))

    def is_broken(self) -> bool:
        """Whether something is missing."""
        if self._nodes is None:
            return False
        counts = {
            name: sum((":" in address) == (version == 6) for address in self._nodes)  # noqa: PLR2004
            for version, name in NODES.items()
        }
        return lacks(self._netfilter.contents(), {**RULES, **counts})

    def remove(self) -> None:
        """Removes all rules. Can be repeated."""
        self._nodes, self._port = None, 0
        # Made first where it is absent: deleting it would fail.
        chains = [
            f"add chain {TABLE} {name}\ndelete chain {TABLE} {name}" for name in (INPUT, FORWARD)
        ]
        sets = [
            f"add set {TABLE} {name} {{ type ipv{version}_addr; }}\ndelete set {TABLE} {name}"
            for version, name in NODES.items()
        ]
        self._netfilter.run("\n".join([f"add table {TABLE}", *chains, *sets]))
