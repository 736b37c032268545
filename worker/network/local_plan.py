"""Pure: validates a network of this node, and chooses its subnets and gateways."""

import ipaddress
from collections.abc import Sequence
from dataclasses import dataclass, replace

from common.error_codes import ErrorCode
from common.errors import (
    ConflictError,
    ForbiddenError,
    InvalidInputError,
    NotFoundError,
    NotImplementedHereError,
    value_errors,
)
from common.model.network import MTU_OPTION, IpamConfig, Network, NetworkSpec
from common.network.addresses import AddressPool, ip_address, ip_interface, ip_network
from common.network.driver_options import (
    BRIDGE_DRIVER,
    ICC_OPTION,
    MACVLAN_DRIVER,
    MASQUERADE_OPTION,
    MODE_OPTION,
    NAME_OPTION,
    PARENT_OPTION,
    host_binding,
    ignored_options,
    is_on,
)
from worker.kernel.net.interface_name import check_interface_name
from worker.network.ipam import IpNetwork, Subnet, choose_subnet, own_subnet6
from worker.network.network_table import NetworkTable, bridge_name

MODES = ("bridge", "private", "vepa", "passthru")
NETWORKS_MAX = 1000
"""Of one node."""
MTU_LEAST, MTU_MOST = 68, 65_535


@dataclass(frozen=True, slots=True, kw_only=True)
class UsedOnHost:
    """What a new network must not conflict with."""

    others: NetworkTable
    """The node's networks."""
    taken: Sequence[IpNetwork]
    """The networks that the host can reach."""
    pools: Sequence[AddressPool]


def plan(network: Network, host: UsedOnHost) -> Network:
    """The network with all of its subnets and gateways.

    Raises:
        InvalidInputError: an option or a subnet cannot be.
        NotImplementedHereError: it could be, but not here.
        NotFoundError: there is no such configuration.
        ConflictError: the name or the bridge's name is another network's.
        ForbiddenError: a subnet overlaps another network's.
        SystemFailureError: no pool has a free subnet.
    """
    spec = configured(network.spec, host.others)
    network = replace(network, spec=spec)
    if not spec.config_only:
        check_options(spec)
    if len(host.others) >= NETWORKS_MAX:
        raise ForbiddenError(f"too many networks on this node (maximum {NETWORKS_MAX})")
    bridge = bridge_name(network)
    if host.others.named(spec.name):
        raise ConflictError(
            f"network with name {spec.name} already exists", code=ErrorCode.NAME_TAKEN
        )
    other = host.others.on_bridge(bridge) if bridge else None
    if other is not None:
        raise ConflictError(
            f"cannot create network {network.id} ({bridge}): conflicts with network {other.id} ({bridge}): "
            "networks have same bridge name"
        )
    if spec.config_only:
        return network
    return replace(network, subnets=_subnets(network, host))


def configured(spec: NetworkSpec, others: NetworkTable) -> NetworkSpec:
    """The spec with the settings of its configuration network (``--config-from``).

    Raises:
        NotFoundError: there is none of that name.
        ForbiddenError: it says itself what is the configuration's to say.
    """
    if not spec.config_from:
        return spec
    if spec.ipam.configs or spec.driver.options or spec.ipv6_enabled:
        raise ForbiddenError(
            "user specified configurations are not supported if the network depends on a configuration network"
        )
    for other in others.named(spec.config_from):
        if other.spec.config_only:
            given = other.spec
            return replace(
                spec,
                labels={**given.labels, **spec.labels},
                driver=replace(spec.driver, options=given.driver.options),
                ipv4_enabled=given.ipv4_enabled,
                ipv6_enabled=given.ipv6_enabled,
                ipam=given.ipam,
            )
    raise NotFoundError(f'configuration network "{spec.config_from}" not found')


def check_options(spec: NetworkSpec) -> None:
    """Refuses what cannot be of driver, options and address management.

    Raises:
        InvalidInputError: so it is.
        NotImplementedHereError: it could be, but not here.
    """
    driver = spec.driver.name
    if driver not in (BRIDGE_DRIVER, MACVLAN_DRIVER):
        raise NotImplementedHereError(f"could not find plugin {driver} in v1 plugin registry")
    if spec.ipam.driver.name not in ("", "default") or spec.ipam.driver.options:
        raise NotImplementedHereError(
            f"IPAM driver {spec.ipam.driver.name} with options is not available"
        )
    ignored_options(driver, spec.driver.options)
    if not (spec.ipv4_enabled or spec.ipv6_enabled):
        raise InvalidInputError("IPv4 or IPv6 must be enabled")
    _check_values(spec)
    _check_macvlan(spec)


def _check_values(spec: NetworkSpec) -> None:
    for option in (ICC_OPTION, MASQUERADE_OPTION):
        is_on(spec.driver.options, option)
    host_binding(spec.driver.options)
    mtu_of(spec, 0)
    name = spec.driver.options.get(NAME_OPTION, "")
    parent = spec.driver.options.get(PARENT_OPTION, "")
    for text in filter(None, (name, parent)):
        check_interface_name(text)


def _check_macvlan(spec: NetworkSpec) -> None:
    mode = spec.driver.options.get(MODE_OPTION, MODES[0])
    if mode not in MODES:
        raise InvalidInputError(f"unknown macvlan mode: {mode}")
    vlan_of(spec)
    if (
        spec.internal
        and spec.driver.options.get(PARENT_OPTION)
        and spec.driver.name == MACVLAN_DRIVER
    ):
        raise InvalidInputError("an internal macvlan network cannot have a parent interface")


