"""Where a node is to be reached, by what the user has said."""

import random
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, cast

import pytest

from cli.swarmd.local_api import LocalApi
from cli.swarmd.node.member import MemberDependencies
from cli.swarmd.node.member_address import new_membership, with_new_address
from common.errors import InvalidInputError
from common.events import EventLog
from manager.api.parse.cluster_spec import parse_init_request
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
    ],
)
async def test_the_data_path_is_where_it_was_said_else_where_the_node_is_advertised(
    said: Mapping[str, str], address: str, data_path_address: str
) -> None:
    placed = await new_membership(deps(), parse_init_request(said), "c", "n")
    assert (placed.address, placed.data_path_address) == (address, data_path_address)


async def test_an_address_that_this_machine_does_not_have_is_refused() -> None:
    asked = parse_init_request({"AdvertiseAddr": "eth0", "DataPathAddr": "203.0.113.9"})
    with pytest.raises(InvalidInputError):
        await new_membership(deps(), asked, "c", "n")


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
