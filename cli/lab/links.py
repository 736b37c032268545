"""The lab's network: a bridge in its own namespace, with one port per host and nftables rules for partitions."""

import ipaddress
import json
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Protocol

from cli.lab.programs import inside, ip, run

BRIDGE = "br0"
_CUTS = """
table bridge cuts {
    set mute { type ifname; }
    set deaf { type ifname; }
    set apart { type ifname . ifname; }
    chain from { type filter hook prerouting priority 0; iifname @mute drop; }
    chain to { type filter hook postrouting priority 0; oifname @deaf drop; }
    chain between { type filter hook forward priority 0; iifname . oifname @apart drop; }
}
"""
"""mute: drops what a host sends. deaf: drops what is sent to it. apart: drops frames from one host to another."""


class Link(Protocol):
    """Connects a host's network namespace."""

    address: str
    """The host's."""
    client: str
    """A namespace from which the host is reached."""

    def plug(self, namespace: str) -> None:
        """Creates ``eth0`` in a new namespace."""
        ...

    def unplug(self) -> None:
        """Removes the link."""
        ...

    def erase(self) -> None:
        """Removes resources that only this link uses."""
        ...


@dataclass(frozen=True)
class Cuts:
    """The current partitions, read from the switch."""

    mute: frozenset[str] = frozenset()
    deaf: frozenset[str] = frozenset()
    apart: frozenset[tuple[str, str]] = frozenset()
    """From, to."""

    def of(self, host: str) -> Iterator[str]:
        """Describes each partition of a host."""
        if host in self.mute:
            yield "cut off" if host in self.deaf else "not heard"
        for one, other in sorted(self.apart):
            if one == host:
                both = (other, one) in self.apart
                yield f"cut from {other}" if both else f"not heard by {other}"
            elif other == host and (other, one) not in self.apart:
                yield f"does not hear {one}"

    def removals(self, host: str) -> Iterator[str]:
        """The ``nft`` commands that remove all partitions of a host."""
        for name, members in (("mute", self.mute), ("deaf", self.deaf)):
            if host in members:
                yield f"delete element bridge cuts {name} {{ {host} }}"
        for one, other in sorted(self.apart):
            if host in (one, other):
                yield f"delete element bridge cuts apart {{ {one} . {other} }}"


def read_cuts(listed: str) -> Cuts:
    """Parses the output of ``nft -j list table bridge cuts``."""
    sets: dict[str, list[Any]] = {
        item["set"]["name"]: item["set"].get("elem", [])
        for item in json.loads(listed)["nftables"]
        if "set" in item
    }
    return Cuts(
        mute=frozenset(sets.get("mute", ())),
        deaf=frozenset(sets.get("deaf", ())),
        apart=frozenset((one, other) for one, other in _pairs(sets.get("apart", ()))),
    )


def _pairs(elements: Iterable[Any]) -> Iterator[tuple[str, str]]:
    for element in elements:
        one, other = element["concat"]
        yield one, other


def mac_of(address: str) -> str:
    """What a host or the switch has with an IP address.

    It stays the same when a host loses its power, as that of a network card: the others remember it. A bridge would
    take that of one of its ports, and another when this port goes.
    """
    return f"02:00:{ipaddress.IPv4Address(address).packed.hex(':')}"


class Switch:
    """A bridge in its own namespace, which clients use, too.

    Partitions drop frames silently, as a broken cable does: connections stay open.
    """

    def __init__(self, namespace: str, network: str) -> None:
        self.namespace = namespace
        self._network = ipaddress.IPv4Network(network)

    @property
    def address(self) -> str:
        """The address of the bridge, which clients use."""
        return f"{self._network[-2]}"

    def is_there(self) -> bool:
        """Whether its namespace exists."""
        return Path("/run/netns", self.namespace).exists()

    def make(self) -> None:
        """Creates the namespace, the bridge and the nftables table."""
        run("ip", "netns", "add", self.namespace)
        lines = [
            "link set lo up",
            f"link add {BRIDGE} address {mac_of(self.address)} type bridge",
            f"addr add {self.address}/{self._network.prefixlen} dev {BRIDGE}",
            f"link set {BRIDGE} up",
        ]
        ip(self.namespace, lines)
        self._nft(_CUTS)

    def erase(self) -> None:
        """Removes it."""
        run("ip", "netns", "del", self.namespace, check=False)

    def port(self, number: int, name: str) -> "Port":
        """The port of a host; its number determines the host's address."""
        return Port(self, name, f"{self._network[number]}", self._network.prefixlen)

    def cut(self, name: str, *, from_: str | None = None, one_way: bool = False) -> None:
        """Partitions a host from another or from all; ``one_way`` drops only what it sends."""
        if from_ is None:
            self._nft(f"add element bridge cuts mute {{ {name} }}")
            if not one_way:
                self._nft(f"add element bridge cuts deaf {{ {name} }}")
            return
        self._nft(f"add element bridge cuts apart {{ {name} . {from_} }}")
        if not one_way:
            self._nft(f"add element bridge cuts apart {{ {from_} . {name} }}")

    def cuts(self) -> Cuts:
        """The current partitions."""
        listed = run(*inside(self.namespace), "nft", "-j", "list", "table", "bridge", "cuts")
        return read_cuts(listed.stdout)

    def heal(self, name: str | None = None) -> None:
        """Removes all partitions, or those of one host."""
        if name is None:
            sets = ("mute", "deaf", "apart")
            self._nft("".join(f"flush set bridge cuts {kind}\n" for kind in sets))
            return
        self._nft("\n".join(self.cuts().removals(name)) + "\n")

    def _nft(self, commands: str) -> None:
        run(*inside(self.namespace), "nft", "-f", "-", text=commands)


class Port:
    """A host's port on the switch."""

    def __init__(self, switch: Switch, name: str, address: str, prefix_length: int) -> None:
        self.client, self.address = switch.namespace, address
        self._name, self._prefix_length = name, prefix_length

    def plug(self, namespace: str) -> None:
        """Connects a new namespace to the bridge."""
        lines = [
            f"link add eth0 address {mac_of(self.address)} type veth peer name {self._name} netns {self.client}",
            f"addr add {self.address}/{self._prefix_length} dev eth0",
            "link set eth0 up",
        ]
        ip(namespace, lines)
        run("ip", "-n", self.client, "link", "set", "dev", self._name, "master", BRIDGE, "up")

    def unplug(self) -> None:
        """Removes the link."""
        run("ip", "-n", self.client, "link", "del", "dev", self._name, check=False)

    def erase(self) -> None:
        """Does nothing: the port is removed with the host's namespace."""
