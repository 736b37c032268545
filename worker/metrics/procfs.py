"""Reads the host's counters from /proc, and those of a container's network namespace. Everything here blocks."""

import os
from collections.abc import Mapping
from typing import Final, NamedTuple

from worker.kernel.cgroup.interface import read_text
from worker.kernel.net import netlink
from worker.network.bridge import is_ours
from worker.runtime.usage import TICKS_PER_SECOND

LOOPBACK: Final = "lo"
OWN_THREAD: Final = "thread-self"
"""Not "self": the main thread enters the network namespaces of containers."""
_INTERFACE_COLUMNS: Final = (0, 1, 2, 3, 8, 9, 10, 11)
_COLUMNS: Final = 16
RECEIVED, TRANSMITTED = 0, 4
"""The positions of the byte counts among an interface's counters."""

Interfaces = Mapping[str, tuple[float, ...]]


class CpuTimes(NamedTuple):
    """Seconds of all CPUs together."""

    user: float
    system: float
    booted_at: float


class Memory(NamedTuple):
    """The host's memory in bytes."""

    total: int
    free: int
    available: int
    cache: int
    anonymous: int


def read_cpu_times() -> CpuTimes:
    """The busy time of the host since it booted."""
    return parse_cpu_times(read_text("/proc/stat"))


def parse_cpu_times(text: str) -> CpuTimes:
    """Parses /proc/stat. Interrupts count as system time; idle, I/O wait and stolen time do not count."""
    user, nice, system, _, _, irq, softirq = map(int, text.split(maxsplit=8)[1:8])
    booted_at = text.partition("\nbtime ")[2].partition("\n")[0]
    return CpuTimes(
        (user + nice) / TICKS_PER_SECOND,
        (system + irq + softirq) / TICKS_PER_SECOND,
        float(booted_at or "nan"),
    )


def read_memory() -> Memory:
    """The host's memory."""
    return parse_memory(read_text("/proc/meminfo"))


def parse_memory(text: str) -> Memory:
    """Parses /proc/meminfo."""
    kib = {words[0]: int(words[1]) for words in map(str.split, text.splitlines())}
    names = ("MemTotal:", "MemFree:", "MemAvailable:", "Cached:", "AnonPages:")
    return Memory(*(kib.get(name, 0) * 1024 for name in names))


def read_interfaces(process: int | str) -> Interfaces:
    """The counters of each interface in the network namespace of a process, without the loopback."""
    return parse_interfaces(read_text(f"/proc/{process}/net/dev"))


def parse_interfaces(text: str) -> Interfaces:
    """Parses /proc/PID/net/dev into ``common.metrics.reports.INTERFACE_COUNTERS`` by name."""
    found = {}
    for line in text.encode(errors="replace").decode().split("\n")[2:]:
        name, _, rest = line.rpartition(":")
        name, numbers = name.strip(" "), rest.split()
        if name != LOOPBACK and len(numbers) >= _COLUMNS:
            found[name] = tuple([float(numbers[column]) for column in _INTERFACE_COLUMNS])
    return found


class Uplinks:
    """The interfaces that connect the host to others, so that no packet is counted twice."""

    def __init__(self) -> None:
        self._known: tuple[frozenset[str], frozenset[str]] = frozenset(), frozenset()
        """The names of all interfaces, and of the uplinks among them."""

    def read(self) -> Interfaces:
        """Their counters."""
        counters = read_interfaces(OWN_THREAD)
        names, uplinks = self._known
        if counters.keys() != names:
            uplinks = uplink_names(list(netlink.interfaces()))
            self._known = frozenset(counters), uplinks
        return {name: values for name, values in counters.items() if name in uplinks}


def uplink_names(links: list[netlink.Interface]) -> frozenset[str]:
    """The physical interfaces. A host that is itself a container has none: there, its veth and macvlan interfaces."""
    others = [link for link in links if link.name != LOOPBACK and not is_ours(link)]
    physical = [link for link in others if not link.kind]
    virtual = [
        link for link in others if link.kind in ("veth", "macvlan", "ipvlan") and not link.master
    ]
    return frozenset(link.name for link in physical or virtual)


def device_name(major: int, minor: int) -> str:
    """The path of a block device, as cAdvisor labels it; its numbers if it has none."""
    try:
        link = os.readlink(f"/sys/dev/block/{major}:{minor}")  # noqa: PTH115 - pathlib is slow
    except OSError:
        return f"{major}:{minor}"
    return f"/dev/{link.rpartition('/')[2]}"
