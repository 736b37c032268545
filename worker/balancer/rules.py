"""Pure: the nftables commands for published ports.

A published port with one backend is an element of a map, by protocol and port, or, if the port is published on one host
address only, by that address, too. One with several backends is a chain of its own, found through a map in the same
way. The chain has one rule for IPv4 and one for IPv6. Each gives new connections to the next slot of a map with one
slot per backend, so that the load is even. An address family without backends is left to the userland proxy. A port
without any backend is in a set whose connections are refused. A change is one transaction that touches nothing of other
ports.
"""

import ipaddress
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from common.model.endpoint import ClientAddress, Protocol
from common.network.host_ports import EVERYWHERE4, EVERYWHERE6
from worker.balancer.slots import dnat_to
from worker.balancer.table import Key, PublishedPort, key_of
from worker.kernel.nft import elements
from worker.kernel.nft.elements import Element, commands

PREROUTING = "published-in"
OUTPUT = "published-out"
PUBLISHED = "published"
INPUT = "published-refused"
MESH = "published-mesh"
MESH_LINK = "ing0"
"""The host's link into the ingress network."""
PORTS = "ports"
PORTS_AT = {"ip": "ports-at-ipv4", "ip6": "ports-at-ipv6"}
"""Maps of the ports that are published on one address only, by its family."""
ONE_BACKEND = {"ip": "single-ipv4", "ip6": "single-ipv6"}
ONE_BACKEND_AT = {"ip": "single-at-ipv4", "ip6": "single-at-ipv6"}
"""Maps of the ports with one backend of that family: on all addresses, and on one."""
REFUSED = "refused"
KEPT = {protocol: f"kept-{protocol.value}" for protocol in Protocol}
"""Sets of ports whose connections keep the client's address on the way into the ingress network."""
CHAIN_PREFIXES = ("port-", "at-")
"""Of the chains of ports: on all addresses, and on one."""

Table = Mapping[Key, PublishedPort]

_EVERYWHERE = ("", EVERYWHERE4, EVERYWHERE6)
_PORT = "meta l4proto . th dport"
_KINDS = {"ip": "ipv4_addr", "ip6": "ipv6_addr"}
_PUBLISHED_RULES = (
    # Left to the userland proxy: the kernel does not forward loopback and link-local addresses.
    "ip daddr 127.0.0.0/8 return",
    "ip6 daddr ::1 return",
    "ip6 saddr fe80::/10 return",
    "meta l4proto tcp counter",  # for ``flow_search``; only the first packet of a connection gets here
    *(f"dnat {ip} to {ip} daddr . {_PORT} map @{name}" for ip, name in ONE_BACKEND_AT.items()),
    *(f"dnat {ip} to {_PORT} map @{name}" for ip, name in ONE_BACKEND.items()),
    *(f"{ip} daddr . {_PORT} vmap @{name}" for ip, name in PORTS_AT.items()),
    f"{_PORT} vmap @{PORTS}",
)


def rule_ports(ports: Iterable[PublishedPort]) -> Table:
    """The published ports as far as nftables rules handle them; the rest is left to the userland proxy."""
    table: dict[Key, PublishedPort] = {}
    for port in ports:
        port_of_rules = _rule_port(port)
        if port_of_rules is None:
            continue
        key = key_of(port_of_rules)
        if key in table:  # One is on all addresses of IPv4, the other on those of IPv6.
            port_of_rules = replace(
                port_of_rules,
                backends=tuple(sorted((*port_of_rules.backends, *table[key].backends))),
            )
        table[key] = port_of_rules
    return table


def _rule_key(key: Key) -> Key:
    """The key that a published port has in the table of rules."""
    protocol, port, address = key
    return (protocol, port, "") if address in _EVERYWHERE else key


def rules_of(table: Table, published: Table, changed: Iterable[Key]) -> tuple[Table, Table]:
    """The rules of some published ports, as they are and as they are to be.

    Args:
        table: all rules as they are.
        published: all ports that are to be published.
        changed: the keys of those that have changed.
    """
    keys = {_rule_key(key) for key in changed}
    present = {key: table[key] for key in keys if key in table}
    of_keys = (
        published.get((protocol, port, each))
        for protocol, port, address in keys
        for each in ((address,) if address else _EVERYWHERE)
    )
    return present, rule_ports(port for port in of_keys if port is not None)


def _rule_port(port: PublishedPort) -> PublishedPort | None:
    if port.uses_proxy_protocol and port.backends:
        return None
    if not port.address:
        return port
    if "%" in port.address:  # Only a link-local address has a zone.
        return None
    address = ipaddress.ip_address(port.address)
    is_ipv6 = isinstance(address, ipaddress.IPv6Address)
    backends = tuple(one for one in port.backends if one.is_ipv6 is is_ipv6)
    if not backends or address.is_loopback or (is_ipv6 and address.is_link_local):
        return None
    return replace(port, address="" if address.is_unspecified else port.address, backends=backends)


