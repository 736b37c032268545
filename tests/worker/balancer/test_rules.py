from collections.abc import Mapping
from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from common.model.endpoint import ClientAddress, Protocol
from worker.balancer.rules import (
    Table,
    base_rules,
    contents,
    difference,
    element_changes,
    rule_ports,
    rules_of,
)
from worker.balancer.table import Backend, Key, PublishedPort, key_of, overlap
from worker.kernel.nft.elements import commands

TCP, UDP = Protocol.TCP, Protocol.UDP


def four(*last: int) -> tuple[Backend, ...]:
    return tuple(Backend(address=f"10.0.0.{one}", port=80) for one in last)


def six(*last: int) -> tuple[Backend, ...]:
    return tuple(Backend(address=f"fd00::{one}", port=80) for one in last)


def port(number: int, *backends: int, protocol: Protocol = TCP) -> dict[Key, PublishedPort]:
    return at("", *four(*backends), number=number, protocol=protocol)


def at(
    address: str, *backends: Backend, number: int = 80, protocol: Protocol = TCP
) -> dict[Key, PublishedPort]:
    return {
        (protocol, number, address): PublishedPort(
            protocol=protocol, port=number, backends=backends, address=address
        )
    }


def kept(ports: dict[Key, PublishedPort]) -> dict[Key, PublishedPort]:
    return {
        key: replace(port, client_address=ClientAddress.PRESERVED) for key, port in ports.items()
    }


def rule(number: int, *backends: int) -> str:
    slots = ", ".join(f"{slot} : 10.0.0.{last} . 80" for slot, last in enumerate(backends))
    return (
        f"add rule t port-tcp-{number} meta l4proto tcp "
        f"dnat ip to numgen inc mod {len(backends)} map {{ {slots} }}"
    )


OPEN = [
    "add chain t port-tcp-80",
    rule(80, 2, 3),
    "add element t ports { tcp . 80 : goto port-tcp-80 }",
]
SHUT = [
    "delete element t ports { tcp . 80 }",
    "flush chain t port-tcp-80",
    "delete chain t port-tcp-80",
]

ONE_BACKEND = "add element t single-ipv4 { tcp . 80 : 10.0.0.2 . 80 }"
NO_ONE_BACKEND = "delete element t single-ipv4 { tcp . 80 }"
RULE6 = "meta l4proto tcp dnat ip6 to numgen inc mod 1 map { 0 : fd00::2 . 80 }"
STICKY = {key: replace(each, is_sticky=True) for key, each in port(80, 2, 3).items()}

