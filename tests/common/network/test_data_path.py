"""Addresses that follow from others."""

import ipaddress

from common.network.data_path import stand_in, stand_in_text, stand_ins


def test_a_stand_in_keeps_what_tells_it_from_others_and_is_nobodys() -> None:
    for own, expected in (
        ("10.0.0.7", "250.0.0.7"),
        ("172.20.1.2", "252.20.1.2"),
        ("192.168.0.9", "240.168.0.9"),
    ):
        found = stand_in(ipaddress.IPv4Address(own))
        assert str(found) == stand_in_text(own) == expected
        assert found.is_reserved


def test_the_stand_ins_of_a_subnet_are_one() -> None:
    assert str(stand_ins(ipaddress.IPv4Network("10.4.0.0/15"))) == "250.4.0.0/15"
