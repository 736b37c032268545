"""Reads a container's resource usage from its cgroup (``docker stats``). Runs in swarmd: it needs no supervisor."""

import os
from collections.abc import Mapping
from typing import TYPE_CHECKING

from worker.kernel.cgroup.interface import keyed_numbers, read_text
from worker.runtime.bundle import Usage

if TYPE_CHECKING:
    from worker.kernel.cgroup.interface import Cgroups

UNLIMITED_FROM = 1 << 60
"""v1 shows "no limit" as the largest multiple of a page."""
TICKS_PER_SECOND = 100
"""Of ``cpuacct.stat``: the kernel's USER_HZ, the same on all machines."""
_NANO = 10**9
_DIRECTIONS = {"Read": "read", "Write": "write", "rbytes": "read", "wbytes": "write"}
_BYTES_FILES = ("blkio.throttle.io_service_bytes_recursive", "blkio.throttle.io_service_bytes")
_OPERATIONS_FILES = ("blkio.throttle.io_serviced_recursive", "blkio.throttle.io_serviced")

BlockIo = tuple[tuple[int, int, str, int], ...]


def read_usage(cgroups: "Cgroups", container_id: str) -> Usage:
    """Reads the resource usage of a container.

    Raises:
        FileNotFoundError: it has no group.
    """
    if group := _unified_group(cgroups, container_id):
        return _usage_v2(group)
    paths = ("cpu", "cpuacct", "memory", "pids", "blkio")
    return _usage_v1({name: cgroups.place(name, container_id) for name in paths})


def read_cpu_and_memory(cgroups: "Cgroups", container_id: str) -> tuple[float, int, int]:
    """CPU seconds, working set and memory limit of a container, from few files; raises as ``read_usage``."""
    if group := _unified_group(cgroups, container_id):
        seconds = _keyed(_text(group, "cpu.stat"), "usage_usec") / 1e6
        used, limit = _number(group, "memory.current"), _number(group, "memory.max")
        inactive = _keyed(_text(group, "memory.stat"), "inactive_file")
    else:
        seconds = _number(cgroups.place("cpuacct", container_id), "cpuacct.usage") / _NANO
        group = cgroups.place("memory", container_id)
        used, limit = _number(group, "memory.usage_in_bytes"), _memory_limit_v1(group)
        inactive = _keyed(_text(group, "memory.stat"), "total_inactive_file")
    return seconds, max(used - inactive, 0), limit


def working_set(memory_bytes: int, detail: Mapping[str, int]) -> int:
    """The memory in use without inactive file pages, as cAdvisor and ``docker stats`` show it."""
    return max(memory_bytes - detail.get("total_inactive_file", detail.get("inactive_file", 0)), 0)


def read_cpu_quota(cgroups: "Cgroups", container_id: str) -> tuple[int, int]:
    """The CFS quota (0: none) and period in microseconds."""
    group = cgroups.place("cpu", container_id)
    if words := _text(group, "cpu.max").split():
        return (int(words[0]) if words[0].isdigit() else 0), int(words[1])
    return _number(group, "cpu.cfs_quota_us"), _number(group, "cpu.cfs_period_us")


def read_block_operations(cgroups: "Cgroups", container_id: str) -> BlockIo:
    """As ``Usage.block_io``, with the number of operations instead of bytes."""
    group = cgroups.place("blkio", container_id)
    if text := _text(group, "io.stat"):
        return block_io_v2(text, {"rios": "read", "wios": "write"})
    return block_io_v1(next(filter(None, (_text(group, name) for name in _OPERATIONS_FILES)), ""))


def _unified_group(cgroups: "Cgroups", container_id: str) -> str:
    """The directory of the container's cgroup v2; "" with v1."""
    group = cgroups.place("pids", container_id) or cgroups.place("memory", container_id)
    if not os.path.exists(f"{group}/cgroup.procs"):
        raise FileNotFoundError(2, f"no control group {container_id}")
    return group if os.path.exists(f"{group}/cgroup.controllers") else ""


