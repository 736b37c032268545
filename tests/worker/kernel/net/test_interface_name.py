"""An interface's name is one in every language that it is written in."""

import re
import shlex

import pytest
from hypothesis import given
from hypothesis import strategies as st

from common.errors import InvalidInputError
from worker.kernel.net.interface_name import check_interface_name, in_nft, is_interface_name

NAMES = {
    "br-1a2b3c": True,
    "eth0.50": True,
    "veth1@if2": True,
    "br+x": True,
    "brücke": True,
    "a" * 15: True,
    "a" * 16: False,
    "ü" * 8: False,
    "": False,
    ".": False,
    "..": False,
    "a/b": False,
    "a b": False,
    "a\nb": False,
    "x%d": False,
    "br*": False,
    'a" drop "b': False,
    "a:b": False,
}


@pytest.mark.parametrize("name", NAMES)
def test_names(name: str) -> None:
    assert is_interface_name(name) == NAMES[name]


def test_says_what_a_name_may_have() -> None:
    with pytest.raises(InvalidInputError, match="'x%d' is not a valid interface name"):
        check_interface_name("x%d")


@given(st.text(max_size=20) | st.text("ab.\"*%'<&\\ \n/-+", max_size=15))
def test_what_is_written_is_what_is_read(name: str) -> None:
    try:
        written = in_nft(name)
    except InvalidInputError:
        return
    assert re.findall(r'"([^"]*)"', written) == [name]
    assert shlex.split(f"-i {name} -j") == ["-i", name, "-j"]  # as iptables-restore reads
    assert not set(name) & set("*%/:<>&'")
