"""Which peers may name a client."""

from ipaddress import ip_address, ip_network

import pytest

from common.protocol.network_records import NodeRecord, RouterRecord, record_key
from worker.router import maps
from worker.router.peers import LISTED, REPORTED_SECONDS, Peers, unverified_in

NODE = NodeRecord(
    node_id="n2", number=2, address="10.0.0.2", other_addresses=("10.1.0.2", "fd00::2", "x\ny")
)
RECORDS = {record_key(NODE): NODE}


def peers_of(*trusted, balancers=()):
    peers = Peers()
    peers.update(RouterRecord(trusted_proxies=trusted, proxy_protocol_peers=balancers), RECORDS, ())
    peers.set_bridges([ip_network("172.18.0.0/16"), ip_network("fd01::/64")])
    return peers


def is_listed(peers, address, name=maps.TRUSTED):
    """By the longest prefix, as HAProxy decides."""
    found = [
        (ip_network(key).prefixlen, value)
        for (own, key), value in peers.entries().items()
        if own == name and ip_address(address) in ip_network(key)
    ]
    return bool(found) and max(found)[1] == LISTED


@pytest.mark.parametrize(
    "address",
    ["10.0.0.2", "10.1.0.2", "fd00::2", "172.18.0.3", "fd01::3", "fe80::3", "0.0.0.0"],
)
def test_no_subnet_covers_a_task_or_an_unknown_client(address):
    everything = ("0.0.0.0/0", "::/0", "172.18.0.0/24", "172.18.0.3/32", "fe80::/64", "0.0.0.0/32")
    peers = peers_of(*everything, balancers=everything)
    for name in (maps.TRUSTED, maps.BALANCERS):
        assert not is_listed(peers, address, name)
        assert all(is_listed(peers, one, name) for one in ("10.0.0.3", "127.0.0.1", "::1"))


def test_a_node_is_left_out_of_ipv4_mapped_subnets():
    assert peers_of("::/0").entries()[maps.TRUSTED, "10.0.0.2/32"] != LISTED


def test_an_exact_address_of_a_node_counts_only_in_its_list():
    peers = peers_of("10.0.0.0/8", "10.0.0.2/32", balancers=("10.0.0.0/8",))
    assert is_listed(peers, "10.0.0.2")
    assert not is_listed(peers, "10.1.0.2")
    assert not is_listed(peers, "10.0.0.2", maps.BALANCERS)


def test_only_a_node_in_a_listed_subnet_costs_anything():
    assert (peers_of().entries(), peers_of().is_in_use) == ({}, False)
    settings, peers = RouterRecord(trusted_proxies=("10.0.0.0/8",)), peers_of("10.0.0.0/8")
    before, other = peers.entries(), NodeRecord(node_id="n3", number=3, address="192.0.2.3")
    peers.update(settings, RECORDS | {record_key(other): other}, [record_key(other), *RECORDS])
    assert peers.entries() is before
    peers.update(settings, {}, RECORDS)
    assert is_listed(peers, "10.0.0.2")


def test_the_log_names_only_what_a_list_would_have_covered():
    assert peers_of("192.0.2.0/24", "10.0.0.2/32").left_out() == []
    found = peers_of("10.0.0.0/24", balancers=("172.18.0.3/32",)).left_out()
    assert found == ["10.0.0.2/32", "172.18.0.0/16"]


def test_a_list_has_only_subnets():
    with pytest.raises(ValueError, match="invalid address"):
        peers_of(balancers=("10.0.0.0/8; shutdown",))


@pytest.mark.parametrize(
    ("listed", "unverified"),
    [
        ("192.0.2.0/24", []),
        ("10.0.0.0/24", ["10.0.0.2/32"]),
        ("172.16.0.0/12", ["172.18.0.0/16"]),
        ("172.18.0.3/32", ["172.18.0.3/32"]),
        ("::ffff:172.18.0.3/128", ["172.18.0.0/16"]),
    ],
)
def test_only_what_is_cut_out_of_a_list_is_unverified(listed, unverified):
    assert [value for value in peers_of(listed).entries().values() if "/" in value] == unverified


def test_an_unverified_proxy_is_reported_for_an_hour():
    listing = "0x1 drained 1\n0x2 10.0.0.2/32 100\n0x3 fd01::/64 101\n"
    assert unverified_in(listing, 100 + REPORTED_SECONDS) == ("fd01::/64",)