CASES: Mapping[str, tuple[Table, Table, list[str]]] = {
    "nothing changes": (port(80, 2), port(80, 2), []),
    "a port opens": ({}, port(80, 2, 3), OPEN),
    "a port with one backend opens": ({}, port(80, 2), [ONE_BACKEND]),
    "a backend leaves": (
        port(80, 2, 3, 4),
        port(80, 3, 4),
        ["flush chain t port-tcp-80", rule(80, 3, 4)],
    ),
    "a backend comes": (
        port(80, 2, 3),
        port(80, 2, 3, 4),
        ["flush chain t port-tcp-80", rule(80, 2, 3, 4)],
    ),
    "all backends but one leave": (port(80, 2, 3), port(80, 2), [*SHUT, ONE_BACKEND]),
    "a second backend comes": (port(80, 2), port(80, 2, 3), [NO_ONE_BACKEND, *OPEN]),
    "the only backend is replaced": (
        port(80, 3),
        port(80, 2),
        [NO_ONE_BACKEND, ONE_BACKEND],
    ),
    "clients stay with their backends from now on": (
        port(80, 2, 3),
        STICKY,
        [
            "flush chain t port-tcp-80",
            rule(80, 2, 3).replace("numgen inc mod 2", "jhash ip saddr mod 2 seed 0x7377726d"),
        ],
    ),
    "the last backend leaves": (
        port(80, 2),
        port(80),
        [NO_ONE_BACKEND, "add element t refused { tcp . 80 }"],
    ),
    "the first backend comes": (
        port(80),
        port(80, 2, 3),
        ["delete element t refused { tcp . 80 }", *OPEN],
    ),
    "a port closes": (port(80, 2, 3), {}, SHUT),
    "a port with one backend closes": (port(80, 2), {}, [NO_ONE_BACKEND]),
    "a refused port closes": (port(80), {}, ["delete element t refused { tcp . 80 }"]),
    "other ports are not touched": (port(80, 2) | port(81, 2), port(81, 2), [NO_ONE_BACKEND]),
    "the clients' addresses are to be kept": (
        port(80, 2, 3),
        kept(port(80, 2, 3)),
        [*SHUT, "add element t kept-tcp { 80 }", *OPEN],
    ),
    "a port that keeps them closes": (
        kept(port(80, 2)),
        {},
        ["delete element t kept-tcp { 80 }", *SHUT],
    ),
    "without backends there is nothing to keep": (
        {},
        kept(port(80)),
        ["add element t refused { tcp . 80 }"],
    ),
    "protocols have ports of their own": (
        port(80, 2),
        port(80, 2) | port(80, protocol=UDP),
        ["add element t refused { udp . 80 }"],
    ),
    "each family has a rule": (
        port(80, 2, 3),
        at("", *four(2, 3), *six(2)),
        ["flush chain t port-tcp-80", rule(80, 2, 3), f"add rule t port-tcp-80 {RULE6}"],
    ),
    "one backend of each family": (
        port(80, 2),
        at("", *four(2), *six(2)),
        [
            NO_ONE_BACKEND,
            ONE_BACKEND,
            "add element t single-ipv6 { tcp . 80 : fd00::2 . 80 }",
        ],
    ),
    "one address of the host": (
        port(80, 2),
        port(80, 2) | at("192.0.2.1", *four(2), number=81, protocol=UDP),
        ["add element t single-at-ipv4 { 192.0.2.1 . udp . 81 : 10.0.0.2 . 80 }"],
    ),
    "one address of IPv6 closes": (
        at("2001:db8::1", *six(2, 3)),
        {},
        [
            "delete element t ports-at-ipv6 { 2001:db8::1 . tcp . 80 }",
            "flush chain t at-2001_db8__1-tcp-80",
            "delete chain t at-2001_db8__1-tcp-80",
        ],
    ),
}


@pytest.mark.parametrize(("present", "wanted", "expected"), CASES.values(), ids=CASES)
def test_the_way_from_what_is_to_what_is_wanted(
    present: Table, wanted: Table, expected: list[str]
) -> None:
    assert difference("t", present, wanted).splitlines() == expected


PROXIED = replace(at("", *four(2))[TCP, 80, ""], client_address=ClientAddress.PROXY_PROTOCOL)
LED: Mapping[str, tuple[Table, Table]] = {
    "all addresses, with both families": (at("", *four(2), *six(2)), at("", *four(2), *six(2))),
    "all addresses, without backends": (at(""), at("")),
    "one address, by its own family": (
        at("192.0.2.1", *four(2), *six(2)) | at("2001:db8::1", *four(2), *six(2)),
        at("192.0.2.1", *four(2)) | at("2001:db8::1", *six(2)),
    ),
    "all addresses of a family": (at("0.0.0.0", *four(2), *six(2)), at("", *four(2))),
    "different containers for the families": (
        at("0.0.0.0", *four(2), *six(2)) | at("::", *four(3), *six(3)),
        at("", *four(2), *six(3)),
    ),
    "not across the families": (at("192.0.2.1", *six(2)) | at("::", *four(2), number=81), {}),
    "no loopback address": (at("127.0.0.2", *four(2)) | at("::1", *six(2)), {}),
    "no other text behind an address": (at("2001:db8::1%x } ; drop", *six(2)), {}),
    "no link-local address": (at("fe80::1%eth0", *six(2)), {}),
    "nothing that begins with a header of ours": ({(TCP, 80, ""): PROXIED}, {}),
}


@pytest.mark.parametrize(("published", "expected"), LED.values(), ids=LED)
def test_what_the_rules_lead(published: Table, expected: Table) -> None:
    assert rule_ports(published.values()) == expected


_BACKENDS = st.sets(st.sampled_from([*four(2, 3, 4), *six(2, 3)])).map(
    lambda found: tuple(sorted(found))
)
_PROTOCOLS, _NUMBERS = st.sampled_from([TCP, UDP]), st.integers(1, 4)
_MESH_PORTS = st.builds(
    PublishedPort,
    protocol=_PROTOCOLS,
    port=_NUMBERS,
    backends=_BACKENDS,
    client_address=st.sampled_from([ClientAddress.HIDDEN, ClientAddress.PRESERVED]),
)
_PORTS_AT = st.builds(
    PublishedPort,
    protocol=_PROTOCOLS,
    port=_NUMBERS,
    backends=_BACKENDS,
    address=st.sampled_from(["0.0.0.0", "::", "192.0.2.1", "2001:db8::1"]),
)
tables: st.SearchStrategy[Table] = st.lists(_MESH_PORTS | _PORTS_AT, max_size=5).map(rule_ports)


