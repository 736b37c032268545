"""The kernel's rules after many small changes are those that are written at once."""

import ipaddress
import random
from collections.abc import Sequence
from pathlib import Path

from common.model.endpoint import Protocol
from integration.support.network_lab import Lab, in_lab
from worker.balancer.table import Backend, PublishedPort, key_of
from worker.kernel.nft.nftables import TABLE, Netfilter
from worker.network import rules
from worker.network.bridge import Bridge
from worker.network.ipam import Subnet

STEPS = 60
SEED = 7
HOST_ADDRESSES = ("", "0.0.0.0", "::", "203.0.113.1")


def listing(netfilter: Netfilter) -> list[str]:
    """The table without the order of elements, which is the kernel's."""
    words = netfilter.run(f"list table {TABLE}").replace("elements = {", " ").split("\n")
    return sorted(word.strip(" \t,}") for line in words for word in line.split(", "))


def bridge(rng: random.Random, number: int) -> Bridge:
    subnets: list[ipaddress.IPv4Network | ipaddress.IPv6Network] = [
        ipaddress.IPv4Network((f"10.{number}.0.0", rng.choice((16, 24, 28))))
    ]
    if rng.random() < 0.5:
        subnets.append(ipaddress.IPv6Network(f"fd00:{number}::/64"))
    return Bridge(
        name=f"br{number}",
        mtu=1500,
        subnets=tuple(map(Subnet.of, subnets)),
        is_internal=rng.random() < 0.2,
        is_isolated=rng.random() < 0.2,
        masquerades=rng.random() < 0.8,
    )


def test_bridges_that_come_and_go(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        rng = random.Random(SEED)
        present: dict[int, Bridge] = {}
        lab.netfilter.run(rules.bridge_rules(TABLE, ()))
        for _ in range(STEPS):
            number = rng.randrange(12)
            gone, new = present.pop(number, None), bridge(rng, number)
            if gone is None or rng.random() < 0.5:
                present[number] = new
            lab.netfilter.change(
                [] if gone is None else [*rules.elements(gone)],
                [*rules.elements(new)] if number in present else [],
            )
            by_steps = listing(lab.netfilter)
            lab.netfilter.run(rules.bridge_rules(TABLE, [*present.values()]))
            assert by_steps == listing(lab.netfilter)

    in_lab(tmp_path, body)


def ports(rng: random.Random, number: int) -> Sequence[PublishedPort]:
    """What one container publishes."""
    backends = [Backend(f"172.17.0.{number + 2}", 80), Backend(f"fd00::{number + 2}", 80)]
    return [
        PublishedPort(
            protocol=rng.choice((Protocol.TCP, Protocol.UDP)),
            port=20_000 + 10 * number + more,
            address=rng.choice(HOST_ADDRESSES),
            backends=tuple(backends[: rng.randint(0, 2)]),
        )
        for more in range(rng.randint(1, 3))
    ]


def test_ports_that_are_published_and_released(tmp_path: Path) -> None:
    async def body(lab: Lab) -> None:
        rng = random.Random(SEED)
        present: dict[int, Sequence[PublishedPort]] = {}
        await lab.ports.sync([])
        for _ in range(STEPS):
            number = rng.randrange(8)
            released = [key_of(port) for port in present.pop(number, ())]
            if not released or rng.random() < 0.5:
                present[number] = ports(rng, number)
            assert await lab.ports.change(released, ()) == []
            assert await lab.ports.change((), present.get(number, ())) == []
            by_steps = listing(lab.netfilter)
            assert await lab.ports.is_complete()

            lab.netfilter.run(f"delete table {TABLE}")
            await lab.ports.renew()
            assert by_steps == listing(lab.netfilter)
        everything = [port for held in present.values() for port in held]
        assert await lab.ports.sync(everything) == []
        assert by_steps == listing(lab.netfilter)

    in_lab(tmp_path, body)
