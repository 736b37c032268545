"""The lab's network: a bridge in its own namespace, with one port per host and nftables rules for partitions."""

import ipaddress
import json
import sys
import threading
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Protocol

from cli.lab.conditions import HOME, NO_NAT, Conditions
from cli.lab.emulators.relay import TAP, Uplink
from cli.lab.programs import Emulator, ProgramFailedError, inside, ip, run

BRIDGE = "br0"
_CUTS = """
table bridge cuts {
    set mute { type ifname; }
    set deaf { type ifname; }
    set apart { type ifname . ifname; }
    chain from_host { type filter hook prerouting priority 0; iifname @mute drop; }
    chain to_host { type filter hook postrouting priority 0; oifname @deaf drop; }
    chain between_hosts { type filter hook forward priority 0; iifname . oifname @apart drop; }
}
"""
"""mute: drops what a host sends. deaf: drops what is sent to it. apart: drops frames from one host to another."""
_NAT = """
add table ip router
add chain ip router outbound { type nat hook postrouting priority 100; }
add chain ip router inbound { type nat hook prerouting priority -100; }
add chain ip router own_ports { type filter hook input priority 0; }
add rule ip router own_ports meta l4proto != icmp drop
"""
_HOME_LAN = "192.168.0"
"""All homes have the same private addresses, as with routers of one make."""
_HOME_UDP_SECONDS = 30
_UDP_TIMEOUT = "/proc/sys/net/netfilter/nf_conntrack_udp_timeout"
_NO_CHECKSUM_OFFLOAD = """
import array, fcntl, socket, struct
request, handle = array.array("I", (0x17, 0)), socket.socket()
fcntl.ioctl(handle, 0x8946, struct.pack("16sP16x", b"lan0", request.buffer_info()[0]))
"""
"""``ethtool -K lan0 tx off``: NAT corrupts a tunnel's packets unless their checksums are complete, as on a wire."""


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
        self.ports: dict[str, Port] = {}
        self._relay = Emulator("relay.py", namespace, namespace)
        self._relay_lock = threading.Lock()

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
        self._relay.stop()
        run("ip", "netns", "del", self.namespace, check=False)

    def port(self, number: int, name: str) -> "Port":
        """The port of a host; its number determines the host's address."""
        self.ports[name] = Port(self, name, f"{self._network[number]}", self._network.prefixlen)
        return self.ports[name]

    @property
    def needs_relay(self) -> bool:
        """Whether any host has a condition that the relay emulates."""
        return any(port.uplink != Uplink(name) for name, port in self.ports.items())

    def apply_conditions(self, names: Iterable[str]) -> None:
        """Sends the traffic to these hosts through the relay, or directly if no host needs it.

        Raises:
            ProgramFailedError: the kernel lacks a feature.
        """
        with self._relay_lock:
            listed = json.loads(run("ip", "-n", self.namespace, "-json", "link").stdout)
            links = {link["ifname"] for link in listed}
            plugged = sorted(links.intersection(names))
            if self.needs_relay:
                try:
                    self._start_relay(plugged, has_tap=TAP in links)
                except ProgramFailedError as error:
                    hint = "network conditions need the kernel modules tun, sch_ingress, cls_u32 and act_mirred"
                    raise ProgramFailedError(str(error), hint=hint) from error
            elif TAP in links:
                self._tc((f"qdisc del dev {name} clsact" for name in plugged), check=False)
                self._relay.stop()
                ip(self.namespace, [f"link del {TAP}"])

    def _start_relay(self, plugged: Iterable[str], *, has_tap: bool) -> None:
        if not has_tap:
            ip(self.namespace, [f"tuntap add {TAP} mode tap", f"link set {TAP} txqueuelen 4096 up"])
        uplinks = {
            mac_of(port.address).replace(":", ""): port.uplink for port in self.ports.values()
        }
        self._relay.start(self.address, json.dumps(uplinks))
        queues = json.loads(run("tc", "-n", self.namespace, "-json", "qdisc").stdout)
        redirected = {queue["dev"] for queue in queues if queue["kind"] == "clsact"}
        for name in set(plugged) - redirected:
            match = f"filter add dev {name} egress protocol ip prio 1 u32 match ether"
            lines = [
                f"qdisc add dev {name} clsact",
                f"{match} src {mac_of(self.address)} classid :1",  # clients pass
                f"{match} dst {mac_of(self.ports[name].address)} action mirred egress redirect dev {TAP}",
            ]
            self._tc(lines)

    def _tc(self, lines: Iterable[str], *, check: bool = True) -> None:
        text = "\n".join(lines) + "\n"
        run("tc", "-force", "-n", self.namespace, "-batch", "-", text=text, check=check)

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
        self._switch = switch
        self.router = f"{switch.namespace}-{name}@router"  # no lab's name has an @
        self.conditions = Conditions()

    @property
    def uplink(self) -> Uplink:
        """Its conditions for the relay."""
        return Uplink(self._name, *(getattr(self.conditions, name) for name in Uplink._fields[1:]))

    def plug(self, namespace: str) -> None:
        """Connects a namespace to the bridge; with NAT through a router, which takes the host's address."""
        if self.conditions.nat != NO_NAT:
            self._make_router(namespace)
            namespace = self.router
        lines = [
            f"link add eth0 address {mac_of(self.address)} type veth peer name {self._name} netns {self.client}",
            f"addr add {self.address}/{self._prefix_length} dev eth0",
            "link set eth0 up",
        ]
        ip(namespace, lines)
        run("ip", "-n", self.client, "link", "set", "dev", self._name, "master", BRIDGE, "up")
        if self._switch.needs_relay:
            self._switch.apply_conditions([self._name])

    def _make_router(self, host: str) -> None:
        is_home = self.conditions.nat == HOME
        lan = _HOME_LAN if is_home else f"192.168.{self.address.rpartition('.')[2]}"
        run("ip", "netns", "add", self.router)
        # Not eth0: a node follows a new address of its interface, and would advertise the private one.
        ip(self.router, [f"link add lan0 type veth peer name lan0 netns {host}"])
        for number, namespace in enumerate((self.router, host), 1):
            ip(namespace, [f"addr add {lan}.{number}/24 dev lan0", "link set lan0 up"])
        ip(host, [f"route add default via {lan}.1"])
        run(*inside(host), sys.executable, "-ISc", _NO_CHECKSUM_OFFLOAD)
        run(*inside(self.router), "tee", "/proc/sys/net/ipv4/ip_forward", text="1")
        rules = (
            ["outbound oifname eth0 masquerade random"]
            if is_home
            else ["outbound oifname eth0 masquerade", f"inbound iifname eth0 dnat to {lan}.2"]
        )
        text = _NAT + "".join(f"add rule ip router {rule}\n" for rule in rules)
        run(*inside(self.router), "nft", "-f", "-", text=text)
        if is_home:
            run(
                *inside(self.router),
                "tee",
                _UDP_TIMEOUT,
                f"{_UDP_TIMEOUT}_stream",
                text=str(_HOME_UDP_SECONDS),
            )

    def unplug(self) -> None:
        """Removes the link, and the router."""
        run("ip", "-n", self.client, "link", "del", "dev", self._name, check=False)
        if Path("/run/netns", self.router).exists():
            ip(self.router, ["link del lan0"], check=False)
            run("ip", "netns", "del", self.router)

    def erase(self) -> None:
        """Does nothing: the port is removed with the host's namespace."""