class Kernel:
    """nftables as far as these commands go; it refuses what the kernel refuses."""

    def __init__(self) -> None:
        self.chains: dict[str, list[str]] = {}
        maps = ("ports", "ports-at-ipv4", "ports-at-ipv6")
        single = ("single-ipv4", "single-ipv6", "single-at-ipv4", "single-at-ipv6")
        sets = ("refused", "kept-tcp", "kept-udp")
        self.elements: dict[str, dict[str, str]] = {name: {} for name in (*maps, *single, *sets)}

    def run(self, commands: str) -> None:
        for command in commands.splitlines():
            verb, kind, _, name, *rest = command.split(maxsplit=4)
            getattr(self, f"{verb}_{kind}")(name, *rest)

    def add_chain(self, name: str) -> None:
        assert name not in self.chains
        self.chains[name] = []

    def flush_chain(self, name: str) -> None:
        self.chains[name].clear()

    def delete_chain(self, name: str) -> None:
        assert not self.chains.pop(name)
        for elements in self.elements.values():
            assert f"goto {name}" not in elements.values()

    def add_rule(self, chain: str, rule: str) -> None:
        self.chains[chain].append(rule)

    def add_element(self, name: str, element: str) -> None:
        key, _, value = element.strip("{} ").partition(" : ")
        assert key not in self.elements[name]
        self.elements[name][key] = value

    def delete_element(self, name: str, element: str) -> None:
        del self.elements[name][element.strip("{} ")]


@settings(deadline=None)  # the machine may be busy
@given(tables, tables)
def test_going_by_steps_ends_where_going_at_once_ends(present: Table, wanted: Table) -> None:
    by_steps, at_once = Kernel(), Kernel()
    by_steps.run(difference("t", {}, present))
    by_steps.run(difference("t", present, wanted))
    at_once.run(difference("t", {}, wanted))
    assert vars(by_steps) == vars(at_once)
    found = {name: len(items) for name, items in (by_steps.chains | by_steps.elements).items()}
    assert found.items() <= contents(wanted).items()


@settings(deadline=None)  # the machine may be busy
@given(tables, tables)
def test_changes_of_elements_alone_are_the_same_as_commands(present: Table, wanted: Table) -> None:
    changes = element_changes(present, wanted)
    lines = difference("t", present, wanted).splitlines()
    if changes is None:
        assert any("chain" in line for line in lines)
    else:
        of_elements = [commands("t", [one], ()) for one in changes[0]]
        of_elements += [commands("t", (), [one]) for one in changes[1]]
        assert sorted(of_elements) == sorted(f"{line}\n" for line in lines)


def without_overlaps(ports: list[PublishedPort]) -> Table:
    """As ``PortOwners`` lets them pass."""
    found: dict[Key, PublishedPort] = {}
    for port in ports:
        if not any(overlap(key_of(port), key) for key in found):
            found[key_of(port)] = port
    return found


published_ports = st.lists(_MESH_PORTS | _PORTS_AT, max_size=5).map(without_overlaps)


@settings(deadline=None)  # the machine may be busy
@given(published_ports, published_ports)
def test_the_rules_of_changed_ports_are_the_difference_of_all(before: Table, after: Table) -> None:
    changed = {key for key in before.keys() | after.keys() if before.get(key) != after.get(key)}
    table = rule_ports(before.values())
    old, new = rules_of(table, after, changed)

    assert {key: port for key, port in table.items() if key not in old} | new == rule_ports(
        after.values()
    )


@settings(deadline=None)  # the machine may be busy
@given(tables)
def test_deciding_again_changes_nothing(table: Table) -> None:
    assert difference("t", table, table) == ""


def test_the_frame_takes_stale_chains_away_after_what_leads_to_them() -> None:
    commands = base_rules("t", ["port-tcp-80", "at-192.0.2.1-tcp-80"]).splitlines()
    for name, chain in (("ports", "port-tcp-80"), ("ports-at-ipv4", "at-192.0.2.1-tcp-80")):
        assert commands.index(f"flush map t {name}") < commands.index(f"delete chain t {chain}")
