"""Reads the memory that counts when it runs out, of the host and of a cgroup's directory, in v1 and v2."""

import os

from worker.kernel.cgroup.interface import keyed_numbers, read_text


def used_bytes(group: str) -> int:
    """Anonymous, shared and swapped memory. The kernel drops the page cache before it kills a process."""
    stat = keyed_numbers(_read(group, "memory.stat"))
    if "total_rss" in stat:
        return stat["total_rss"] + stat.get("total_shmem", 0) + stat.get("total_swap", 0)
    return stat.get("anon", 0) + stat.get("shmem", 0) + _number(group, "memory.swap.current")


def peak_bytes(group: str) -> int:
    """The highest usage, with the page cache; 0 in v2 before Linux 5.19."""
    return _number(group, "memory.peak") or _number(group, "memory.max_usage_in_bytes")


def limit_bytes(group: str) -> int:
    """Without a limit, it is 0 in v2 and huge in v1."""
    return _number(group, "memory.max") or _number(group, "memory.limit_in_bytes")


def has_hit_limit(group: str) -> bool:
    """Whether the group ran out at its own limit. v1 only shows that it has reached it, even if with page cache."""
    if events := _read(group, "memory.events"):
        return keyed_numbers(events).get("oom", 0) > 0
    return _number(group, "memory.failcnt") > 0 or 0 < limit_bytes(group) <= peak_bytes(group)


def total_and_available(parent: str, proc: str) -> tuple[int, int]:
    """The bytes for all groups in ``parent``: the host's memory and swap, or a lower limit of a group above them."""
    kib = keyed_numbers(read_text(f"{proc}/meminfo").replace(" kB", ""))
    total = (kib["MemTotal:"] + kib.get("SwapTotal:", 0)) * 1024
    available = (kib["MemAvailable:"] + kib.get("SwapFree:", 0)) * 1024
    while parent.strip("/"):
        if 0 < (limit := limit_bytes(parent)) <= total:
            total, available = limit, min(available, max(limit - used_bytes(parent), 0))
        parent = os.path.dirname(parent)
    return total, available


def _number(group: str, name: str) -> int:
    text = _read(group, name).strip()
    return int(text) if text.isdigit() else 0


def _read(group: str, name: str) -> str:
    try:
        return read_text(f"{group}/{name}") if group else ""
    except OSError:  # a file of the other version, or the group has just been removed
        return ""
