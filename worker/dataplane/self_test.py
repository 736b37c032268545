"""The host's self-test: creates the devices and nftables rules that every swarm needs, in a temporary namespace.

The rules come from the generators that the data path uses. What only some services need, such as WireGuard or the
egress hook, is not tried: a host without it still serves the others.

The installer runs this module from the source tree before there is a Python environment, so it imports only the
standard library and swarmd.
"""

import asyncio
import errno
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from ipaddress import IPv4Network
from typing import Final

from common.errors import SwarmdError
from common.model.cluster import DEFAULT_DATA_PATH_PORT
from common.model.endpoint import Protocol
from common.network.data_path import mac_of
from common.system.descriptors import closing_fd
from worker.balancer import rules, virtual_rules
from worker.balancer.table import Backend, PublishedPort
from worker.kernel.modules import BRIDGE_FILTER, how_to_install, load_bridge_filter
from worker.kernel.namespaces import in_temporary_network_namespace
from worker.kernel.net import links, vxlan
from worker.kernel.net.netlink_socket import NetlinkSocket
from worker.kernel.nft.nftables import TABLE, Netfilter, NetfilterError
from worker.kernel.nft.port_rewrite import rewrite_dns_port
from worker.network.bridge import DEFAULT_MTU, Bridge
from worker.network.ipam import Subnet
from worker.network.overlay.firewall import overlay_rules
from worker.network.overlay.ingress_packets import PACKETS, packet_chains, table_commands
from worker.network.rules import bridge_rules

FAILED: Final = 3
"""The exit code for a host that fails. Python exits with 1 if the test cannot run."""
_SUBNET: Final = IPv4Network("10.0.0.0/24")
_MAC: Final = mac_of(_SUBNET[1])
_UNSUPPORTED: Final = (errno.EOPNOTSUPP, errno.ENOENT, errno.EPROTONOSUPPORT)


async def self_test() -> list[str]:
    """Loads modules, and returns what this host lacks, each with its remedy.

    Raises:
        OSError, SystemFailureError: the test itself cannot run, which says nothing about the data path.
    """
    await load_bridge_filter()
    return await asyncio.to_thread(_failures)


def _failures() -> list[str]:
    with in_temporary_network_namespace():
        if missing := list(_missing_modules()):
            # Without nf_tables, libnftables would end the process.
            return [
                f"the kernel module {name} is missing: {how_to_install(name)}" for name in missing
            ]
        with closing(Netfilter()) as netfilter:
            return list(_refused_rules(netfilter))


def _missing_modules() -> Iterator[str]:
    device = vxlan.Vxlan(vni=1, port=DEFAULT_DATA_PATH_PORT, local=_SUBNET[1])
    mac, mtu = bytes.fromhex(_MAC.replace(":", "")), DEFAULT_MTU
    with (
        NetlinkSocket() as kernel,
        closing_fd(os.open("/proc/thread-self/ns/net", os.O_RDONLY)) as here,
    ):
        uses: dict[str, Callable[[], object]] = {
            "bridge": partial(links.create_bridge, kernel, "br0", mac=_MAC, mtu=mtu),
            "veth": partial(vxlan.create_pair, kernel, "a", "b", mac=mac, mtu=mtu, namespace=here),
            "vxlan": partial(vxlan.create_vxlan, kernel, "vx0", device, mtu=mtu, namespace=here),
            "br_netfilter": partial((BRIDGE_FILTER / "bridge-nf-call-iptables").write_text, "1"),
            "nf_tables": partial(rewrite_dns_port, str(_SUBNET[1]), 1),
        }
        for module, use in uses.items():
            try:
                use()
            except OSError as error:
                # nfnetlink answers EINVAL for a subsystem that it cannot load.
                if error.errno not in _UNSUPPORTED and (module, error.errno) != (
                    "nf_tables",
                    errno.EINVAL,
                ):
                    raise
                yield module


def _refused_rules(netfilter: Netfilter) -> Iterator[str]:
    for purpose, commands in required_rules().items():
        try:
            netfilter.run(commands)
        except NetfilterError as error:
            yield (
                f"the rules for {purpose} need nftables 1.0.2 or later, and the kernel's nft modules "
                f"({how_to_install('')}): {error.message.splitlines()[0]}"
            )


def required_rules() -> dict[str, str]:
    """The nftables commands of a small swarm, by their purpose."""
    address, *tasks = (str(_SUBNET[number]) for number in (2, 3, 4))
    backends = tuple(Backend(task, 80) for task in tasks)
    ports = rules.rule_ports(
        PublishedPort(protocol=Protocol.TCP, port=8080 + count, backends=backends[:count])
        for count in range(len(backends) + 1)
    )
    spread = virtual_rules.spread(address, len(tasks), is_sticky=False)
    rows = {row: value for row, value in spread.items() if value is not None}
    rows |= {virtual_rules.slot_row(address, slot): task for slot, task in enumerate(tasks)}
    subnet = Subnet(network=_SUBNET, gateway=_SUBNET[1])
    return {
        "virtual IPs": virtual_rules.frame(TABLE) + virtual_rules.difference(TABLE, {}, rows),
        "bridges": bridge_rules(TABLE, [Bridge(name="br0", subnets=(subnet,), mtu=DEFAULT_MTU)]),
        "published ports": rules.base_rules(TABLE, ()) + rules.difference(TABLE, {}, ports),
        "overlay networks": overlay_rules(TABLE, DEFAULT_DATA_PATH_PORT, [address]),
        "the ingress network": table_commands(PACKETS, packet_chains(_MAC, [_SUBNET])),
    }


def main() -> None:
    """Prints what this host lacks, in one line."""
    try:
        failures = asyncio.run(self_test())
    except (SwarmdError, OSError) as error:
        sys.exit(str(error))
    if failures:
        sys.stdout.write(f"{'; '.join(failures)}\n")
        sys.exit(FAILED)


if __name__ == "__main__":
    main()
