"""The choice of a path and of an endpoint."""

import itertools
import random
from collections.abc import Callable, Iterable
from dataclasses import replace

import pytest

from common.network.data_path import NODE_NUMBER_MAX
from common.protocol.network_records import NodeRecord
from worker.kernel.net.wireguard import Endpoint, PeerState
from worker.network.encryption.paths import (
    MONITORED_MAX,
    EndpointSearch,
    Paths,
    chosen_relays,
    monitored_nodes,
)
from worker.network.encryption.relay import ALIASES, alias_subnet, device_subnet, split_alias


def node(number: int, *, is_home: bool = False) -> NodeRecord:
    return NodeRecord(
        node_id=f"n{number}",
        number=number,
        address="a",
        endpoints=("a", "b"),
        is_relay=number < 3,
        is_outgoing_only=is_home,
    )


OWN, PEER = node(4, is_home=True), node(5)
SUBNETS = {"0": device_subnet(0), "i": device_subnet(1), "1": alias_subnet(1), "2": alias_subnet(2)}


def choices(rounds: Iterable[str], arrives: Callable[[], bool] = lambda: True) -> str:
    """Each round lists the working paths, fastest first: 0 is direct, and 1 and 2 are relays."""
    paths, chosen = Paths(PEER), ""
    paths.follow(PEER, (1, 2))
    for count, working in enumerate(rounds):
        pinged = {address for address in paths.begin_round(OWN, count, 0) if arrives()}
        addresses = (str(SUBNETS[name][PEER.number]) for name in working)
        paths.end_round(
            {address: at for at, address in enumerate(addresses) if address in pinged}, 0
        )
        chosen += str(paths.relay)
    return chosen


CHOICES = {
    "a direct path is preferred to a faster relay": ("120 120 120", "000"),
    "one lost round changes nothing": ("012 12 012 12 012", "00000"),
    "the fastest relay takes over": ("012 21 21", "002"),
    "a working relay stays": ("12 12 21 21 21", "01111"),
    "a dead relay is replaced": ("12 12 12 2 2", "01112"),
    "nothing changes while nothing works": ("1 1 i i i", "01111"),
    "the idle device does not count": ("i1 i1", "01"),
    "a direct path has to last": ("1 1 1 1 1 01 01 01 01", "011111110"),
    "unless the relay has failed": ("1 1 0 0", "0110"),
}


@pytest.mark.parametrize(("rounds", "expected"), CHOICES.values(), ids=CHOICES)
def test_the_choice(rounds: str, expected: str) -> None:
    assert choices(rounds.split()) == expected


def test_a_direct_path_that_keeps_failing_is_no_longer_used() -> None:
    assert set(choices((["01"] * 20 + ["1"] * 5) * 20)[100:]) == {"1"}


@pytest.mark.parametrize("seed", range(3))
def test_loss_rarely_changes_the_path(seed: int) -> None:
    rng = random.Random(seed)
    assert choices(["012"] * 3600, lambda: rng.random() > 0.05).count("0") > 3550


def test_a_demoted_relay_is_left_at_once() -> None:
    paths = Paths(PEER, relay=1)
    paths.follow(PEER, (2,))
    assert paths.relay == 2


def attempts(
    search: EndpointSearch, own: NodeRecord, peer: NodeRecord, received: int, steps: int
) -> str:
    """The address tried in each step. The learned one is L."""
    state, tried = PeerState(endpoint=Endpoint("L", 9), received_bytes=received), ""
    for _ in range(steps):
        if endpoint := search.step(own, peer, state):
            state = PeerState(endpoint=endpoint)
        tried += endpoint.address if endpoint else "."
    return tried


SEARCHES = {
    "endpoints take turns, later slowly": (OWN, PEER, 0, ".a.b" * 6 + "....a....b"),
    "a worker calls a manager at once": (OWN, node(1), 92, ".LaLbLaLb"),
    "a manager waits for a worker to roam": (node(1), OWN, 92, ".....L.a.b.L"),
    "a node without endpoints is not called": (OWN, replace(PEER, endpoints=()), 0, "...."),
}


@pytest.mark.parametrize(("own", "peer", "received", "expected"), SEARCHES.values(), ids=SEARCHES)
def test_the_search(own: NodeRecord, peer: NodeRecord, received: int, expected: str) -> None:
    assert attempts(EndpointSearch(7), own, peer, received, len(expected)) == expected


def test_a_new_address_is_tried_first() -> None:
    paths, moved = Paths(PEER), replace(PEER, endpoints=("a", "c"))
    paths.follow(moved, ())
    assert attempts(paths.searches[0], OWN, moved, 92, 2) == ".c"


def test_a_peer_whose_packets_arrive_is_left_alone() -> None:
    search = EndpointSearch(7, ["c"])
    assert not any(
        search.step(OWN, node(1), PeerState(received_bytes=size)) for size in range(1, 50)
    )


def test_in_a_large_swarm_the_cost_is_bounded_and_nat_is_relayed() -> None:
    others = [node(number, is_home=number == 900) for number in range(1, 1001) if number != 4]
    monitored = {found.number: Paths(found) for found in monitored_nodes(OWN, others)}
    assert (len(monitored), list(monitored)[:3]) == (MONITORED_MAX, [1, 2, 900])
    assert chosen_relays(node(4), others, monitored, 0) == {}
    monitored[1].direct[0].misses = 2
    expected = {other.number: 2 for other in others if other.number not in monitored}
    assert chosen_relays(OWN, others, monitored, 0) == expected


def test_aliases_are_distinct_unicast_addresses() -> None:
    for relay, number in itertools.product((1, NODE_NUMBER_MAX), repeat=2):
        alias = alias_subnet(relay)[number]
        assert alias in ALIASES
        assert alias < device_subnet(0)[0]
        assert split_alias(str(alias)) == (relay, number)
