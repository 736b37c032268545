"""The bridge or parent link of each network of this node."""

from collections.abc import Collection, Sequence

from common.errors import ForbiddenError, InvalidInputError, SystemFailureError
from common.model.container_spec import Driver
from common.model.network import IpamConfig, Network, NetworkSpec
from common.network.data_path import mac_of
from common.network.driver_options import (
    BRIDGE_DRIVER,
    ICC_OPTION,
    MASQUERADE_OPTION,
    MODE_OPTION,
    NAME_OPTION,
    PARENT_OPTION,
    host_binding,
    is_on,
)
from worker.kernel.net import links, netlink
from worker.kernel.net.links import ignore_router_advertisements
from worker.kernel.net.netlink_socket import NetlinkSocket
from worker.network.bridge import ALIAS, DEFAULT_MTU, Bridge, Host, is_ours
from worker.network.builtin import BRIDGE, HOST, NONE, builtin_id
from worker.network.local_plan import (
    MODES,
    mtu_of,
    subnets_of,
    vlan_of,
)
from worker.network.macvlans import Parent
from worker.network.network_table import bridge_name

_DRIVER_NAMES = {BRIDGE: "bridge", HOST: "host", NONE: "null"}


def bridge_of(network: Network, uplink_mtu: int) -> Bridge:
    """The wanted bridge of a network."""
    options = network.spec.driver.options
    return Bridge(
        name=bridge_name(network),
        subnets=subnets_of(network),
        mtu=mtu_of(network.spec, uplink_mtu),
        alias=alias_of(network),
        is_internal=network.spec.internal,
        is_isolated=not is_on(options, ICC_OPTION),
        masquerades=is_on(options, MASQUERADE_OPTION),
        host_binding=host_binding(options),
    )


def parent_name(network: Network) -> str:
    """The link that a macvlan network is on."""
    return network.spec.driver.options.get(PARENT_OPTION) or f"dm-{network.id[:12]}"


def links_of(network: Network) -> Collection[str]:
    """The names of the host's interfaces that matter for a new network: its own, and what that is made on."""
    parent = network.spec.driver.options.get(PARENT_OPTION, "")
    own = bridge_name(network) or parent_name(network)
    return {own, parent, parent.rpartition(".")[0]} - {""}


def alias_of(network: Network) -> str:
    """How its link is marked in the kernel."""
    if network.spec.driver.name == BRIDGE_DRIVER:
        return f"{ALIAS} {network.id}"
    return _parent_alias(parent_name(network))


def _parent_alias(name: str) -> str:
    return f"{ALIAS} parent {name}"


def builtin_network(name: str, bridges: Sequence[Bridge]) -> Network:
    """A predefined network in the same form as the others."""
    return Network(
        id=builtin_id(name),
        spec=NetworkSpec(
            name=name,
            driver=Driver(
                name=_DRIVER_NAMES.get(name, "bridge"),
                options={NAME_OPTION: bridges[0].name} if bridges else {},
            ),
        ),
        subnets=tuple(
            IpamConfig(subnet=str(found.network), gateway=str(found.gateway))
            for bridge in bridges
            for found in bridge.subnets
        ),
    )


def parent_of(network: Network, host: Host) -> Parent:
    """The parent of a macvlan network. VLAN and dummy parents are created if they are missing.

    Raises:
        SystemFailureError: there is no such link.
        OSError: the kernel refused.
    """
    spec = network.spec
    _ensure_link(network, host)
    return Parent(
        name=parent_name(network),
        mode=spec.driver.options.get(MODE_OPTION, MODES[0]),
        subnets=subnets_of(network),
        mtu=mtu_of(spec, 0),
        is_internal=spec.internal or not spec.driver.options.get(PARENT_OPTION),
    )


def _ensure_link(network: Network, host: Host) -> None:
    """Creates the parent link of a macvlan network if it is a VLAN or a dummy."""
    name = parent_name(network)
    if host.interface(name) is not None:
        return
    alias, vlan = _parent_alias(name), vlan_of(network.spec)
    if not vlan and network.spec.driver.options.get(PARENT_OPTION):
        raise SystemFailureError(f"interface {name} not found")
    if not vlan:  # The dummy is a bridge without ports.
        mac = mac_of(subnets_of(network)[0].gateway)
        with NetlinkSocket() as kernel:
            index = links.create_bridge(kernel, name, mac=mac, mtu=DEFAULT_MTU, alias=alias)
        ignore_router_advertisements(name)
        netlink.set_up(index, mtu=mtu_of(network.spec, DEFAULT_MTU))
        return
    carrier = host.interface(name.rpartition(".")[0])
    if carrier is None:
        raise SystemFailureError(f"interface {name.rpartition('.')[0]} not found")
    try:
        netlink.create_vlan(name, alias=alias, parent=carrier.index, vlan=vlan)
    except OSError as error:
        raise SystemFailureError(
            f"cannot create interface {name}: {error}", hint="VLANs require the 8021q kernel module"
        ) from error
    ignore_router_advertisements(name)


def check_addresses(network: Network, host: Host) -> None:
    """Refuses a bridge with a subnet that an address of the host is in: what it talks to there would be out of reach.

    Raises:
        ForbiddenError: so it is.
    """
    if network.spec.driver.name != BRIDGE_DRIVER:
        return
    for subnet in subnets_of(network):
        for found in host.addresses:
            if found.address.version == subnet.version and found.address.ip in subnet.network:
                raise ForbiddenError(
                    f"invalid pool request: subnet {subnet.network} contains this host's address {found.address.ip}"
                )


def check_parent(spec: NetworkSpec, host: Host) -> None:
    """Refuses a parent interface that there is not, or that is ours.

    Raises:
        InvalidInputError: so it is.
    """
    name = spec.driver.options.get(PARENT_OPTION, "")
    if not name:
        return
    carrier = name.rpartition(".")[0] if vlan_of(spec) else name
    present = host.interface(name) or host.interface(carrier)
    if present is None:
        raise InvalidInputError(f"invalid parent interface {name}: interface {carrier} not found")
    if is_ours(present) and present.name == carrier:
        raise InvalidInputError(f"invalid parent interface {name}: it is managed by swarmd")
