"""Parses the ``NetworkSpec`` of a cluster network from ``POST /networks/create``."""

import ipaddress

from common.engine_api.network_request import SUBNETS_MAX, WireIpam, WireNetwork
from common.errors import (
    ForbiddenError,
    InvalidInputError,
    NotFoundError,
    NotImplementedHereError,
    value_errors,
)
from common.labels.table import Target
from common.labels.validation import parse_values
from common.model.container_spec import Driver
from common.model.network import (
    MTU_OPTION,
    OVERLAY,
    IpamConfig,
    IpamOptions,
    NetworkSpec,
)
from common.network.addresses import ip_address, ip_network
from common.network.driver_options import MACVLAN_DRIVER
from common.specs.annotations import check_labels

MTU_MIN, MTU_MAX = 576, 65_535


def cluster_spec_of(wire: WireNetwork) -> NetworkSpec:
    """Converts the request to the stored spec.

    Raises:
        InvalidInputError: a field is invalid.
        ForbiddenError: it says itself what is a configuration's to say.
        NotFoundError: a driver that there is not.
        NotImplementedHereError: something of Docker's that we do not have.
    """
    _check_whole(wire)
    ipam = wire.ipam or WireIpam()
    if ipam.driver not in ("", "default"):
        raise NotFoundError(f"could not find IPAM driver {ipam.driver}")
    has_ipv6 = bool(wire.enable_ipv6)
    _check_subnets(ipam.config, has_ipv6=has_ipv6)
    check_labels(wire.labels)
    return NetworkSpec(
        name=wire.name,
        labels=wire.labels,
        driver=Driver(name=wire.driver, options=wire.options),
        ipv4_enabled=True,
        ipv6_enabled=has_ipv6,
        internal=wire.internal,
        attachable=wire.attachable,
        ingress=wire.ingress,
        ipam=IpamOptions(driver=Driver(name="default", options=ipam.options), configs=ipam.config),
        config_from=_config_from(wire),
        scope=wire.scope,
    )


def _check_whole(wire: WireNetwork) -> None:
    if wire.config_only:
        raise ForbiddenError(
            "configuration network can only contain network specific fields. "
            "Network operator fields like [ ingress | internal | attachable | scope ] are not supported."
        )
    if wire.driver not in (OVERLAY, MACVLAN_DRIVER):
        raise NotImplementedHereError(
            f"swarm-scoped networks with the {wire.driver or 'bridge'} driver are not supported",
            hint="use the overlay or macvlan driver",
        )
    if wire.scope not in ("", "swarm"):
        raise InvalidInputError("overlay networks must have swarm scope")
    if _config_from(wire):
        _check_configured(wire)
    if wire.enable_ipv4 is False:
        raise NotImplementedHereError("swarm-scoped networks without IPv4 are not supported")
    if wire.ingress and wire.driver != OVERLAY:
        raise InvalidInputError("an ingress network must use the overlay driver")
    if wire.ingress and (wire.attachable or wire.internal):
        raise InvalidInputError("an ingress network cannot be attachable or internal")
    _check_options(wire)


def _config_from(wire: WireNetwork) -> str:
    return wire.config_from.network if wire.config_from else ""


def _check_configured(wire: WireNetwork) -> None:
    """With ``--config-from`` each node has its own subnets and options."""
    if wire.driver == OVERLAY:
        raise NotImplementedHereError(
            "overlay networks cannot use a configuration network (--config-from)",
            hint="specify subnets and options on the network itself",
        )
    subnets = [config.subnet for config in wire.ipam.config if config.subnet] if wire.ipam else []
    if wire.options or wire.enable_ipv6 or subnets:
        raise ForbiddenError(
            "user specified configurations are not supported if the network depends on a configuration network"
        )


def _check_options(wire: WireNetwork) -> None:
    mtu = wire.options.get(MTU_OPTION, str(MTU_MIN))
    if not mtu.isdecimal() or not MTU_MIN <= int(mtu) <= MTU_MAX:
        raise InvalidInputError(
            f"{MTU_OPTION}: invalid MTU {mtu!r}: must be from {MTU_MIN} to {MTU_MAX}"
        )
    parse_values(wire.options, Target.NETWORK)


def _check_subnets(configs: tuple[IpamConfig, ...], *, has_ipv6: bool) -> None:
    if len(configs) > SUBNETS_MAX:
        raise InvalidInputError(f"more than {SUBNETS_MAX} subnets")
    seen: list[ipaddress.IPv4Network | ipaddress.IPv6Network] = []
    for config in configs:
        if not config.subnet:
            if config.ip_range or config.gateway or config.auxiliary_addresses:
                raise InvalidInputError(
                    "an address range, gateway or auxiliary address requires a subnet"
                )
            continue
        subnet = _network("subnet", config.subnet)
        if subnet.version == 6 and not has_ipv6:  # noqa: PLR2004
            raise InvalidInputError(f"subnet {subnet} is an IPv6 subnet, but IPv6 is not enabled")
        for other in seen:
            if other.version == subnet.version and other.overlaps(subnet):
                raise InvalidInputError(f"subnets {other} and {subnet} overlap")
        seen.append(subnet)
        _check_within(config, subnet)


def _check_within(
    config: IpamConfig, subnet: ipaddress.IPv4Network | ipaddress.IPv6Network
) -> None:
    if config.ip_range:
        part = _network("ip-range", config.ip_range)
        if part.version != subnet.version or not part.subnet_of(subnet):  # type: ignore[arg-type]
            raise InvalidInputError(f"ip-range {part} is not within the subnet {subnet}")
    addresses = [config.gateway, *config.auxiliary_addresses.values()]
    for text in filter(None, addresses):
        try:
            address = ip_address(text)
        except ValueError:
            raise InvalidInputError(f"invalid address {text!r}") from None
        if address not in subnet:
            raise InvalidInputError(f"address {address} is not within the subnet {subnet}")


def _network(what: str, text: str) -> ipaddress.IPv4Network | ipaddress.IPv6Network:
    with value_errors(f"invalid {what} {text!r}"):
        return ip_network(text)
