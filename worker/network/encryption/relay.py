"""Pure: the addresses and the stateless NAT with which a manager relays packets between two nodes.

WireGuard ties each address to one peer. So each relay has a subnet with an alias for every node: all paths are always
accepted, and each sender chooses alone. Sockets see only mesh addresses, so connections survive a change of path.

    A sends          A -> alias of B
    the relay sends  alias of A -> B
    B receives       A -> B

A worker cannot pass for another node: WireGuard checks its source address, and the relay derives the alias from that.
"""

from collections.abc import Mapping
from ipaddress import IPv4Address, IPv4Network
from typing import Final

from common.network.data_path import mesh_address, mesh_network
from common.protocol.network_records import NodeRecord

TABLE: Final = "ip swarmd-relay"
PING_ID: Final = 0x5357
"""Pings with this identifier and sequence number keep their alias, so the reply takes the path of the request."""
ALIASES: Final = IPv4Network("0.0.0.0/1")
"""Contains the subnets of all relays. The namespace has no route to the real owners of these addresses."""
_FIRST_ALIAS, _FIRST_DEVICE = IPv4Address("1.0.0.0"), IPv4Address("66.0.0.0")
_MESH: Final = mesh_network()


def alias_subnet(relay_number: int) -> IPv4Network:
    """The addresses of all nodes through this relay, by node number."""
    return IPv4Network((int(_FIRST_ALIAS) + relay_number * _MESH.num_addresses, _MESH.prefixlen))


def device_subnet(slot: int) -> IPv4Network:
    """The addresses of all nodes through this device, even while it is idle, by node number."""
    return IPv4Network((int(_FIRST_DEVICE) + slot * _MESH.num_addresses, _MESH.prefixlen))


def split_alias(alias: str) -> tuple[int, int]:
    """The numbers of the relay and of the node."""
    return divmod(int(IPv4Address(alias)) - int(_FIRST_ALIAS), _MESH.num_addresses)


def table_commands(own: NodeRecord, relays: Mapping[int, int]) -> str:
    """Commands that replace the rules. ``relays`` has the relay of each node without a direct path, by number."""
    subnet = alias_subnet(own.number)
    swap = f"ip saddr {_MESH} ip daddr {subnet} {_move('saddr', subnet)} {_move('daddr', _MESH)}"
    chains = {
        "output": ["ip daddr set ip daddr map @aliases"],
        "prerouting": [
            f"ip saddr {_MESH} ip daddr {_MESH} accept",
            *([f"{swap} accept"] if own.is_relay else []),
            f"icmp id {PING_ID} icmp sequence {PING_ID} accept",
            # nftables miscalculates the outer checksum of VXLAN if the inner one is offloaded.
            # WireGuard has already authenticated the packet.
            "ip frag-off & 0x1fff == 0 udp checksum set 0",
            _move("saddr", _MESH),
        ],
        "forward": [f"ip saddr != {subnet} drop"],
    }
    lines = [
        f"table {TABLE} {{ map aliases {{ type ipv4_addr : ipv4_addr; }}; }}",
        f"flush table {TABLE}",
        f"flush map {TABLE} aliases",
    ]
    for hook, rules in chains.items():
        lines.append(f"add chain {TABLE} {hook} {{ type filter hook {hook} priority raw; }}")
        lines += (f"add rule {TABLE} {hook} {rule}" for rule in rules)
    if relays:
        pairs = (f"{mesh_address(node)} : {alias_subnet(relays[node])[node]}" for node in relays)
        lines.append(f"add element {TABLE} aliases {{ {', '.join(pairs)} }}")
    return "\n".join(lines)


def _move(side: str, subnet: IPv4Network) -> str:
    return f"ip {side} set ip {side} & {subnet.hostmask} | {subnet.network_address}"
