"""Linux bridges of this node. Each has an alias that marks it as swarmd's; other bridges are never changed."""

import ipaddress
import json
import logging
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from common.errors import ConflictError
from common.network.addresses import AddressPool
from common.network.data_path import mac_of
from common.system.files import replace_durably
from worker.kernel.net import links, netlink
from worker.kernel.net.interface_name import check_interface_name
from worker.kernel.net.links import has_ipv6, ignore_router_advertisements, require_ipv6
from worker.kernel.net.netlink_socket import NetlinkSocket
from worker.network.ipam import IpNetwork, Subnet, choose_subnet, overlapped_by

ALIAS = "swarmd bridge"
"""The kernel alias of the default bridge, and the prefix of the aliases of all other links of swarmd."""
DEFAULT_MTU = 1500
"""Where the host has no default route to take the uplink's from."""
_NONE = -1
_IPV6_SETTINGS = Path("/proc/sys/net/ipv6/conf")

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class Bridge:
    """The wanted state of a bridge, and its index once it exists."""

    name: str
    index: int = 0
    subnets: tuple[Subnet, ...]
    mtu: int
    alias: str = ALIAS
    is_internal: bool = False
    """Nothing passes between it and other networks."""
    is_isolated: bool = False
    """Its containers reach nothing of each other."""
    masquerades: bool = True
    """Whether packets to other hosts get the host's address."""
    host_binding: str = ""
    """The address of the host at which containers' ports are published that name none; "": all of them."""

    @property
    def subnet(self) -> ipaddress.IPv4Network:
        """Of IPv4."""
        return next(
            found.network
            for found in self.subnets
            if isinstance(found.network, ipaddress.IPv4Network)
        )

    @property
    def gateway(self) -> ipaddress.IPv4Interface:
        """The bridge's IPv4 gateway address."""
        address = next(found.gateway for found in self.subnets if found.network == self.subnet)
        return ipaddress.IPv4Interface((int(address), self.subnet.prefixlen))

    @property
    def addresses(self) -> Sequence[netlink.AnyAddress]:
        """The bridge's gateway addresses."""
        return [
            ipaddress.ip_interface(f"{found.gateway}/{found.prefix_length}")
            for found in self.subnets
        ]

    def has(self, version: int) -> bool:
        """Whether it has a subnet of this version of IP."""
        return any(found.version == version for found in self.subnets)


@dataclass(frozen=True, slots=True, kw_only=True)
class Host:
    """The interfaces, routes and addresses of the host."""

    interfaces: Sequence[netlink.Interface]
    routes: Sequence[netlink.Route]
    addresses: Sequence[netlink.HostAddress]

    def interface(self, name: str) -> netlink.Interface | None:
        """The interface of that name."""
        return next((link for link in self.interfaces if link.name == name), None)

    def taken(self, but: int) -> Sequence[IpNetwork]:
        """Every network that the host can reach other than through one interface."""
        return [
            *(route.destination for route in self.routes if route.interface != but),
            *(found.address.network for found in self.addresses if found.interface != but),
        ]

    def uplink_mtu(self) -> int:
        """The smallest MTU of the interfaces with a default route."""
        ways = {route.interface for route in self.routes if route.destination.prefixlen == 0}
        ways -= {link.index for link in self.interfaces if link.name == "lo"}
        return min(
            (link.mtu for link in self.interfaces if link.index in ways and link.mtu),
            default=DEFAULT_MTU,
        )


def read_host() -> Host:
    """Reads the host's interfaces, routes and addresses."""
    versions = (4, 6) if has_ipv6() else (4,)
    return Host(
        interfaces=netlink.interfaces(),
        routes=[route for version in versions for route in netlink.routes(version)],
        addresses=[found for version in versions for found in netlink.addresses(version)],
    )


def ensure_bridge(
    wanted: Bridge, pools: Sequence[AddressPool], record: Path, *, subnet_in_use: bool
) -> Bridge:
    """Creates or updates one of the node's own bridges, with the recorded subnet or, at first, a free one.

    Args:
        wanted: without subnets and MTU, which follow.
        pools: where a subnet comes from.
        record: the file that remembers the choice.
        subnet_in_use: containers have addresses of the recorded subnet, so it stays even when the host has since
            got a route that overlaps it.

    Raises:
        ConflictError: the name belongs to an interface that is not ours.
        SystemFailureError: no pool has a free subnet.
        OSError: the kernel or the disk refused.
    """
    host = read_host()
    present = _ours(wanted, host)
    taken = host.taken(but=present.index if present else _NONE)
    recorded = _recorded(record)
    subnet = decide_subnet(recorded, pools, taken, in_use=subnet_in_use)
    if subnet != recorded:
        _record(record, subnet)
    subnets = (Subnet.of(subnet),)
    return put_bridge(replace(wanted, subnets=subnets, mtu=host.uplink_mtu()), host)