def base_rules(table: str, stale_chains: Iterable[str]) -> str:
    """Commands that create the base chains, maps and sets, and remove all chains of ports of an earlier swarmd."""
    refused = f"ct state new {_PORT} @{REFUSED}"
    maps = (PORTS, *PORTS_AT.values(), *ONE_BACKEND.values(), *ONE_BACKEND_AT.values())
    return "\n".join(
        [
            f"add table {table}",
            f"add map {table} {PORTS} {{ type inet_proto . inet_service : verdict; }}",
            *(
                f"add map {table} {name} {{ type {kind} . inet_proto . inet_service : verdict; }}"
                for kind, name in zip(_KINDS.values(), PORTS_AT.values(), strict=True)
            ),
            *(
                f"add map {table} {name} {{ type {place}inet_proto . inet_service : {_KINDS[ip]} . inet_service; }}"
                for ip in _KINDS
                for name, place in ((ONE_BACKEND[ip], ""), (ONE_BACKEND_AT[ip], f"{_KINDS[ip]} . "))
            ),
            f"add set {table} {REFUSED} {{ type inet_proto . inet_service; }}",
            *(f"add set {table} {kept} {{ type inet_service; }}" for kept in KEPT.values()),
            *(f"flush map {table} {name}" for name in maps),
            *(f"flush set {table} {kept}" for kept in KEPT.values()),
            f"flush set {table} {REFUSED}",
            *(f"flush chain {table} {name}\ndelete chain {table} {name}" for name in stale_chains),
            f"add chain {table} {PUBLISHED}",
            f"flush chain {table} {PUBLISHED}",
            *(f"add rule {table} {PUBLISHED} {rule}" for rule in _PUBLISHED_RULES),
            # From elsewhere, and from containers.
            f"add chain {table} {PREROUTING} {{ type nat hook prerouting priority -100; }}",
            f"flush chain {table} {PREROUTING}",
            f"add rule {table} {PREROUTING} fib daddr type local goto {PUBLISHED}",
            # From processes of the host to one of its own addresses.
            f"add chain {table} {OUTPUT} {{ type nat hook output priority -100; }}",
            f"flush chain {table} {OUTPUT}",
            f"add rule {table} {OUTPUT} fib daddr type local goto {PUBLISHED}",
            f"add chain {table} {INPUT} {{ type filter hook input priority 0; }}",
            f"flush chain {table} {INPUT}",
            f"add rule {table} {INPUT} meta l4proto tcp {refused} reject with tcp reset",
            f"add rule {table} {INPUT} {refused} reject",
            # Tasks of other nodes answer to this node's address, unless they find back by themselves.
            f"add chain {table} {MESH} {{ type nat hook postrouting priority 100; }}",
            f"flush chain {table} {MESH}",
            *(
                f'add rule {table} {MESH} oifname "{MESH_LINK}" meta l4proto {protocol.value} '
                f"ct original proto-dst @{kept} accept"
                for protocol, kept in KEPT.items()
            ),
            f'add rule {table} {MESH} oifname "{MESH_LINK}" masquerade',
            "",
        ]
    )


def difference(table: str, present: Table, wanted: Table) -> str:
    """Commands that change one table into the other; "" if they are equal."""
    commands: list[str] = []
    for key in sorted(present.keys() | wanted.keys()):
        commands += _change(table, key, present.get(key), wanted.get(key))
    return "".join(f"{command}\n" for command in commands)


def element_changes(
    present: Table, wanted: Table
) -> tuple[Sequence[Element], Sequence[Element]] | None:
    """The same as elements to delete and to add; None if chains change, too."""
    gone: list[Element] = []
    new: list[Element] = []
    for key in sorted(present.keys() | wanted.keys()):
        old, port = present.get(key), wanted.get(key)
        if old == port:
            continue
        if not all(one is None or _is_simple(one) for one in (old, port)):
            return None
        gone += _elements(key, old)
        new += _elements(key, port)
    return gone, new