def _memory_limit_v1(group: str) -> int:
    limit = _number(group, "memory.limit_in_bytes")
    return 0 if limit >= UNLIMITED_FROM else limit


def _usage_v1(paths: Mapping[str, str]) -> Usage:
    quota = keyed_numbers(_text(paths["cpu"], "cpu.stat"))
    ticks = keyed_numbers(_text(paths["cpuacct"], "cpuacct.stat"))
    memory, pids = paths["memory"], paths["pids"]
    transferred = next(filter(None, (_text(paths["blkio"], name) for name in _BYTES_FILES)), "")
    return Usage(
        cpu_ns=_number(paths["cpuacct"], "cpuacct.usage"),
        cpu_user_ns=ticks.get("user", 0) * _NANO // TICKS_PER_SECOND,
        cpu_system_ns=ticks.get("system", 0) * _NANO // TICKS_PER_SECOND,
        periods=quota.get("nr_periods", 0),
        throttled_periods=quota.get("nr_throttled", 0),
        throttled_ns=quota.get("throttled_time", 0),
        memory_bytes=_number(memory, "memory.usage_in_bytes"),
        memory_limit_bytes=_memory_limit_v1(memory),
        memory_detail=keyed_numbers(_text(memory, "memory.stat")),
        pids=_number(pids, "pids.current"),
        pids_limit=_number(pids, "pids.max"),
        block_io=block_io_v1(transferred),
        per_cpu_ns=tuple(
            int(word) for word in _text(paths["cpuacct"], "cpuacct.usage_percpu").split()
        ),
    )


def _usage_v2(group: str) -> Usage:
    processor = keyed_numbers(_text(group, "cpu.stat"))
    return Usage(
        cpu_ns=processor.get("usage_usec", 0) * 1000,
        cpu_user_ns=processor.get("user_usec", 0) * 1000,
        cpu_system_ns=processor.get("system_usec", 0) * 1000,
        periods=processor.get("nr_periods", 0),
        throttled_periods=processor.get("nr_throttled", 0),
        throttled_ns=processor.get("throttled_usec", 0) * 1000,
        memory_bytes=_number(group, "memory.current"),
        memory_limit_bytes=_number(group, "memory.max"),
        memory_detail=keyed_numbers(_text(group, "memory.stat")),
        pids=_number(group, "pids.current"),
        pids_limit=_number(group, "pids.max"),
        block_io=block_io_v2(_text(group, "io.stat")),
    )


def block_io_v1(text: str) -> BlockIo:
    """Reads lines as "8:0 Read 4096" of ``blkio.throttle.io_service_bytes``."""
    found = []
    for line in text.splitlines():
        words = line.split()
        if len(words) == 3 and words[1] in _DIRECTIONS:  # noqa: PLR2004 - device, direction, bytes
            found.append((*_device(words[0]), _DIRECTIONS[words[1]], int(words[2])))
    return tuple(found)


def block_io_v2(text: str, directions: Mapping[str, str] = _DIRECTIONS) -> BlockIo:
    """Reads lines as "8:0 rbytes=4096 wbytes=0 rios=1 …" of ``io.stat``."""
    found = []
    for line in text.splitlines():
        device, _, counters = line.partition(" ")
        for counter in counters.split():
            key, _, value = counter.partition("=")
            if key in directions:
                found.append((*_device(device), directions[key], int(value)))
    return tuple(found)


def _device(text: str) -> tuple[int, int]:
    major, _, minor = text.partition(":")
    return int(major), int(minor)


def _text(group: str, name: str) -> str:
    """A file of a controller; "" on a kernel without it."""
    try:
        return read_text(f"{group}/{name}") if group else ""
    except FileNotFoundError:
        return ""


def _number(group: str, name: str) -> int:
    """0 for "max" and -1, as for a missing file."""
    text = _text(group, name).strip()
    return int(text) if text.isdigit() else 0


def _keyed(text: str, key: str) -> int:
    """One number of a file with lines ``key number``, without parsing the others."""
    return int(f"\n{text}".partition(f"\n{key} ")[2].partition("\n")[0] or 0)
