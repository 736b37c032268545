"""The text of virtual addresses, against a little kernel that refuses what the real one refuses."""

from collections.abc import Mapping

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from common.protocol.network_records import EndpointRecord, Record, ServiceRecord, record_key
from worker.balancer.virtual_rules import (
    Rows,
    difference,
    faults,
    forwardings_of,
    frame,
    own_row,
    read_listing,
    slot_row,
    spread,
)
from worker.balancer.virtual_table import VirtualTable

VIP, VIP6 = "10.0.1.5", "fd00::5"


def rows(address: str = VIP, *backends: str, sticky: bool = False) -> Rows:
    """All of one virtual address."""
    how = spread(address, len(backends), is_sticky=sticky)
    return {
        **{row: value for row, value in how.items() if value is not None},
        **{slot_row(address, slot): backend for slot, backend in enumerate(backends)},
    }


STICKY = (
    "meta mark set jhash ip saddr mod 2 seed 0x7377726d dnat ip to ip daddr . meta mark map @slots4"
)
A, B, C = "10.0.1.7", "10.0.1.8", "10.0.1.9"
CASES: Mapping[str, tuple[Rows, Rows, list[str]]] = {
    "nothing changes": (rows(VIP, A), rows(VIP, A), []),
    "an address comes": (
        {},
        rows(VIP, A, B),
        [
            "add chain t virtual-10.0.1.5",
            "add rule t virtual-10.0.1.5 meta mark set numgen inc mod 2 dnat ip to ip daddr . meta mark map @slots4",
            "add element t vips4 { 10.0.1.5 : goto virtual-10.0.1.5 }",
            "add element t slots4 { 10.0.1.5 . 0 : 10.0.1.7, 10.0.1.5 . 1 : 10.0.1.8 }",
        ],
    ),
    "one of many is replaced": (
        {slot_row(VIP, 1): B},
        {slot_row(VIP, 1): C},
        [
            "delete element t slots4 { 10.0.1.5 . 1 }",
            "add element t slots4 { 10.0.1.5 . 1 : 10.0.1.9 }",
        ],
    ),
    "one leaves": (
        rows(VIP, A, B),
        rows(VIP, A),
        [
            "delete element t slots4 { 10.0.1.5 . 1 }",
            "flush chain t virtual-10.0.1.5",
            "add rule t virtual-10.0.1.5 meta mark set numgen inc mod 1 dnat ip to ip daddr . meta mark map @slots4",
        ],
    ),
    "the last one leaves": (
        rows(VIP, A),
        rows(VIP),
        [
            "delete element t vips4 { 10.0.1.5 }",
            "delete element t slots4 { 10.0.1.5 . 0 }",
            "flush chain t virtual-10.0.1.5",
            "delete chain t virtual-10.0.1.5",
            "add element t idle4 { 10.0.1.5 }",
        ],
    ),
    "it becomes sticky": (
        rows(VIP, A, B),
        rows(VIP, A, B, sticky=True),
        [
            "flush chain t virtual-10.0.1.5",
            f"add rule t virtual-10.0.1.5 {STICKY}",
        ],
    ),
    "IPv6": (
        rows(VIP6),
        rows(VIP6, "fd00::7"),
        [
            "delete element t idle6 { fd00::5 }",
            "add chain t virtual-fd00__5",
            "add rule t virtual-fd00__5 meta mark set numgen inc mod 1 dnat ip6 to ip6 daddr . meta mark map @slots6",
            "add element t vips6 { fd00::5 : goto virtual-fd00__5 }",
            "add element t slots6 { fd00::5 . 0 : fd00::7 }",
        ],
    ),
    "a task of this node": (
        {},
        {own_row(A): ""},
        ["add element t own4 { 10.0.1.7 . 10.0.1.7 }"],
    ),
}


@pytest.mark.parametrize(("present", "wanted", "expected"), CASES.values(), ids=CASES)
def test_the_way_from_what_is_to_what_is_wanted(
    present: Rows, wanted: Rows, expected: list[str]
) -> None:
    assert difference("t", present, wanted).splitlines() == expected


def _items(items: Mapping[str, str]) -> str:
    return ",\n".join(f"{key} : {value}" if value else key for key, value in items.items())


