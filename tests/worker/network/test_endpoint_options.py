"""What a container may ask of its own interface on a network."""

import pytest

from common.errors import InvalidInputError
from common.network.driver_options import IFNAME_OPTION, SYSCTLS_OPTION
from worker.network.attachment import Join
from worker.network.endpoint_options import (
    check_options,
    interface_name,
    link_local_addresses,
)

GOOD = {
    "nothing": {},
    "an option of another driver": {"com.example.x": "1"},
    "a name": {IFNAME_OPTION: "web0"},
    "a setting": {SYSCTLS_OPTION: "net.ipv4.conf.IFNAME.log_martians=1"},
    "settings as docker's client sends them": {
        SYSCTLS_OPTION: "net.ipv6.conf.ifname.accept_ra=0,net.ipv4.neigh.ifname.gc_stale_time=60"
    },
}
BAD = {
    "the loopback's name": {IFNAME_OPTION: "lo"},
    "a name that is too long": {IFNAME_OPTION: "interface-number-1"},
    "a path": {IFNAME_OPTION: "../all"},
    "a setting of all interfaces": {SYSCTLS_OPTION: "net.ipv4.conf.all.forwarding=1"},
    "a setting of the whole network": {SYSCTLS_OPTION: "net.ipv4.ip_forward=1"},
    "a setting that climbs": {SYSCTLS_OPTION: "net.ipv4.conf.IFNAME.../../ip_forward=1"},
    "a setting without a value": {SYSCTLS_OPTION: "net.ipv4.conf.IFNAME.log_martians"},
}


@pytest.mark.parametrize("options", GOOD.values(), ids=GOOD)
def test_takes(options: dict[str, str]) -> None:
    check_options(options)


@pytest.mark.parametrize("options", BAD.values(), ids=BAD)
def test_refuses(options: dict[str, str]) -> None:
    with pytest.raises(InvalidInputError):
        check_options(options)


def test_an_interface_is_called_as_asked_or_by_its_number() -> None:
    assert interface_name(Join(network_id="a"), "eth1") == "eth1"
    named = Join(network_id="a", driver_opts={IFNAME_OPTION: "web0"})
    assert interface_name(named, "eth1") == "web0"


def test_link_local_addresses() -> None:
    assert link_local_addresses(["169.254.8.8", "fe80::8", "169.254.8.8"]) == (
        "169.254.8.8",
        "fe80::8",
    )
    for texts in (["10.0.0.1"], ["x"], [f"169.254.8.{number}" for number in range(17)]):
        with pytest.raises(InvalidInputError, match="link-local"):
            link_local_addresses(texts)
