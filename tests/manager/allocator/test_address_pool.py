import ipaddress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from common.model.network import IpamConfig
from manager.allocator.address_pool import AddressPool, TakenError


def pool(subnet: str = "10.9.0.0/29", ip_range: str = "") -> AddressPool:
    return AddressPool(IpamConfig(subnet=subnet, gateway="10.9.0.1", ip_range=ip_range))


def drained(of: AddressPool) -> list[str]:
    found = []
    while (given_ := of.give()) is not None:
        found.append(str(given_))
    return found


def address(text: str) -> ipaddress.IPv4Address:
    return ipaddress.IPv4Address(text)


def test_gives_all_but_the_subnets_own_its_gateway_and_broadcast() -> None:
    assert drained(pool()) == [f"10.9.0.{number}/29" for number in range(2, 7)]


def test_gives_of_the_range_only() -> None:
    assert drained(pool(ip_range="10.9.0.4/31")) == ["10.9.0.4/29", "10.9.0.5/29"]


def test_what_is_given_back_comes_last_in_the_order_of_its_return() -> None:
    of = pool()
    of.give()
    of.give()
    of.release(address("10.9.0.3"))
    of.release(address("10.9.0.2"))
    assert [text[5:] for text in drained(of)] == ["0.4/29", "0.5/29", "0.6/29", "0.3/29", "0.2/29"]


def test_begins_after_the_highest_that_is_taken() -> None:
    of = pool()
    of.hold(address("10.9.0.4"))
    of.begin_after(of.taken)
    assert [text[5:] for text in drained(of)] == ["0.5/29", "0.6/29", "0.2/29", "0.3/29"]


CANNOT = {
    "10.9.0.1": "address 10.9.0.1 is reserved on its network, as the gateway or an auxiliary address",
    "10.9.0.7": "address 10.9.0.7 is not an assignable address of subnet 10.9.0.0/29",
    "10.9.1.1": "address 10.9.1.1 is not an assignable address of subnet 10.9.0.0/29",
    "10.9.0.2": "address 10.9.0.2 is already in use on its network",
}


@pytest.mark.parametrize("requested", CANNOT)
def test_what_cannot_be_taken(requested: str) -> None:
    of = pool()
    of.give()
    with pytest.raises(TakenError) as caught:
        of.take(address(requested))
    assert str(caught.value) == CANNOT[requested]


def test_who_was_given_one_twice_before_there_was_this_book_lets_go_of_it_twice() -> None:
    of = pool()
    of.hold(address("10.9.0.2"))
    of.hold(address("10.9.0.2"))
    of.release(address("10.9.0.2"))
    assert "10.9.0.2/29" not in drained(of)


@given(st.lists(st.integers(0, 9), max_size=200))
def test_an_address_rests_while_there_are_others(steps: list[int]) -> None:
    of, held, rests = pool("10.9.0.0/28"), list[ipaddress.IPv4Address](), list[str]()
    for step in steps:
        if step < 4 and held:
            gone = held.pop(step % len(held))
            of.release(gone)
            rests.append(str(gone))
        elif (given_ := of.give()) is not None:
            assert given_.ip not in held
            held.append(address(str(given_.ip)))
            if str(given_.ip) in rests:
                assert rests.pop(0) == str(given_.ip)
    assert len(set(held)) == len(held)
