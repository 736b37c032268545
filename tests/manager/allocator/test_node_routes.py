"""Subnets avoid the routes of nodes, and ``status`` explains the overlaps that remain."""

from dataclasses import replace
from ipaddress import IPv4Network, ip_network

import pytest
from hypothesis import given
from hypothesis import strategies as st

from common.features import SUPPORTED
from common.model.cluster import Cluster
from common.model.container_spec import Driver
from common.model.network import IpamConfig, IpamOptions, Network
from common.model.stack import STACK_LABEL
from common.model.task import NetworkAttachment
from manager.allocator.address_book import AddressBook
from manager.allocator.network_loop import NetworkLoop
from manager.allocator.node_routes import free_subnet
from manager.allocator.subnets import RETIRED_MAX, runs_low
from manager.status.problems.subnets import subnet_notes
from manager.store.filtered import FilteredState
from manager.store.taken import Taken
from tests.manager.allocator.test_network_loop import begun, look, subnet_of, waiting
from tests.support.builders import ingress, network, node, service, state_of, task

CLUSTER = Cluster(id="c", version=1, has_had_ingress=True, features=SUPPORTED)
PRIVATE = node(host_routes=("10.0.0.0/16",))
FIXED = IpamOptions(configs=(IpamConfig(subnet="10.0.0.0/24"),))
EVERYTHING = " ".join(map(str, ip_network("10.0.0.0/8").subnets(6)))
CHOICES = {
    "routes elsewhere": (["192.168.0.0/24 10.0.1.0/24 fd00::/64"], "10.0.0.0/24"),
    "a private network": (["", "10.0.0.0/16"], "10.255.0.0/24"),
    "a single address": (["10.0.0.9/32"], "10.255.0.0/24"),
    "of several nodes": (["10.0.0.0/16", "10.255.0.128/25"], "10.255.1.0/24"),
    "the end is routed too": (["10.0.0.0/16 10.128.0.0/9"], "10.1.0.0/24"),
    "the whole pool": (["10.0.0.0/8"], "10.0.0.0/24"),
    "the whole pool and a part": (["10.0.0.0/8 10.0.0.0/16"], "10.255.0.0/24"),
    "a VPN": (["0.0.0.0/1 128.0.0.0/1 8.0.0.0/5"], "10.0.0.0/24"),
    "a node claims everything": ([EVERYTHING, "10.0.0.0/16"], "10.255.0.0/24"),
    "garbage": (["\x1b[2J 10.0.0.1/8 10.0.0.0/33 " + "1" * 9999], "10.0.0.0/24"),
    "beyond the limit": (["x " * 64 + "10.0.0.0/16"], "10.0.0.0/24"),
}


@pytest.mark.parametrize("case", CHOICES)
def test_the_subnet_of_a_new_network(case):
    reports, expected = CHOICES[case]
    nodes = [node(f"n{at}", host_routes=tuple(text.split())) for at, text in enumerate(reports)]
    state = state_of([CLUSTER, *nodes, waiting()])
    look(begun(state), state)
    assert subnet_of(state) == expected


POOL = IPv4Network("10.0.0.0/20")
PARTS = st.builds(
    lambda at, length: IPv4Network((POOL[at], length), strict=False),
    st.integers(0, 4095),
    st.integers(19, 26),
)


@given(st.lists(PARTS, max_size=6))
def test_the_whole_pool_is_allocated_and_routed_subnets_come_last(routes):
    taken, found = Taken(), []
    while subnet := free_subnet([POOL], 24, taken, routes):
        taken.add(subnet, "")
        found.append(subnet)
    assert sorted(found) == list(POOL.subnets(new_prefix=24))
    hides = [any(map(subnet.overlaps, routes)) for subnet in found]
    assert hides == sorted(hides)


def settled(*objects):
    state, loop = state_of(objects), NetworkLoop()
    for key in 2 * list(loop.keys(state)):
        look(loop, state, key)
    return state.networks["ingress"]


def test_new_tasks_leave_an_ingress_subnet_that_overlaps():
    book, moved = AddressBook(), settled(CLUSTER, PRIVATE, ingress())
    assert [config.subnet for config in moved.subnets] == ["10.0.0.0/24", "10.255.0.0/24"]
    assert book.give("old", 1, [ingress()]) == book.give("old", 1, [moved])
    assert str(book.give("new", 1, [moved])[0][0]) == "10.255.0.2/24"
    assert runs_low(moved, 200)


@pytest.mark.parametrize(
    "objects",
    [
        (replace(CLUSTER, features=()), PRIVATE, ingress()),
        (replace(CLUSTER, default_addr_pool=("10.0.0.0/24", "10.1.0.0/17")), PRIVATE, ingress()),
        (CLUSTER, node(host_routes=("10.0.0.0/8",)), ingress()),
        (CLUSTER, PRIVATE, network("ingress", subnets=["10.0.0.0/24"], ingress=True, ipam=FIXED)),
    ],
    ids=["older managers", "a small pool", "a routed pool", "a requested subnet"],
)
def test_ingress_stays(objects):
    assert settled(*objects).subnets == ingress().subnets


def test_a_node_cannot_chase_ingress_through_the_pool():
    chased = ingress()
    for _ in range(10):
        chased = settled(CLUSTER, node(host_routes=(chased.subnets[-1].subnet,)), chased)
    assert len(chased.subnets) == RETIRED_MAX + 1


def notes(state):
    return "\n".join(" ".join(note.reasons) for step in subnet_notes(state) for note in step)


@pytest.mark.parametrize(("address", "is_noted"), [("10.0.0.5/24", True), ("10.255.0.5/24", False)])
def test_a_retired_subnet_is_noted_while_it_has_tasks(address, is_noted):
    running = task(networks=(NetworkAttachment(network_id="ingress", addresses=(address,)),))
    text = notes(
        state_of([CLUSTER, PRIVATE, settled(CLUSTER, PRIVATE, ingress()), service(), running])
    )
    assert bool(text) == text.endswith("`swarmctl service update --force web`") == is_noted


@pytest.mark.parametrize(
    ("route", "spec", "advice"),
    [
        ("10.0.0.0/9", {"labels": {STACK_LABEL: "shop"}}, "subnet: 10.255.0.0/24"),
        ("10.0.0.0/8", {"ingress": True}, "net -d overlay --ingress --subnet 172.16.255.0/24`"),
        ("10.9.0.0/24", {"driver": Driver(name="overlay", options={"encrypted": ""})}, "encrypted"),
    ],
)
def test_the_note_says_how_to_recreate_a_network(route, spec, advice):
    assert advice in notes(state_of([CLUSTER, node(host_routes=(route,)), network(**spec)]))


def test_two_notes_suggest_different_subnets():
    both = [network(f"net{at}", subnets=[f"10.0.{at}.0/24"]) for at in (1, 2)]
    text = notes(state_of([CLUSTER, PRIVATE, *both]))
    assert (text.count("10.255.0.0/24"), text.count("10.255.1.0/24")) == (1, 1)


def test_a_macvlan_network_may_overlap():
    lan = network(subnets=["10.0.0.0/16"], driver=Driver(name="macvlan"))
    assert notes(state_of([CLUSTER, PRIVATE, lan])) == ""


def test_a_restricted_credential_sees_no_bridges_or_foreign_networks():
    host = node(host_routes=("10.0.0.0/8",), overlapping_bridges=("\x1b", "10.7.0.0/16"))
    state = state_of([CLUSTER, host, network()])
    assert "host: 10.7.0.0/16 (route 10.0.0.0/8)" in notes(state)
    assert notes(FilteredState(state, lambda item: not isinstance(item, Network))) == ""
