import dataclasses
import ipaddress

import pytest

from common.errors import (
    ConflictError,
    ForbiddenError,
    InvalidInputError,
    NotFoundError,
    NotImplementedHereError,
    SwarmdError,
)
from common.model.container_spec import Driver
from common.model.network import IpamConfig, IpamOptions, Network, NetworkSpec
from common.network.addresses import AddressPool
from worker.network.ipam import own_subnet6
from worker.network.local_plan import (
    NETWORKS_MAX,
    UsedOnHost,
    mtu_of,
    plan,
    subnets_of,
    vlan_of,
)
from worker.network.network_table import NetworkTable, bridge_name

ID = "c" * 64
POOLS = [AddressPool("10.1.0.0/16", 24)]


def network(
    *configs: IpamConfig,
    name: str = "web",
    driver: str = "bridge",
    options: dict[str, str] | None = None,
    **more: bool,
) -> Network:
    spec = NetworkSpec(
        name=name,
        driver=Driver(name=driver, options=options or {}),
        ipam=IpamOptions(configs=configs),
    )
    return Network(id=ID, spec=dataclasses.replace(spec, **more))  # type: ignore[arg-type]


def host(*others: Network, taken: str = "") -> UsedOnHost:
    reached = [ipaddress.ip_network(taken)] if taken else []
    return UsedOnHost(others=NetworkTable(others), taken=reached, pools=POOLS)


OTHER = dataclasses.replace(
    plan(network(IpamConfig(subnet="10.1.0.0/24"), name="other"), host()), id="d" * 64
)


def config(subnet: str, gateway: str = "", ip_range: str = "", **auxiliary: str) -> IpamConfig:
    return IpamConfig(
        subnet=subnet, gateway=gateway, ip_range=ip_range, auxiliary_addresses=auxiliary
    )


SUBNETS: dict[str, tuple[Network, list[IpamConfig]]] = {
    "of the pools, beside others and what the host reaches": (
        network(),
        [config("10.1.2.0/24", "10.1.2.1")],
    ),
    "as asked": (network(config("10.9.0.0/24")), [config("10.9.0.0/24", "10.9.0.1")]),
    "as asked, although the host reaches it": (
        network(config("10.1.1.0/24")),
        [config("10.1.1.0/24", "10.1.1.1")],
    ),
    "with a gateway": (
        network(config("10.9.0.0/24", "10.9.0.9")),
        [config("10.9.0.0/24", "10.9.0.9")],
    ),
    "the gateway is the range's first, and nobody else's": (
        network(config("10.9.0.0/24", "", "10.9.0.64/26", host="10.9.0.64")),
        [config("10.9.0.0/24", "10.9.0.65", "10.9.0.64/26", host="10.9.0.64")],
    ),
    "of IPv6, own": (
        network(ipv4_enabled=False, ipv6_enabled=True),
        [config(str(own_subnet6(ID)), str(own_subnet6(ID)[1]))],
    ),
    "of both": (
        network(config("fd00::/64"), ipv6_enabled=True),
        [config("10.1.2.0/24", "10.1.2.1"), config("fd00::/64", "fd00::1")],
    ),
}


@pytest.mark.parametrize(("asked", "expected"), SUBNETS.values(), ids=SUBNETS)
def test_which_subnets(asked: Network, expected: list[IpamConfig]) -> None:
    planned = plan(asked, host(OTHER, taken="10.1.1.0/24"))
    assert list(planned.subnets) == expected
    assert [str(found.gateway) for found in subnets_of(planned)] == [
        one.gateway for one in expected
    ]