def contents(table: Table) -> Mapping[str, int]:
    """How many rules or elements there are of each chain and map when the kernel has all of this."""
    spread = [key for key, port in table.items() if not _is_simple(port)]
    maps = Counter(_map(key) for key in spread)
    simple = Counter(
        element.name
        for key, port in table.items()
        if _is_simple(port)
        for element in _elements(key, port)
    )
    frame = {
        PUBLISHED: len(_PUBLISHED_RULES),
        PREROUTING: 1,
        OUTPUT: 1,
        INPUT: 2,
        MESH: 1 + len(KEPT),
        **{
            kept: sum(_is_kept(port) for key, port in table.items() if key[0] is protocol)
            for protocol, kept in KEPT.items()
        },
        **{name: maps[name] for name in (PORTS, *PORTS_AT.values())},
        **{
            name: simple[name]
            for name in (REFUSED, *ONE_BACKEND.values(), *ONE_BACKEND_AT.values())
        },
    }
    return {**frame, **{chain_name(key): len(_spread(table[key])) for key in spread}}


def chain_name(key: Key) -> str:
    """The chain of a port that has backends."""
    protocol, port, address = key
    everywhere, at = CHAIN_PREFIXES
    if not address:
        return f"{everywhere}{protocol.value}-{port}"
    return f"{at}{address.replace(':', '_')}-{protocol.value}-{port}"


def _change(
    table: str, key: Key, old: PublishedPort | None, new: PublishedPort | None
) -> list[str]:
    if old == new:
        return []
    if (
        old is not None
        and new is not None
        and not (_is_simple(old) or _is_simple(new))
        and _is_kept(old) == _is_kept(new)
    ):
        return [f"flush chain {table} {chain_name(key)}", *_rules(table, key, new)]
    return [*_without(table, key, old), *_with(table, key, new)]


def _without(table: str, key: Key, old: PublishedPort | None) -> list[str]:
    if old is None or _is_simple(old):
        return commands(table, _elements(key, old), ()).splitlines()
    name = chain_name(key)
    kept = [f"delete element {table} {KEPT[key[0]]} {{ {key[1]} }}"] if _is_kept(old) else []
    return [
        *kept,
        f"delete element {table} {_map(key)} {{ {_element(key)} }}",
        f"flush chain {table} {name}",
        f"delete chain {table} {name}",
    ]


def _with(table: str, key: Key, new: PublishedPort | None) -> list[str]:
    if new is None or _is_simple(new):
        return commands(table, (), _elements(key, new)).splitlines()
    name = chain_name(key)
    kept = [f"add element {table} {KEPT[key[0]]} {{ {key[1]} }}"] if _is_kept(new) else []
    return [
        *kept,
        f"add chain {table} {name}",
        *_rules(table, key, new),
        f"add element {table} {_map(key)} {{ {_element(key)} : goto {name} }}",
    ]


def _is_simple(port: PublishedPort) -> bool:
    """Whether the port needs no chain: it has at most one backend of each family."""
    of_ipv6 = sum(backend.is_ipv6 for backend in port.backends)
    return not _is_kept(port) and of_ipv6 <= 1 and len(port.backends) - of_ipv6 <= 1


def _elements(key: Key, port: PublishedPort | None) -> Sequence[Element]:
    """All there is of a port that needs no chain."""
    if port is None:
        return ()
    number = (elements.protocol(key[0].value), elements.port(key[1]))
    if not port.backends:
        return (Element(REFUSED, number),)
    place = (elements.address(key[2]), *number) if key[2] else number
    maps = ONE_BACKEND_AT if key[2] else ONE_BACKEND
    return [
        Element(
            maps["ip6" if backend.is_ipv6 else "ip"],
            place,
            (elements.address(backend.address), elements.port(backend.port)),
        )
        for backend in port.backends
    ]


def _rules(table: str, key: Key, port: PublishedPort) -> list[str]:
    return [f"add rule {table} {chain_name(key)} {rule}" for rule in _spread(port)]


def _spread(port: PublishedPort) -> list[str]:
    """A rule for each family that has backends; the kernel passes over the one of the other."""
    rules, protocol = [], f"meta l4proto {port.protocol.value}"
    if nearby := [f"{address} . {number}" for address, number in port.nearby]:
        rules.append(f"{protocol} ct count {port.nearby_connections_max} {dnat_to('ip', nearby)}")
    for family, is_ipv6 in (("ip", False), ("ip6", True)):
        backends = (backend for backend in port.backends if backend.is_ipv6 is is_ipv6)
        if targets := [f"{address} . {number}" for address, number in backends]:
            rules.append(f"{protocol} {dnat_to(family, targets, is_sticky=port.is_sticky)}")
    return rules


def _is_kept(port: PublishedPort | None) -> bool:
    return (
        port is not None and bool(port.backends) and port.client_address is ClientAddress.PRESERVED
    )


def _map(key: Key) -> str:
    """Where a port with backends is found."""
    address = key[2]
    return PORTS_AT["ip6" if ":" in address else "ip"] if address else PORTS


def _element(key: Key) -> str:
    protocol, port, address = key
    return f"{address} . {protocol.value} . {port}" if address else f"{protocol.value} . {port}"
