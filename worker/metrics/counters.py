"""Reads the counters of a scrape, with cAdvisor's definitions. Everything here blocks."""

import os
from collections.abc import Callable, Sequence
from functools import cache
from typing import TYPE_CHECKING, Final

from common.metrics.reports import (
    DEVICES_MAX,
    HOST_DEVICES_MAX,
    PROCESS_STATES,
    ContainerReport,
    Counters,
)
from common.metrics.series import MISSING
from common.model.stack import STACK_LABEL
from common.system.limit_log import limited, log_limit
from worker.containers.record import SERVICE_ID_LABEL, SERVICE_NAME_LABEL, Container
from worker.kernel.cgroup.interface import read_text
from worker.metrics import procfs
from worker.metrics.sampler import has_own_network
from worker.runtime.usage import (
    BlockIo,
    read_block_operations,
    read_cpu_quota,
    read_usage,
    working_set,
)

if TYPE_CHECKING:
    from worker.kernel.cgroup.interface import Cgroups

PROCESSES_MAX: Final = 4096
"""Processes whose state is read in one scrape. A container that would exceed it has no such series."""
_STATES: Final = {
    "R": "running",
    "S": "sleeping",
    "T": "stopped",
    "t": "stopped",
    "D": "uninterruptible",
}
_NANO: Final = 1e9


def read_host(uplinks: procfs.Uplinks) -> Counters:
    """The whole host: cAdvisor's root cgroup."""
    times, memory = procfs.read_cpu_times(), procfs.read_memory()
    return Counters(
        cpu_seconds=times.user + times.system,
        cpu_user_seconds=times.user,
        cpu_system_seconds=times.system,
        memory_usage=memory.total - memory.free,
        memory_working_set=memory.total - memory.available,
        memory_cache=memory.cache,
        memory_rss=memory.anonymous,
        memory_limit=memory.total,
        started_at=times.booted_at,
        interfaces=dict(limited(uplinks.read().items(), HOST_DEVICES_MAX, "uplinks have metrics")),
    )


def read_containers(
    cgroups: "Callable[[], Cgroups]", containers: Sequence[Container]
) -> tuple[ContainerReport, ...]:
    """The containers that still run."""
    reports, processes_left, name_of = [], PROCESSES_MAX, cache(procfs.device_name)
    uncounted = 0
    for container in containers:
        try:
            pids = cgroups().processes(container.id)
            counted = pids if len(pids) <= processes_left else ()
            counters = _counters(cgroups(), container, counted, name_of)
        except OSError:
            continue  # it has just ended
        processes_left -= len(counted)
        uncounted += len(counted) < len(pids)
        reports.append(_report(container, counters))
    if uncounted:
        log_limit(
            len(reports) - uncounted, len(reports), "containers have metrics of process states"
        )
    return tuple(reports)


def _report(container: Container, counters: Counters) -> ContainerReport:
    config = container.config
    labels = {**config.spec.labels, **config.labels} if config.task_id else {}
    return ContainerReport(
        id=container.id,
        name=config.name,
        image=config.spec.image,
        counters=counters,
        task_id=config.task_id,
        service_id=labels.get(SERVICE_ID_LABEL, ""),
        service_name=labels.get(SERVICE_NAME_LABEL, ""),
        stack=labels.get(STACK_LABEL, ""),
    )


def _counters(
    cgroups: "Cgroups",
    container: Container,
    pids: Sequence[int],
    name_of: Callable[[int, int], str],
) -> Counters:
    usage = read_usage(cgroups, container.id)
    quota, period = read_cpu_quota(cgroups, container.id)
    detail = usage.memory_detail
    interfaces = procfs.read_interfaces(container.pid) if has_own_network(container) else {}
    devices = _devices(usage.block_io, read_block_operations(cgroups, container.id), name_of)
    measured = f"of container {container.config.name} have metrics"
    return Counters(
        cpu_seconds=usage.cpu_ns / _NANO,
        cpu_user_seconds=usage.cpu_user_ns / _NANO,
        cpu_system_seconds=usage.cpu_system_ns / _NANO,
        cpu_period_us=period or MISSING,
        cpu_quota_us=quota or MISSING,
        cpu_periods=usage.periods if quota else MISSING,
        cpu_throttled_periods=usage.throttled_periods if quota else MISSING,
        cpu_throttled_seconds=usage.throttled_ns / _NANO if quota else MISSING,
        memory_usage=usage.memory_bytes,
        memory_working_set=working_set(usage.memory_bytes, detail),
        memory_cache=detail.get("total_cache", detail.get("file", MISSING)),
        memory_rss=detail.get("total_rss", detail.get("anon", MISSING)),
        memory_limit=usage.memory_limit_bytes,
        started_at=container.started_at,
        interfaces=dict(limited(interfaces.items(), DEVICES_MAX, f"interfaces {measured}")),
        devices=dict(limited(devices.items(), DEVICES_MAX, f"block devices {measured}")),
        processes=_process_states(pids) if pids else (),
    )


def _devices(
    transferred: BlockIo, operations: BlockIo, name_of: Callable[[int, int], str]
) -> dict[str, tuple[float, ...]]:
    """``DEVICE_COUNTERS`` of the devices that the container has used."""
    found: dict[tuple[int, int], list[float]] = {}
    for offset, rows in ((0, transferred), (2, operations)):
        for major, minor, direction, count in rows:
            if count:
                counters = found.setdefault((major, minor), [0.0] * 4)
                counters[offset + (direction == "write")] = count
    return {name_of(*device): tuple(found[device]) for device in sorted(found)}


def _process_states(pids: Sequence[int]) -> tuple[float, ...]:
    states = []
    for pid in pids:
        try:
            stat = read_text(f"/proc/{pid}/stat")
        except OSError:
            continue  # it has just ended
        states.append(_STATES.get(stat.rpartition(") ")[2][:1]))
    return tuple(map(states.count, PROCESS_STATES))


def read_own_process() -> tuple[float, float]:
    """The CPU seconds and the resident bytes of the daemon."""
    times, pages = os.times(), int(read_text("/proc/self/statm").split()[1])
    return times.user + times.system, pages * os.sysconf("SC_PAGE_SIZE")
