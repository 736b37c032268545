"""Pure: the nftables commands for IP packets in the ingress network's namespace. ``ingress_rules`` applies them."""

import ipaddress
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from common.network.data_path import mac_of, mesh_network, stand_ins

PACKETS: Final = "ip swarmd-stand-ins"
"""Release 0.2.0 replaces this table, since it does not recognize the rules: a rollback leaves no outdated ports."""
TARGETS: Final = "targets"
NODE: Final = f"0x{mac_of(mesh_network().network_address).replace(':', '')[:8]}"
"""The first four bytes of the MAC address of every node, and of no task."""
TO, FROM = "@ll,0,32", "@ll,48,32"

Chains = Mapping[str, tuple[str, Sequence[str]]]
"""The type and the rules of each base chain, by name."""


def packet_chains(own_mac: str, subnets: Sequence[ipaddress.IPv4Network]) -> Chains:
    """Only nodes open connections, and the host reaches tasks by their stand-in addresses.

    Ports are checked too, because a task on a node of an earlier release can forge the MAC address of a node.
    """
    allowed = (
        f"ether saddr {own_mac} accept",
        f"ct direction reply {TO} {NODE} accept",
        f"{FROM} != {NODE} drop",
        "ct direction original ct state established,related accept",
        f"ip daddr . meta l4proto . th dport @{TARGETS} accept",
        "icmp type echo-request accept",  # of the failure detector
        "drop",
    )
    translated = [
        f"ether saddr {own_mac} ip daddr {stand_ins(subnet)} dnat prefix to {subnet}"
        for subnet in subnets
    ]
    return {
        "allowed": ("filter hook prerouting priority -150", allowed),
        "translated": ("nat hook prerouting priority -100", translated),
    }


def table_commands(table: str, chains: Chains, targets: Collection[str] = ()) -> str:
    """Commands that replace a table."""
    lines = [f"add table {table}", f"delete table {table}", f"add table {table}"]
    if table == PACKETS:
        lines.append(f"add set {table} {TARGETS} {{ type ipv4_addr . inet_proto . inet_service; }}")
        lines += element_commands("add", targets)
    for name, (kind, rules) in chains.items():
        lines.append(f"add chain {table} {name} {{ type {kind}; }}")
        lines += (f"add rule {table} {name} {rule}" for rule in rules)
    return "\n".join(lines)


def element_commands(verb: str, targets: Collection[str]) -> list[str]:
    """Commands that "add" or "delete" these targets."""
    return [f"{verb} element {PACKETS} {TARGETS} {{ {', '.join(targets)} }}"] if targets else []
