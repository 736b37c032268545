import ipaddress
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from common.model.network import IpamConfig, IpamOptions, NetworkSpec
from manager.allocator.subnets import (
    Pools,
    SubnetsError,
    allocate_subnets,
    check_ipam,
    subnet_conflict,
    ula_prefix,
)
from manager.store.taken import Taken, in_use
from tests.support.builders import network

POOLS = Pools(cluster_id="c", pools=("10.0.0.0/8",), subnet_size=24)
ULA = ula_prefix("c")


def asking(*configs: IpamConfig, **spec: Any) -> NetworkSpec:
    return NetworkSpec(name="new", ipam=IpamOptions(configs=configs), **spec)


def taken(*subnets: str) -> Taken:
    return Taken(in_use(network("old", subnets=subnets)))


def given_for(spec: NetworkSpec, *others: str, pools: Pools = POOLS) -> list[tuple[str, str]]:
    had = taken(*others)
    return [(config.subnet, config.gateway) for config in allocate_subnets(spec, pools, had, had)]


def test_a_network_that_asks_for_nothing_gets_the_first_subnet_that_is_free() -> None:
    assert given_for(asking()) == [("10.0.0.0/24", "10.0.0.1")]
    assert given_for(asking(), "10.0.0.0/24") == [("10.0.1.0/24", "10.0.1.1")]
    assert given_for(asking(), "10.0.0.0/30", "10.0.2.0/24") == [("10.0.1.0/24", "10.0.1.1")]


def test_with_ipv6_there_is_one_of_the_clusters_own_prefix_too() -> None:
    both = given_for(asking(ipv6_enabled=True))
    first = next(ULA.subnets(new_prefix=64))
    assert both == [("10.0.0.0/24", "10.0.0.1"), (str(first), str(first[1]))]
    assert ULA.subnet_of(ipaddress.IPv6Network("fd00::/8"))
    only = given_for(asking(ipv4_enabled=False, ipv6_enabled=True))
    assert only == both[1:]


def test_what_is_asked_for_is_given_and_the_rest_added() -> None:
    config = IpamConfig(subnet="192.168.0.0/16", gateway="192.168.9.9")
    assert given_for(asking(config)) == [("192.168.0.0/16", "192.168.9.9")]
    kept = IpamConfig(subnet="192.168.0.0/16", auxiliary_addresses={"router": "192.168.0.1"})
    assert given_for(asking(kept)) == [("192.168.0.0/16", "192.168.0.2")]
    of_ipv6 = given_for(asking(IpamConfig(subnet="fd00::/64"), ipv6_enabled=True))
    assert of_ipv6 == [("fd00::/64", "fd00::1"), ("10.0.0.0/24", "10.0.0.1")]


def test_the_next_pool_is_used_when_one_is_full() -> None:
    pools = replace(POOLS, pools=("10.1.0.0/24", "10.2.0.0/16"))
    assert given_for(asking(), "10.1.0.0/24", pools=pools) == [("10.2.0.0/24", "10.2.0.1")]


CANNOT: dict[str, tuple[NetworkSpec, str]] = {
    "an overlap": (
        asking(IpamConfig(subnet="10.0.0.0/16")),
        "subnet 10.0.0.0/16 overlaps with 10.0.0.0/24 of network old",
    ),
    "no family": (asking(ipv4_enabled=False), "IPv4 or IPv6 must be enabled"),
    "no subnet": (asking(IpamConfig(subnet="10.1")), "invalid subnet 10.1: "),
    "host bits": (asking(IpamConfig(subnet="10.1.0.1/24")), "invalid subnet 10.1.0.1/24: "),
    "too small": (
        asking(IpamConfig(subnet="10.1.0.0/31")),
        "subnet 10.1.0.0/31 is too small for a network",
    ),
    "of loopback": (
        asking(IpamConfig(subnet="127.1.0.0/24")),
        "subnet 127.1.0.0/24 has no addresses that can be assigned to containers",
    ),
    "of multicast": (
        asking(IpamConfig(subnet="224.1.0.0/24")),
        "subnet 224.1.0.0/24 has no addresses that can be assigned to containers",
    ),
    "a gateway without a subnet": (
        asking(IpamConfig(gateway="10.1.0.1")),
        "a gateway, IP range or auxiliary address requires a subnet",
    ),
    "a gateway elsewhere": (
        asking(IpamConfig(subnet="10.1.0.0/24", gateway="10.2.0.1")),
        "gateway 10.2.0.1 is not in subnet 10.1.0.0/24",
    ),
    "an auxiliary address elsewhere": (
        asking(IpamConfig(subnet="10.1.0.0/24", auxiliary_addresses={"router": "10.2.0.1"})),
        "auxiliary address router 10.2.0.1 is not in subnet 10.1.0.0/24",
    ),
    "a range elsewhere": (
        asking(IpamConfig(subnet="10.1.0.0/24", ip_range="10.2.0.0/25")),
        "range 10.2.0.0/25 is not within subnet 10.1.0.0/24",
    ),
    "IPv6 unasked": (
        asking(IpamConfig(subnet="fd00::/64")),
        "subnet fd00::/64 requires IPv6 to be enabled",
    ),
    "twice the same": (
        asking(IpamConfig(subnet="10.1.0.0/24"), IpamConfig(subnet="10.1.0.0/16")),
        "subnet 10.1.0.0/16 overlaps with 10.1.0.0/24 of the same network",
    ),
    "too many": (asking(*[IpamConfig()] * 33), "a network can have at most 32 subnets"),
}


@pytest.mark.parametrize("case", CANNOT)
def test_what_cannot_be(case: str) -> None:
    spec, text = CANNOT[case]
    with pytest.raises(SubnetsError) as caught:
        given_for(spec, "10.0.0.0/24")
    assert str(caught.value).startswith(text)


def test_full_pools_are_named() -> None:
    pools = replace(POOLS, pools=("10.1.0.0/24",))
    with pytest.raises(SubnetsError, match=r"no free IPv4 subnet .* \(10\.1\.0\.0/24\)$"):
        given_for(asking(), "10.1.0.0/24", pools=pools)


def test_a_conflict_is_found_also_with_a_network_that_has_nothing_yet() -> None:
    requested = asking(IpamConfig(subnet="10.1.0.0/24"))
    waiting = replace(network("old", subnets=()), spec=replace(requested, name="old"))
    expected = "subnet 10.1.0.0/24 overlaps with 10.1.0.0/24 of network old"
    assert subnet_conflict(requested, Taken(in_use(waiting))) == expected
    assert subnet_conflict(requested, Taken()) is None
    check_ipam(requested)


@given(st.lists(st.integers(20, 28), min_size=1, max_size=30))
def test_subnets_given_one_after_another_never_overlap(sizes: list[int]) -> None:
    had: list[ipaddress.IPv4Network] = []
    for size in sizes:
        pools = replace(POOLS, subnet_size=size)
        [(subnet, _)] = given_for(asking(), *map(str, had), pools=pools)
        new = ipaddress.IPv4Network(subnet)
        assert not any(new.overlaps(other) for other in had)
        had.append(new)
