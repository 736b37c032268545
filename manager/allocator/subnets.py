"""Validates the requested subnets of a network and allocates the others from the default address pools."""

import hashlib
import ipaddress
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace

from common.model.network import IpamConfig, Network, NetworkSpec
from common.network.addresses import ip_address, ip_network
from common.network.host_routes import overlapping
from manager.allocator.node_routes import free_subnet
from manager.store.taken import Subnet, Taken, parsed

IPV6_SUBNET_SIZE = 64
IPV4, IPV6 = 4, 6
ULA_SIZE = 48
"""The prefix length of a unique local address prefix (RFC 4193), with 40 random bits."""
SUBNETS_PER_NETWORK_MAX = 32
NEVER_ALLOCATED = 3
"""Addresses of a subnet that no task gets: its own, the gateway's, and that for broadcasts."""
LOW_SHARE = 0.75
"""The share of addresses in use from which the ingress network gets a further subnet."""
FURTHER_SIZE_MIN = 16
"""The prefix length of the largest further subnet of a network."""
RETIRED_MAX = 4
"""With this many retired subnets the ingress network stays, so that a node cannot chase it through the pools."""
SPARE_BITS = 8
"""Only a pool of 2**8 subnets or more can spare one for a move."""


class SubnetsError(Exception):
    """The subnets of a network cannot be allocated: a sentence for the user."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Pools:
    """The default address pools."""

    cluster_id: str
    pools: Sequence[str]
    """In CIDR notation, IPv4 or IPv6."""
    subnet_size: int
    """The prefix length of IPv4 subnets."""
    routes: Collection[Subnet] = ()
    """Of the nodes; avoided where possible."""


def allocate_subnets(
    spec: NetworkSpec, pools: Pools, taken_by_networks: Taken, taken: Taken
) -> tuple[IpamConfig, ...]:
    """All subnets of a network with their gateways.

    Args:
        spec: the requested network.
        pools: the address pools for subnets that the request leaves open.
        taken_by_networks: subnets that a requested subnet must not overlap.
        taken: subnets that a subnet from the pools must not overlap.

    Raises:
        SubnetsError: it cannot be had.
    """
    check_ipam(spec)
    found: list[IpamConfig] = []
    for config in spec.ipam.configs:
        if config.subnet:
            subnet = ipaddress.ip_network(config.subnet)
            clash = taken_by_networks.overlap(subnet)
            if clash is not None:
                raise SubnetsError(f"subnet {subnet} overlaps with {clash}")
            found.append(_complete(config, subnet))
    families = {ipaddress.ip_network(config.subnet).version for config in found}
    if spec.ipv4_enabled and IPV4 not in families:
        found.append(_from_pools(pools, IPV4, pools.subnet_size, taken))
    if spec.ipv6_enabled and IPV6 not in families:
        found.append(_from_pools(pools, IPV6, IPV6_SUBNET_SIZE, taken))
    return tuple(found)


def further_subnet(network: Network, pools: Pools, taken: Taken) -> IpamConfig | None:
    """One more IPv4 subnet for a network from the pools, twice as large as its last; None: the pools are full.

    It is smaller where the pools have nothing that large.
    """
    last = min(ipaddress.ip_network(config.subnet).prefixlen for config in of_ipv4(network))
    found = []
    for size in range(max(last - 1, FURTHER_SIZE_MIN), pools.subnet_size + 1):
        large = [pool for pool in _of_family(pools, IPV4) if size >= pool.prefixlen]
        if subnet := free_subnet(large, size, taken, pools.routes):
            found.append(subnet)
    found.sort(key=lambda subnet: overlapping(subnet, pools.routes) is not None)
    return _complete(IpamConfig(), found[0]) if found else None


def moved_off_routes(network: Network, pools: Pools, taken: Taken) -> Network | None:
    """The ingress network with a further subnet in place of those that overlap a route; None if it stays as it is.

    Running tasks keep their addresses, so ports and routes are not interrupted.
    """
    if not _may_grow(network) or len(network.retired_subnets) >= RETIRED_MAX:
        return None
    hiding = [str(subnet) for subnet in _current(network) if overlapping(subnet, pools.routes)]
    size = pools.subnet_size
    large = [pool for pool in _of_family(pools, IPV4) if pool.prefixlen + SPARE_BITS <= size]
    subnet = free_subnet(large, size, taken, pools.routes) if hiding else None
    if subnet is None or overlapping(subnet, pools.routes):
        return None
    subnets = (*network.subnets, _complete(IpamConfig(), subnet))
    return replace(network, subnets=subnets, retired_subnets=(*network.retired_subnets, *hiding))


def runs_low(network: Network, used: int) -> bool:
    """Whether a network with so many addresses in use needs a further subnet soon, and may have one.

    Only the ingress network may: its tasks talk to hosts alone, never to each other. One whose subnet the user chose
    keeps to that.
    """
    room = sum(subnet.num_addresses - NEVER_ALLOCATED for subnet in _current(network))
    return _may_grow(network) and used >= room * LOW_SHARE


def _may_grow(network: Network) -> bool:
    if not network.spec.ingress or any(config.subnet for config in network.spec.ipam.configs):
        return False
    return 0 < len(of_ipv4(network)) < SUBNETS_PER_NETWORK_MAX


def _current(network: Network) -> list[Subnet]:
    subnets = (config.subnet for config in of_ipv4(network))
    return [parsed(subnet) for subnet in subnets if subnet not in network.retired_subnets]


def of_ipv4(network: Network) -> Sequence[IpamConfig]:
    """The network's IPv4 subnets."""
    return [config for config in network.subnets if ":" not in config.subnet]


