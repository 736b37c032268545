"""An address is what the kernel and nftables read as one."""

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from common.network.addresses import ip_address, ip_interface, ip_network

ZONES = {
    "where none may be": ("fe80::1%eth0", False),
    "any text": ("fe80::1%a } ; drop", True),
    "of an address that needs none": ("2001:db8::1%eth0", True),
    "of IPv4": ("192.0.2.1%eth0", True),
}


@pytest.mark.parametrize(("text", "may_have_zone"), ZONES.values(), ids=ZONES)
def test_refuses_a_zone(text: str, may_have_zone: bool) -> None:
    with pytest.raises(ValueError, match=r"zone|not appear"):
        ip_address(text, may_have_zone=may_have_zone)


def test_a_link_local_address_may_have_one() -> None:
    assert str(ip_address("fe80::1%eth0", may_have_zone=True)) == "fe80::1%eth0"


@given(
    st.ip_addresses().map(str),
    st.sampled_from(["", "/24", "/64"]),
    st.just("") | st.text(max_size=9).map("%{}".format),
)
def test_what_is_written_has_no_other_text(address: str, prefix: str, zone: str) -> None:
    for read in (ip_address, ip_interface, lambda text: ip_network(text, strict=False)):
        try:
            written = str(read(f"{address}{zone}{prefix}"))
        except ValueError:
            continue
        assert re.fullmatch("[0-9a-f.:/]+", written)
