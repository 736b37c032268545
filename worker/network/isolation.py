"""The firewall rules of a clone's task.

An isolated task answers connections on all of its networks, but opens them only on its own. The task of a rehearsal
with outbound traffic reaches everything except the ports of its source.

The rules are in the task's namespace, so they cost other tasks nothing, and outlast swarmd and a reload of the host's
firewall. An isolated task lacks the capabilities to change or bypass them (``worker.agent.clone_tasks``).
"""

import asyncio
from collections.abc import Collection, Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import Final

from common.errors import os_errors
from common.model.task import BlockedEndpoints
from worker.kernel.namespaces import in_network_namespace_at
from worker.kernel.net import netlink
from worker.kernel.net.interface_name import in_nft
from worker.kernel.net.links import has_ipv6
from worker.kernel.nft.nftables import Netfilter
from worker.network.attachment import Attachment, Sandbox

TABLE: Final = "inet swarmd-clone"


def isolation_rules(own: Sequence[Attachment]) -> str:
    """The nftables commands that replace the table, for a task with these interfaces on its own networks."""
    chains = {
        # Another task of the clone must not forge a request from outside, whose reply would pass.
        "prerouting": [
            f"iifname {in_nft(one.interface)} ip saddr != {one.address}/{one.prefix_length} drop"
            for one in own
            if one.address
        ],
        "forward": ["drop"],
        "output": [
            *(f"oifname {in_nft(name)} accept" for name in ("lo", *(one.interface for one in own))),
            "meta nfproto ipv4 ct direction reply accept",
            "meta l4proto tcp reject with tcp reset",  # a client fails at once, as without a route
            "drop",
        ],
    }
    return _table(chains)


def blocking_rules(blocked: BlockedEndpoints, host_addresses: Sequence[str]) -> str:
    """The nftables commands that replace the table. Only this host knows the addresses of its bridges."""
    addresses = sorted({*blocked.addresses, *host_addresses})
    ports = ", ".join(f"{port.protocol.value} . {port.published_port}" for port in blocked.ports)
    rules = ['oifname "lo" accept']
    for family, is_ipv6 in (("ip", False), ("ip6", True)):
        if listed := ", ".join(address for address in addresses if (":" in address) is is_ipv6):
            match = f"{family} daddr {{ {listed} }} meta l4proto . th dport {{ {ports} }}"
            rules += (f"{match} meta l4proto tcp reject with tcp reset", f"{match} drop")
    return _table({"output": rules})


def _table(chains: Mapping[str, Sequence[str]]) -> str:
    lines = [f"add table {TABLE}", f"delete table {TABLE}", f"add table {TABLE}"]
    for hook, rules in chains.items():
        lines.append(f"add chain {TABLE} {hook} {{ type filter hook {hook} priority 0; }}")
        lines += (f"add rule {TABLE} {hook} {rule}" for rule in rules)
    return "\n".join(lines)


async def isolate(sandbox: Sandbox, network_ids: Collection[str]) -> None:
    """Writes the rules, unless the sandbox is on these networks alone: they lead nowhere else.

    Raises:
        SystemFailureError: the kernel refused.
    """
    places = (sandbox.attachment, *sandbox.attachments)
    if any(one.network_id and one.network_id not in network_ids for one in places):
        own = [one for one in sandbox.attachments if one.network_id in network_ids]
        await asyncio.to_thread(_write, Path(sandbox.namespace), isolation_rules(own))


async def block(sandbox: Sandbox, blocked: BlockedEndpoints) -> None:
    """Writes the rules of a rehearsal's task.

    Raises:
        SystemFailureError: the kernel refused.
    """
    rules = blocking_rules(blocked, await asyncio.to_thread(_host_addresses))
    await asyncio.to_thread(_write, Path(sandbox.namespace), rules)


def _host_addresses() -> list[str]:
    with os_errors("cannot read the addresses of the host"):
        versions = (4, 6) if has_ipv6() else (4,)
        return [str(item.address.ip) for version in versions for item in netlink.addresses(version)]


def _write(namespace: Path, commands: str) -> None:
    with (
        os_errors("cannot isolate the task of a clone"),
        in_network_namespace_at(namespace),
        closing(Netfilter()) as netfilter,
    ):
        netfilter.run(commands)
