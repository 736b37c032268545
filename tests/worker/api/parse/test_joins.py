"""Networks of a new container, and of one that joins another network."""

from typing import Any

import pytest

from common.errors import InvalidInputError, SwarmdError
from common.model.network import IpamConfig, IpamOptions, Network, NetworkSpec
from worker.api.parse.create import read_create
from worker.api.parse.joins import connect_of, disconnect_of, join_of, joins_of, network_of
from worker.api.parse.wire import WireEndpoint
from worker.network.attachment import Join
from worker.network.builtin import BRIDGE_ID, builtin_id

MAC = "02:00:00:00:00:01"


def own(name: str, network_id: str = "", *subnets: str) -> Network:
    configs = tuple(IpamConfig(subnet=subnet) for subnet in subnets)
    spec = NetworkSpec(name=name, ipam=IpamOptions(configs=configs))
    return Network(id=network_id or builtin_id(name), spec=spec)


NETWORKS = [
    own("bridge"),
    own("host"),
    own("none"),
    own("app", "app-id", "10.9.0.0/24"),
    own("free", "free-id"),
]


def find(reference: str) -> Network | None:
    return next((one for one in NETWORKS if reference in (one.id, one.spec.name)), None)


def joins(endpoints: dict[str, Any], mode: str = "", mac: str = "") -> tuple[Join, ...]:
    raw = {
        "Image": "x",
        "MacAddress": mac,
        "NetworkingConfig": {"EndpointsConfig": endpoints},
    }
    return joins_of(read_create(raw), network_of(mode, (), find), find)


APP = Join(network_id="app-id", network_name="app")
JOINED: dict[str, tuple[dict[str, Any], str, tuple[Join, ...]]] = {
    "nothing said": ({}, "", ()),
    "the default bridge": ({"default": None}, "default", ()),
    "the default bridge by its name": ({"bridge": {}}, "bridge", ()),
    "a MAC address there": (
        {"bridge": {"MacAddress": MAC}}, "",
        (Join(network_id=BRIDGE_ID, network_name="bridge", mac_address=MAC),),
    ),
    "one by name": ({}, "app", (APP,)),
    "links": (
        {"app": {"Links": ["db:x", "cache"]}}, "app",
        (Join(network_id="app-id", network_name="app", links={"x": "db", "cache": "cache"}),),
    ),
    "one by id": ({"app-id": {}}, "app-id", (APP,)),
    "options of the endpoint": (
        {"app": {"DriverOpts": {"a": "b"}, "IPAMConfig": {"LinkLocalIPs": ["169.254.1.1"]}}}, "app",
        (Join(network_id="app-id", network_name="app", driver_opts={"a": "b"}, link_local=("169.254.1.1",)),),
    ),
    "mode by name, endpoint by id": (
        {"app-id": {"Aliases": ["a", "a", "b"]}}, "app",
        (Join(network_id="app-id", network_name="app", aliases=("a", "b")),),
    ),
    "one with an address": (
        {"app": {"IPAMConfig": {"IPv4Address": "10.9.0.5", "IPv6Address": "fd00::5"}}}, "app",
        (Join(network_id="app-id", network_name="app", address="10.9.0.5", address6="fd00::5"),),
    ),
    "several, that of the mode first": (
        {"free": {"GwPriority": 3}, "app": {}}, "app",
        (APP, Join(network_id="free-id", network_name="free", gateway_priority=3)),
    ),
    "one that this node does not know": (
        {"far": {"IPAMConfig": {"IPv4Address": "10.0.1.9"}}}, "far",
        (Join(network_id="far", network_name="far", address="10.0.1.9"),),
    ),
    "none": ({}, "none", ()),
    "the host's": ({"host": {}}, "host", ()),
    "another container's": ({}, "container:c", ()),
}  # fmt: skip


@pytest.mark.parametrize("case", JOINED)
def test_networks_of_a_new_container(case: str) -> None:
    endpoints, mode, expected = JOINED[case]
    assert joins(endpoints, mode) == expected


