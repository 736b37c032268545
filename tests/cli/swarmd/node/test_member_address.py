"""Where a node is to be reached, by what the user has said."""

import random
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, cast

import pytest

from cli.swarmd.local_api import LocalApi
from cli.swarmd.node.member import MemberDependencies
from cli.swarmd.node.member_address import new_membership, readdressed, with_new_address
from cli.swarmd.node.state_directory import Membership
from common.errors import InvalidInputError
from common.events import EventLog
from manager.api.parse.cluster_spec import parse_address_request, parse_init_request
from tests.support.fake_clock import FakeClock


async def own() -> Mapping[str, Sequence[str]]:
    return {"eth0": ["192.0.2.1"], "eth1": ["198.51.100.1"]}


def deps() -> MemberDependencies:
    clock = FakeClock()
    return MemberDependencies(
        data_root=Path("unused"),
        worker=cast("Any", None),
        api=LocalApi(),
        addresses=own,
        events=EventLog(clock),
        clock=clock,
        rng=random.Random(1),
    )


@pytest.mark.parametrize(
    ("said", "address", "data_path_address"),
    [
        ({"AdvertiseAddr": "192.0.2.1"}, "192.0.2.1", "192.0.2.1"),
        ({"AdvertiseAddr": "eth0", "DataPathAddr": "eth1"}, "192.0.2.1", "198.51.100.1"),
        ({"AdvertiseAddr": "203.0.113.9"}, "203.0.113.9", "203.0.113.9"),
    ],
)
async def test_the_data_path_is_where_it_was_said_else_where_the_node_is_advertised(
    said: Mapping[str, str], address: str, data_path_address: str
) -> None:
    placed = await new_membership(deps(), parse_init_request(said), "c", "n")
    assert (placed.address, placed.data_path_address) == (address, data_path_address)


async def test_a_node_that_moves_keeps_what_is_not_said_anew() -> None:
    first = parse_init_request({"AdvertiseAddr": "eth0", "DataPathAddr": "eth1"})
    before = await new_membership(deps(), first, "c", "n")
    assert await with_new_address(deps(), before, parse_init_request({})) == before
    after = await with_new_address(deps(), before, parse_init_request({"DataPathAddr": "eth0"}))
    assert (after.address, after.data_path_address) == ("192.0.2.1", "192.0.2.1")


async def test_a_forced_cluster_applies_a_listen_address() -> None:
    first = parse_init_request({"AdvertiseAddr": "eth0", "DataPathAddr": "eth1"})
    before = await new_membership(deps(), first, "c", "n")
    after = await with_new_address(deps(), before, parse_init_request({"ListenAddr": "eth0:2400"}))
    assert (after.listen_host, after.listen_port, after.port) == ("192.0.2.1", 2400, 2400)
    assert (after.address, after.data_path_address) == (before.address, before.data_path_address)


async def test_the_default_listen_address_covers_an_ipv6_address() -> None:
    async def new(**body: str) -> Membership:
        return await new_membership(deps(), parse_init_request(body), "c", "n")

    ipv4, ipv6 = await new(AdvertiseAddr="eth0"), {"AdvertiseAddr": "2001:db8::1"}
    assert ipv4.listen_host == "0.0.0.0"
    assert (await new(**ipv6)).listen_host == "::"
    assert (await new(**ipv6, ListenAddr="eth0")).listen_host == "192.0.2.1"
    assert readdressed(ipv4, parse_address_request(ipv6), await own()).listen_host == "::"
    assert (await with_new_address(deps(), ipv4, parse_init_request(ipv6))).listen_host == "::"


FIRST = Membership(
    node_id="n",
    address="192.0.2.9",
    port=2377,
    listen_host="192.0.2.9",
    listen_port=2377,
    data_path_address="192.0.2.9",
)
PRIVATE = replace(FIRST, data_path_address="198.51.100.1")
SET = {
    "what was the advertised address changes with it": (
        FIRST,
        {"AdvertiseAddr": "eth0"},
        {"address": "192.0.2.1", "listen_host": "192.0.2.1", "data_path_address": "192.0.2.1"},
    ),
    "a separate data path stays, and nothing listens at a NAT address": (
        PRIVATE,
        {"AdvertiseAddr": "203.0.113.9:2400"},
        {"address": "203.0.113.9", "port": 2400},
    ),
    "the data path alone": (FIRST, {"DataPathAddr": "eth1"}, {"data_path_address": "198.51.100.1"}),
    "the advertised port follows the listener's": (
        FIRST,
        {"ListenAddr": "0.0.0.0:2400"},
        {"listen_host": "0.0.0.0", "listen_port": 2400, "port": 2400},
    ),
}


@pytest.mark.parametrize(("before", "body", "changes"), SET.values(), ids=SET)
async def test_set_address(before: Membership, body: object, changes: dict[str, Any]) -> None:
    assert readdressed(before, parse_address_request(body), await own()) == replace(
        before, **changes
    )


@pytest.mark.parametrize(
    "body",
    [
        {},
        {"ListenAddr": "203.0.113.9"},
        {"AdvertiseAddr": "224.0.0.1"},
        {"AdvertiseAddr": "example.com"},
        {"DataPathAddr": "fe80::1%eth0"},
        {"Managers": ["a/b"]},
        {"Managers": "192.0.2.1"},
    ],
)
async def test_set_address_refuses(body: object) -> None:
    with pytest.raises(InvalidInputError):
        readdressed(FIRST, parse_address_request(body), await own())