def subnet_conflict(spec: NetworkSpec, taken: Taken) -> str | None:
    """Why the requested subnets conflict with other networks; None if they do not."""
    for config in spec.ipam.configs:
        clash = taken.overlap(parsed(config.subnet)) if config.subnet else None
        if clash is not None:
            return f"subnet {config.subnet} overlaps with {clash}"
    return None


def check_ipam(spec: NetworkSpec) -> None:
    """Validates the IPAM options of a network.

    Raises:
        SubnetsError: with a sentence for the user.
    """
    if not spec.ipv4_enabled and not spec.ipv6_enabled:
        raise SubnetsError("IPv4 or IPv6 must be enabled")
    if len(spec.ipam.configs) > SUBNETS_PER_NETWORK_MAX:
        raise SubnetsError(f"a network can have at most {SUBNETS_PER_NETWORK_MAX} subnets")
    subnets: list[Subnet] = []
    for config in spec.ipam.configs:
        if not config.subnet:
            if config.gateway or config.ip_range or config.auxiliary_addresses:
                raise SubnetsError("a gateway, IP range or auxiliary address requires a subnet")
            continue
        subnet = _check_config(config)
        _check_family(spec, subnet)
        for other in subnets:
            if other.overlaps(subnet):
                raise SubnetsError(f"subnet {subnet} overlaps with {other} of the same network")
        subnets.append(subnet)


def ula_prefix(cluster_id: str) -> ipaddress.IPv6Network:
    """The cluster's own unique local IPv6 prefix (RFC 4193), derived from its id."""
    digest = hashlib.blake2b(cluster_id.encode(), digest_size=5).digest()
    return ipaddress.IPv6Network((bytes([0xFD]) + digest + bytes(10), ULA_SIZE))


# --------------------------------------------------------------------------------------------- parts


def _check_config(config: IpamConfig) -> Subnet:
    try:
        subnet = ip_network(config.subnet)
    except ValueError as error:
        raise SubnetsError(f"invalid subnet {config.subnet}: {error}") from error
    if subnet.max_prefixlen - subnet.prefixlen < 2:  # noqa: PLR2004 - its own address, a gateway, a task
        raise SubnetsError(f"subnet {subnet} is too small for a network")
    if subnet.is_loopback or subnet.is_multicast:
        raise SubnetsError(f"subnet {subnet} has no addresses that can be assigned to containers")
    if config.ip_range:
        _check_range(config.ip_range, subnet)
    named = [("gateway", config.gateway)]
    named += [
        (f"auxiliary address {name}", text) for name, text in config.auxiliary_addresses.items()
    ]
    for what, text in named:
        if text:
            _check_address(what, text, subnet)
    return subnet


def _check_range(text: str, subnet: Subnet) -> None:
    try:
        part = ip_network(text)
    except ValueError as error:
        raise SubnetsError(f"invalid range {text}: {error}") from error
    if part.version != subnet.version or not part.subnet_of(subnet):  # type: ignore[arg-type]  # both have the same IP version here
        raise SubnetsError(f"range {text} is not within subnet {subnet}")


def _check_address(what: str, text: str, subnet: Subnet) -> None:
    try:
        address = ip_address(text)
    except ValueError as error:
        raise SubnetsError(f"invalid {what}: {error}") from error
    if address not in subnet:
        raise SubnetsError(f"{what} {text} is not in subnet {subnet}")


def _check_family(spec: NetworkSpec, subnet: Subnet) -> None:
    is_enabled = spec.ipv4_enabled if subnet.version == IPV4 else spec.ipv6_enabled
    if not is_enabled:
        raise SubnetsError(f"subnet {subnet} requires IPv{subnet.version} to be enabled")


def _of_family(pools: Pools, version: int) -> list[Subnet]:
    parsed = [ipaddress.ip_network(pool) for pool in pools.pools]
    found: list[Subnet] = [pool for pool in parsed if pool.version == version]
    if version == IPV6 and not found:
        found.append(ula_prefix(pools.cluster_id))
    return found


def _from_pools(pools: Pools, version: int, size: int, taken: Taken) -> IpamConfig:
    family = _of_family(pools, version)
    if subnet := free_subnet(family, size, taken, pools.routes):
        return _complete(IpamConfig(), subnet)
    known = ", ".join(map(str, family)) or "none configured"
    raise SubnetsError(f"no free IPv{version} subnet in the default address pools ({known})")


def _complete(config: IpamConfig, subnet: Subnet) -> IpamConfig:
    """The subnet with its gateway: by default the first address that is not reserved."""
    gateway = config.gateway
    if not gateway:
        kept = {ipaddress.ip_address(text) for text in config.auxiliary_addresses.values()}
        gateway = str(next(address for address in subnet.hosts() if address not in kept))
    return replace(config, subnet=str(subnet), gateway=gateway)