class Kernel:
    """nftables as far as these commands go; it refuses what the kernel refuses."""

    def __init__(self) -> None:
        self.chains: dict[str, list[str]] = {}
        self.elements: dict[str, dict[str, str]] = {}

    def run(self, commands: str) -> None:
        for command in commands.splitlines():
            verb, kind, _, *rest = command.split(maxsplit=4)
            getattr(self, f"{verb}_{kind}")(*rest)
        used = [
            value.removeprefix("goto ")
            for name in ("vips4", "vips6")
            for value in self.elements.get(name, {}).values()
        ]
        assert all(self.chains.get(name) for name in used)

    def add_table(self) -> None:
        pass

    def delete_table(self) -> None:
        self.chains.clear()
        self.elements.clear()

    def add_map(self, name: str, _: str) -> None:
        self.elements[name] = {}

    add_set = add_map

    def add_chain(self, name: str, _: str = "") -> None:
        assert name not in self.chains
        self.chains[name] = []

    def flush_chain(self, name: str) -> None:
        self.chains[name].clear()

    def delete_chain(self, name: str) -> None:
        assert not self.chains.pop(name)
        assert f"goto {name}" not in self.elements["vips4"].values()

    def add_rule(self, chain: str, rule: str) -> None:
        self.chains[chain].append(rule)

    def add_element(self, name: str, text: str) -> None:
        for item in text.strip("{} ").split(", "):
            key, _, value = item.partition(" : ")
            assert key not in self.elements[name]
            self.elements[name][key] = value

    def delete_element(self, name: str, text: str) -> None:
        for key in text.strip("{} ").split(", "):
            del self.elements[name][key]

    def listing(self) -> str:
        chains = [
            f"chain {name} {{\n" + "\n".join(rules) + "\n}" for name, rules in self.chains.items()
        ]
        sets = [
            f"map {name} {{\ntypeof x\nelements = {{ {_items(items)} }}\n}}"
            for name, items in self.elements.items()
        ]
        return "\n".join(["table t {", *sets, *chains, "}"])


def service(name: str, last: int, *, sticky: bool) -> ServiceRecord:
    ips = (f"10.0.1.{last}", f"fd00::{last}")
    return ServiceRecord(
        service_id=name, network_id="net", name=name, virtual_ips=ips, is_sticky=sticky
    )


def task(name: str, last: int, service_id: str, node_id: str, how: str) -> EndpointRecord:
    return EndpointRecord(
        task_id=name,
        network_id="net",
        node_id=node_id,
        service_id=service_id,
        addresses=(f"10.0.2.{last}/16", f"fd00::2:{last}/64")[: 1 + last % 2],
        is_serving=how == "serves",
        is_lost=how == "lost",
    )


names = st.sampled_from(["web", "db", ""])
services = st.lists(
    st.builds(service, names, st.integers(1, 4), sticky=st.booleans()),
    unique_by=(lambda one: one.service_id, lambda one: one.virtual_ips),
)
tasks = st.lists(
    st.builds(
        task,
        st.sampled_from("abcdef"),
        st.integers(1, 8),
        names,
        st.sampled_from(["here", "there"]),
        st.sampled_from(["serves", "serves", "starts", "lost"]),
    ),
    unique_by=(lambda one: one.task_id, lambda one: one.addresses),
)
moments = st.builds(
    lambda *found: {record_key(record): record for some in found for record in some},
    services,
    tasks,
)
"""All records at a time: an address may be another's in the next."""


@settings(deadline=None)  # the machine may be busy
@given(st.lists(moments, max_size=5))
def test_going_by_changes_ends_where_starting_anew_ends(
    history: list[Mapping[str, Record]],
) -> None:
    kernel, table, before = Kernel(), VirtualTable("here"), dict[str, Record]()
    kernel.run(frame("t"))
    for records in history:
        forwardings = set(forwardings_of(table.rows))
        changed = {key for key in {*before, *records} if before.get(key) != records.get(key)}
        present, wanted = table.update(records, changed)
        kernel.run(difference("t", present, wanted))
        assert not list(faults(kernel.listing(), table.rows))
        assert {lead for lead in forwardings if lead not in table} <= set(forwardings_of(present))
        before = dict(records)
        fresh = VirtualTable("here")
        fresh.update(records, records)
        assert but_for_slots(fresh.rows) == but_for_slots(table.rows)
        assert set(forwardings_of(fresh.rows)) == set(forwardings_of(table.rows))
        assert all(lead in table for lead in forwardings_of(table.rows))
        assert (fresh.lost, fresh.is_empty) == (table.lost, table.is_empty)


def but_for_slots(found: Rows) -> Mapping[tuple[str, str], str]:
    """Everything but who is in which slot."""
    return {
        (name, key): "" if name.startswith("slots") else value
        for (name, key), value in found.items()
    }


def test_an_element_that_leads_elsewhere_is_a_fault() -> None:
    kernel = Kernel()
    kernel.run(frame("t") + difference("t", {}, rows(VIP, A)))
    assert list(faults(kernel.listing(), rows(VIP, B))) == [
        "slots4: 10.0.1.5 . 0 maps to 10.0.1.7 instead of 10.0.1.8"
    ]


def test_a_listing_is_read_as_the_library_prints_it() -> None:
    listing = """
table inet swarmd {
    map slots4 {
        type ipv4_addr . mark : ipv4_addr
        elements = { 10.0.1.5 . 0x00000000 : 10.0.1.11,
                10.0.1.5 . 0x00000010 : 10.0.1.12 }
    }

    set idle4 {
        type ipv4_addr
        elements = { 10.0.1.6 }
    }

    chain virtual-in {
        type nat hook prerouting priority dstnat; policy accept;
        ip daddr vmap @vips4
    }
}
"""
    assert read_listing(listing) == (
        {"virtual-in": 1},
        {
            ("slots4", "10.0.1.5 . 0"): "10.0.1.11",
            ("slots4", "10.0.1.5 . 16"): "10.0.1.12",
            ("idle4", "10.0.1.6"): "",
        },
    )
