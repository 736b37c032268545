"""Which options of networks' drivers are taken, and which have an effect."""

import pytest

from common.errors import InvalidInputError, NotImplementedHereError, SwarmdError
from common.network.driver_options import host_binding, ignored_options, is_on

BRIDGE = "com.docker.network.bridge."
TAKEN: dict[str, tuple[str, dict[str, str], list[str]]] = {
    "known ones": ("bridge", {f"{BRIDGE}name": "br0", "com.docker.network.driver.mtu": "1400"}, []),
    "of a version of IP": ("overlay", {"com.docker.network.enable_ipv6": "true"}, []),
    "what is so anyway": (
        "bridge",
        {f"{BRIDGE}gateway_mode_ipv4": "nat", f"{BRIDGE}inhibit_ipv4": "False"},
        [],
    ),
    "a user's own": ("overlay", {"com.example.team": "a", "color": "red"}, ["color", "com.example.team"]),
    "a VXLAN id": ("overlay", {"com.docker.network.driver.overlay.vxlanid_list": "4097"}, []),
    "the default bridge's": ("bridge", {f"{BRIDGE}default_bridge": "true"}, [f"{BRIDGE}default_bridge"]),
    "of a driver that there is not": ("weave", {"encrypted": ""}, ["encrypted"]),
}  # fmt: skip
REFUSED: dict[str, tuple[str, dict[str, str], type[SwarmdError], str]] = {
    "another way for packets": (
        "bridge",
        {f"{BRIDGE}gateway_mode_ipv4": "isolated"},
        NotImplementedHereError,
        "gateway_mode_ipv4 with value 'isolated' is not supported by driver bridge",
    ),
    "what only another driver heeds": (
        "overlay",
        {f"{BRIDGE}enable_icc": "false"},
        NotImplementedHereError,
        "enable_icc with value 'false' is not supported by driver overlay",
    ),
    "a misspelt one": (
        "overlay",
        {"encrpyted": ""},
        InvalidInputError,
        "unknown option encrpyted for driver overlay (did you mean encrypted?)",
    ),
}


@pytest.mark.parametrize(("driver", "options", "ignored"), TAKEN.values(), ids=TAKEN)
def test_takes(driver: str, options: dict[str, str], ignored: list[str]) -> None:
    assert ignored_options(driver, options) == ignored


@pytest.mark.parametrize(("driver", "options", "error", "words"), REFUSED.values(), ids=REFUSED)
def test_refuses(
    driver: str, options: dict[str, str], error: type[SwarmdError], words: str
) -> None:
    with pytest.raises(error) as caught:
        ignored_options(driver, options)
    assert words in str(caught.value)


def test_what_they_say() -> None:
    assert is_on({}, f"{BRIDGE}enable_icc")
    assert not is_on({f"{BRIDGE}enable_icc": "False"}, f"{BRIDGE}enable_icc")
    addresses = {"": "", "0.0.0.0": "", "127.0.0.1": "127.0.0.1"}
    for given, expected in addresses.items():
        assert host_binding({f"{BRIDGE}host_binding_ipv4": given}) == expected