def put_bridge(wanted: Bridge, host: Host) -> Bridge:
    """Creates or updates the bridge with exactly its addresses, and brings it up; returns it with its index.

    Raises:
        InvalidInputError: no interface can have the name, which may be recorded all the same.
        ConflictError: the name belongs to an interface that is not ours.
        OSError: the kernel refused.
    """
    check_interface_name(wanted.name)
    present = _ours(wanted, host)
    index = present.index if present else _create(wanted)
    if wanted.has(6):
        _allow_ipv6(wanted.name)
    stand = [found.address for found in host.addresses if present and found.interface == index]
    for stale in stand:
        if stale not in wanted.addresses and not stale.ip.is_link_local:
            netlink.remove_address(index, stale)
    with NetlinkSocket() as kernel:
        kernel.run(links.add_addresses(index, (a for a in wanted.addresses if a not in stand)))
    generate = _IPV6_SETTINGS / wanted.name / "addr_gen_mode"
    if generate.exists() and not wanted.has(6):  # No link-local address either.
        generate.write_text("1\n")
    ignore_router_advertisements(wanted.name)
    netlink.set_up(index, mtu=wanted.mtu)
    return replace(wanted, index=index)


def _ours(wanted: Bridge, host: Host) -> netlink.Interface | None:
    present = host.interface(wanted.name)
    if present is not None and present.alias != wanted.alias:
        hint = "choose another name with --bridge" if wanted.alias == ALIAS else None
        raise ConflictError(
            f"interface {wanted.name} exists but was not created by swarmd", hint=hint
        )
    return present


def _create(wanted: Bridge) -> int:
    mac = mac_of(wanted.subnets[0].gateway)
    with NetlinkSocket() as kernel:
        return links.create_bridge(kernel, wanted.name, mac=mac, mtu=wanted.mtu, alias=wanted.alias)


def _allow_ipv6(name: str) -> None:
    """Enables IPv6 on our own bridge, even if the host disables it for new interfaces."""
    require_ipv6()
    disabled = _IPV6_SETTINGS / name / "disable_ipv6"
    if disabled.read_text().strip() != "0":
        disabled.write_text("0\n")
    # Its link-local address is used at once: without one, clients from elsewhere do not come through for a second.
    (_IPV6_SETTINGS / name / "accept_dad").write_text("0\n")


def decide_subnet(
    recorded: ipaddress.IPv4Network | None,
    pools: Sequence[AddressPool],
    taken: Sequence[IpNetwork],
    *,
    in_use: bool,
) -> ipaddress.IPv4Network:
    """The recorded subnet as long as it can be kept, else a free one."""
    if recorded is None:
        return choose_subnet(pools, taken)
    overlap = overlapped_by(recorded, taken)
    if overlap is None:
        return recorded
    if in_use:
        _log.warning(
            "the container subnet overlaps a host route; a new subnet will be chosen once no containers remain",
            extra={"subnet": recorded, "route": overlap},
        )
        return recorded
    return choose_subnet(pools, taken)


def our_bridges() -> Sequence[netlink.Interface]:
    """All bridges that carry our mark."""
    return [link for link in netlink.interfaces() if is_ours(link)]


def is_ours(link: netlink.Interface) -> bool:
    """Whether a link is one of our bridges, or was made for one of our networks."""
    return link.alias == ALIAS or link.alias.startswith(f"{ALIAS} ")


def ports_of_bridges() -> Sequence[int]:
    """Indexes of the links on our bridges."""
    found = netlink.interfaces()
    ours = {link.index for link in found if is_ours(link)}
    return [link.index for link in found if link.master in ours]


def delete_bridges(but: Collection[str] = ()) -> None:
    """Deletes our bridges but those with these aliases; none that is not ours is touched."""
    with NetlinkSocket() as kernel:
        for link in our_bridges():
            if link.alias not in but:
                links.delete(kernel, link.index)


def _recorded(record: Path) -> ipaddress.IPv4Network | None:
    try:
        return ipaddress.IPv4Network(json.loads(record.read_text())["subnet"])
    except FileNotFoundError:
        return None
    except (ValueError, KeyError, TypeError) as error:
        _log.warning(
            "cannot read the saved bridge subnet; choosing a new one",
            extra={"file": record, "error": error},
        )
        return None


def _record(record: Path, subnet: ipaddress.IPv4Network) -> None:
    replace_durably(record, json.dumps({"subnet": str(subnet)}).encode())