def mtu_of(spec: NetworkSpec, default: int) -> int:
    """The MTU option.

    Raises:
        InvalidInputError: it is none.
    """
    text = spec.driver.options.get(MTU_OPTION)
    if text is None:
        return default
    if not text.isascii() or not text.isdigit() or not MTU_LEAST <= int(text) <= MTU_MOST:
        raise InvalidInputError(f"invalid value for '{MTU_OPTION}': {text}")
    return int(text)


def vlan_of(spec: NetworkSpec) -> int:
    """The VLAN that a macvlan network's parent is of ("eth0.50"); 0 for none.

    Raises:
        InvalidInputError: it is no VLAN's number.
    """
    parent, dot, number = spec.driver.options.get(PARENT_OPTION, "").rpartition(".")
    if not dot or not parent:
        return 0
    if not number.isascii() or not number.isdigit() or not 1 <= int(number) <= 4094:  # noqa: PLR2004 - of IEEE 802.1Q
        raise InvalidInputError(f"invalid parent interface {parent}.{number}: invalid VLAN ID")
    return int(number)


def subnets_of(network: Network) -> tuple[Subnet, ...]:
    """A planned network's subnets, parsed."""
    return tuple(_parsed(config) for config in network.subnets)


def _parsed(config: IpamConfig) -> Subnet:
    return Subnet(
        ipaddress.ip_network(config.subnet),
        ipaddress.ip_address(config.gateway),
        ipaddress.ip_network(config.ip_range) if config.ip_range else None,
        tuple(ipaddress.ip_address(value) for value in config.auxiliary_addresses.values()),
    )


def _subnets(network: Network, host: UsedOnHost) -> tuple[IpamConfig, ...]:
    spec = network.spec
    found: dict[int, IpamConfig] = {}
    enabled = {4: spec.ipv4_enabled, 6: spec.ipv6_enabled}
    for config in spec.ipam.configs:
        settled = _settled(config)
        subnet = ipaddress.ip_network(settled.subnet)
        if not enabled[subnet.version]:
            raise InvalidInputError(
                f"subnet {subnet} is IPv{subnet.version}, which is not enabled for this network"
            )
        if subnet.version in found:
            raise NotImplementedHereError(
                f"multiple IPv{subnet.version} subnets on one {spec.driver.name} network are not available"
            )
        if host.others.overlaps(subnet):
            raise ForbiddenError(
                "invalid pool request: Pool overlaps with other one on this address space"
            )
        found[subnet.version] = settled
    for version in (4, 6):
        if enabled[version] and version not in found:
            found[version] = _first_gateway(_chosen(network, host, version))
    return tuple(found[version] for version in sorted(found))


def _chosen(network: Network, host: UsedOnHost, version: int) -> IpNetwork:
    if version == 4:  # noqa: PLR2004 - of IP
        return choose_subnet(host.pools, host.taken, host.others.ranges(version))
    return own_subnet6(network.id)


def _first_gateway(subnet: IpNetwork) -> IpamConfig:
    return IpamConfig(subnet=str(subnet), gateway=str(subnet.network_address + 1))


def _settled(config: IpamConfig) -> IpamConfig:
    """One subnet as asked for, checked, with a gateway."""
    if not config.subnet:
        raise InvalidInputError("invalid network config: a gateway or range requires a subnet")
    subnet = _network(config.subnet, "subnet")
    if subnet.num_addresses < 4:  # noqa: PLR2004 - network, gateway, one container, broadcast
        raise InvalidInputError(f"invalid network config: subnet {subnet} is too small")
    if subnet.is_loopback or subnet.is_multicast:
        raise InvalidInputError(
            f"invalid network config: subnet {subnet} has no usable container addresses"
        )
    if config.ip_range:
        part = _network(config.ip_range, "ip-range")
        if part.version != subnet.version or not _is_within(part, subnet):
            raise InvalidInputError(
                f"invalid network config: invalid ip-range {part}: it is not within the subnet {subnet}"
            )
    for what, text in {"gateway": config.gateway, **config.auxiliary_addresses}.items():
        _check_address(what, text, subnet)
    # The first automatic address is the gateway's, as in Docker.
    first = ip_network(config.ip_range) if config.ip_range else subnet
    taken = set(config.auxiliary_addresses.values())
    gateway = config.gateway
    candidates = (
        first.network_address + offset for offset in range(first == subnet, first.num_addresses)
    )
    if not gateway:
        gateway = next((str(one) for one in candidates if str(one) not in taken), "")
    return replace(config, subnet=str(subnet), gateway=str(ip_address(gateway)))


def _network(text: str, what: str) -> IpNetwork:
    with value_errors(f"invalid network config: invalid {what} {text}"):
        found = ip_network(text, strict=False)
    if str(found) != text and str(ip_interface(text).ip) != str(found.network_address):
        raise InvalidInputError(
            f"invalid network config: invalid {what} {text}: it should be {found}"
        )
    return found


def _check_address(what: str, text: str, subnet: IpNetwork) -> None:
    if what == "gateway" and not text:
        return
    with value_errors(f"invalid network config: invalid {what} {text}"):
        address = ip_address(text)
    if address not in subnet:
        raise InvalidInputError(
            f"invalid network config: invalid {what} {text}: it is not within the subnet {subnet}"
        )


def _is_within(part: IpNetwork, whole: IpNetwork) -> bool:
    return part.network_address in whole and part.broadcast_address in whole