def test_a_mac_address_of_clients_before_1_44_is_that_of_the_first_network() -> None:
    assert [one.mac_address for one in joins({"app": {}, "free": {}}, "app", MAC)] == [MAC, ""]


IP = {"IPAMConfig": {"IPv4Address": "10.9.0.5"}}
REFUSED: dict[str, tuple[dict[str, Any], str, type[SwarmdError]]] = {
    "Container cannot be connected to network endpoints: host, app": (
        {"app": {}}, "host", InvalidInputError,
    ),
    "Container cannot be connected to network endpoints: app, none": (
        {"app": {}, "none": {}}, "app", InvalidInputError,
    ),
    "a network is specified more than once": ({"app": {}, "app-id": {}}, "app", InvalidInputError),
    "user specified IP address is supported on user defined networks only": (
        {"bridge": IP}, "", InvalidInputError,
    ),
    "user specified IP address is supported only when connecting to networks with user configured subnets": (
        {"free": IP}, "free", InvalidInputError,
    ),
    "network-scoped alias is supported only for containers in user defined networks": (
        {"default": {"Aliases": ["a"]}}, "", InvalidInputError,
    ),
    "invalid IPv4 address: fd00::5": (
        {"app": {"IPAMConfig": {"IPv4Address": "fd00::5"}}}, "app", InvalidInputError,
    ),
    "invalid IPv6 address: no": (
        {"app": {"IPAMConfig": {"IPv6Address": "no"}}}, "app", InvalidInputError,
    ),
    "02:00 is not a valid mac address": ({"app": {"MacAddress": "02:00"}}, "app", InvalidInputError),
    "01:00:5e:00:00:01 is not a valid mac address": (
        {"app": {"MacAddress": "01:00:5e:00:00:01"}}, "app", InvalidInputError,
    ),
    "conflicting options: mac-address and the network mode": (
        {"host": {"MacAddress": MAC}}, "host", InvalidInputError,
    ),
    "invalid network-scoped alias: 'a b'": ({"app": {"Aliases": ["a b"]}}, "app", InvalidInputError),
    "more than 64 aliases on one network": (
        {"app": {"Aliases": [f"a{number}" for number in range(65)]}}, "app", InvalidInputError,
    ),
    "can be connected to at most 64 networks": (
        {f"n{number}": {} for number in range(65)}, "n0", InvalidInputError,
    ),
    "bad format for links: db:x:y": ({"app": {"Links": ["db:x:y"]}}, "app", InvalidInputError),
    "conflicting options: host type networking can't be used with links. This would result in undefined behavior": (
        {"host": {"Links": ["db:x"]}}, "host", InvalidInputError,
    ),
    "invalid interface name 'lo'": (
        {"app": {"DriverOpts": {"com.docker.network.endpoint.ifname": "lo"}}}, "app", InvalidInputError,
    ),
    "invalid link-local IP address: 10.9.0.5": (
        {"app": {"IPAMConfig": {"LinkLocalIPs": ["10.9.0.5"]}}}, "app", InvalidInputError,
    ),
}  # fmt: skip


@pytest.mark.parametrize("words", REFUSED)
def test_refuses(words: str) -> None:
    endpoints, mode, kind = REFUSED[words]
    with pytest.raises(kind) as caught:
        joins(endpoints, mode)
    assert words in str(caught.value)


@pytest.mark.parametrize("name", ["host", "none"])
def test_nothing_joins_what_is_no_network_of_its_own(name: str) -> None:
    with pytest.raises(InvalidInputError):
        join_of(name, WireEndpoint(), find)


def test_bodies_of_connect_and_disconnect() -> None:
    raw = {"Container": "c", "EndpointConfig": {"Aliases": ["a"]}}
    assert connect_of(raw) == ("c", WireEndpoint(aliases=("a",)))
    assert connect_of({"Container": "c"}) == ("c", WireEndpoint())
    assert disconnect_of({"Container": "c", "Force": True}).force
    bodies: list[Any] = [None, [], {}, {"Container": ""}]
    for body in bodies:
        with pytest.raises(InvalidInputError):
            connect_of(body)
        with pytest.raises(InvalidInputError):
            disconnect_of(body)