REFUSALS: dict[str, tuple[Network, type[SwarmdError], str]] = {
    "a name twice": (
        network(name="other"),
        ConflictError,
        "network with name other already exists",
    ),
    "a bridge twice": (
        network(options={"com.docker.network.bridge.name": f"br-{'d' * 12}"}),
        ConflictError,
        "networks have same bridge name",
    ),
    "an overlap": (
        network(config("10.1.0.128/25")),
        ForbiddenError,
        "Pool overlaps with other one",
    ),
    "host bits": (network(config("10.9.0.1/24")), InvalidInputError, "it should be 10.9.0.0/24"),
    "no subnet": (network(config("10.9/24")), InvalidInputError, "invalid subnet 10.9/24"),
    "too small": (network(config("10.9.0.0/31")), InvalidInputError, "is too small"),
    "of loopback": (
        network(config("127.1.0.0/24")),
        InvalidInputError,
        "has no usable container addresses",
    ),
    "a gateway without a subnet": (
        network(config("", "10.9.0.1")),
        InvalidInputError,
        "requires a subnet",
    ),
    "a gateway of elsewhere": (
        network(config("10.9.0.0/24", "10.8.0.1")),
        InvalidInputError,
        "invalid gateway 10.8.0.1",
    ),
    "a range of elsewhere": (
        network(config("10.9.0.0/24", "", "10.8.0.0/28")),
        InvalidInputError,
        "invalid ip-range 10.8.0.0/28",
    ),
    "an auxiliary address of elsewhere": (
        network(config("10.9.0.0/24", router="10.8.0.1")),
        InvalidInputError,
        "invalid router 10.8.0.1",
    ),
    "IPv6 unasked": (
        network(config("fd00::/64")),
        InvalidInputError,
        "is IPv6, which is not enabled",
    ),
    "two of one kind": (
        network(config("10.9.0.0/24"), config("10.8.0.0/24")),
        NotImplementedHereError,
        "multiple IPv4 subnets",
    ),
    "neither": (network(ipv4_enabled=False), InvalidInputError, "IPv4 or IPv6 must be enabled"),
    "a driver": (network(driver="weave"), NotImplementedHereError, "could not find plugin weave"),
    "an address of the host": (
        network(options={"com.docker.network.bridge.host_binding_ipv4": "::1"}),
        InvalidInputError,
        "host_binding_ipv4",
    ),
    "an option that means something else here": (
        network(options={"com.docker.network.bridge.gateway_mode_ipv4": "routed"}),
        NotImplementedHereError,
        "gateway_mode_ipv4",
    ),
    "neither yes nor no": (
        network(options={"com.docker.network.bridge.enable_icc": "maybe"}),
        InvalidInputError,
        "maybe",
    ),
    "an MTU": (network(options={"com.docker.network.driver.mtu": "9"}), InvalidInputError, "mtu"),
    "a path for a name": (
        network(options={"com.docker.network.bridge.name": "../x"}),
        InvalidInputError,
        "is not a valid interface name",
    ),
    "a template for a name": (
        network(options={"com.docker.network.bridge.name": "x%d"}),
        InvalidInputError,
        "is not a valid interface name",
    ),
    "a mode": (
        network(driver="macvlan", options={"macvlan_mode": "l3"}),
        InvalidInputError,
        "unknown macvlan mode",
    ),
    "a VLAN": (
        network(driver="macvlan", options={"parent": "eth0.5000"}),
        InvalidInputError,
        "invalid VLAN ID",
    ),
    "internal with a parent": (
        network(driver="macvlan", options={"parent": "eth0"}, internal=True),
        InvalidInputError,
        "cannot have a parent interface",
    ),
}


CONFIGURATION = dataclasses.replace(
    plan(
        network(
            config("10.9.0.0/24", "", "10.9.0.64/26"),
            name="here",
            driver="null",
            options={"parent": "eth0"},
            config_only=True,
        ),
        host(),
    ),
    id="e" * 64,
)


def after(name: str, *configs: IpamConfig, driver: str = "macvlan") -> Network:
    asked = network(*configs, driver=driver)
    return dataclasses.replace(asked, spec=dataclasses.replace(asked.spec, config_from=name))


def test_one_is_made_after_a_configuration() -> None:
    planned = plan(after("here"), host(CONFIGURATION))
    assert (planned.spec.driver.name, planned.spec.driver.options) == (
        "macvlan",
        {"parent": "eth0"},
    )
    assert planned.subnets == (config("10.9.0.0/24", "10.9.0.64", "10.9.0.64/26"),)
    assert (CONFIGURATION.subnets, planned.spec.config_only) == ((), False)


def test_a_configuration_is_there_and_says_everything() -> None:
    with pytest.raises(NotFoundError, match='configuration network "other" not found'):
        plan(after("other"), host(CONFIGURATION, OTHER))
    with pytest.raises(ForbiddenError, match="user specified configurations are not supported"):
        plan(after("here", config("10.8.0.0/24")), host(CONFIGURATION))


@pytest.mark.parametrize(("asked", "error", "words"), REFUSALS.values(), ids=REFUSALS)
def test_what_is_refused(asked: Network, error: type[SwarmdError], words: str) -> None:
    with pytest.raises(error, match=words):
        plan(asked, host(OTHER))


def test_there_are_only_so_many() -> None:
    others = [dataclasses.replace(OTHER, id=f"n{number}") for number in range(NETWORKS_MAX)]
    with pytest.raises(ForbiddenError, match=f"too many networks .*{NETWORKS_MAX}"):
        plan(network(), host(*others))


def test_what_the_options_say() -> None:
    spec = network(driver="macvlan", options={"parent": "eth0.50"}).spec
    assert (vlan_of(spec), vlan_of(network().spec), bridge_name(network())) == (
        50,
        0,
        "br-" + "c" * 12,
    )
    assert mtu_of(network(options={"com.docker.network.driver.mtu": "1400"}).spec, 1500) == 1400
