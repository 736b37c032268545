"""The series of containers and of the host, with cAdvisor's names and labels.

A node has thousands, and those of one container share their long labels. So the labels are formatted once, and the
lines are joined here: prometheus-client would take twenty times as long.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

from common.metrics.reports import (
    CONTAINERS_MAX,
    DEVICE_COUNTERS,
    DEVICES_MAX,
    HOST_DEVICES_MAX,
    INTERFACE_COUNTERS,
    PROCESS_STATES,
    ContainerReport,
    Counters,
    MetricsReport,
)
from common.metrics.series import VALUE_MAX
from common.model.stack import STACK_LABEL
from common.model.task import Task, task_name
from manager.status.metrics.exposition import Labels, label_text

LINES_PER_CHUNK: Final = 256
_PREFIX: Final = "container_label_com_docker_"
_CONTAINER_ID: Final = re.compile(r"[0-9a-f]{64}")
_SIMPLE: Final = (
    ("cpu_user_seconds_total", "cpu_user_seconds", "CPU time in user mode."),
    ("cpu_system_seconds_total", "cpu_system_seconds", "CPU time in kernel mode."),
    ("cpu_cfs_periods_total", "cpu_periods", "Elapsed periods of the CPU limit."),
    ("cpu_cfs_throttled_periods_total", "cpu_throttled_periods", "Periods in which the CPU limit was reached."),
    ("cpu_cfs_throttled_seconds_total", "cpu_throttled_seconds", "Time spent throttled by the CPU limit."),
    ("spec_cpu_period", "cpu_period_us", "Period of the CPU limit in microseconds."),
    ("spec_cpu_quota", "cpu_quota_us", "CPU time allowed in each period, in microseconds."),
    ("memory_usage_bytes", "memory_usage", "Memory in use, including the page cache."),
    ("memory_working_set_bytes", "memory_working_set", "Memory in use, without inactive file pages."),
    ("memory_cache", "memory_cache", "Page cache in bytes."),
    ("memory_rss", "memory_rss", "Anonymous memory in bytes."),
    ("spec_memory_limit_bytes", "memory_limit", "Memory limit; 0 if there is none."),
    ("start_time_seconds", "started_at", "Start time in seconds since the epoch."),
)  # fmt: skip
"""The name after ``container_``, the field of ``Counters``, and the help text."""

Samples = Iterable[tuple[str, float]]
SwarmLabels = Callable[[ContainerReport], Labels]


class _Subject(NamedTuple):
    """A container or the host, with its formatted labels."""

    labels: str
    counters: Counters
    interfaces: Mapping[str, Sequence[float]]
    devices: Mapping[str, Sequence[float]]


def labels_from_store(tasks: Mapping[str, Task], node_id: str) -> SwarmLabels:
    """For another node's report: a container has swarm labels only if the store has its task on that node."""

    def labels(container: ContainerReport) -> Labels:
        task = tasks.get(container.task_id)
        if task is None or task.node_id != node_id:
            return {}
        stack = task.service_labels.get(STACK_LABEL, "")
        return _swarm_labels(node_id, task.service_id, task.service_name, task_name(task), stack)

    return labels


def labels_from_report(node_id: str) -> SwarmLabels:
    """For this node's own report."""
    return lambda one: (
        _swarm_labels(node_id, one.service_id, one.service_name, one.name, one.stack)
        if one.task_id
        else {}
    )


def container_series(
    report: MetricsReport, swarm_labels: SwarmLabels, now: float
) -> Iterator[bytes]:
    """The text, in small chunks."""
    subjects = [_subject({"id": "/"}, report.host, HOST_DEVICES_MAX)]
    for one in {one.id: one for one in report.containers[:CONTAINERS_MAX]}.values():
        if _CONTAINER_ID.fullmatch(one.id):
            labels = {"id": f"/docker/{one.id}", "image": one.image, "name": one.name}
            subjects.append(_subject({**swarm_labels(one), **labels}, one.counters, DEVICES_MAX))
    for name, text, samples in _families(subjects, report, now):
        kind = "counter" if name.endswith("_total") and name != "fs_inodes_total" else "gauge"
        head = f"# HELP container_{name} {text}\n# TYPE container_{name} {kind}\n"
        lines = (
            f"container_{name}{{{labels}}} {value}\n"
            for labels, value in samples
            if 0 <= value <= VALUE_MAX
        )
        while chunk := "".join(islice(lines, LINES_PER_CHUNK)):
            yield (head + chunk).encode()
            head = ""


def _families(
    subjects: Sequence[_Subject], report: MetricsReport, now: float
) -> Iterator[tuple[str, str, Samples]]:
    """Each family's samples must be read before the next family."""
    yield "last_seen", "Time of the scrape.", ((one.labels, int(now)) for one in subjects)
    yield (
        "cpu_usage_seconds_total",
        "CPU time used.",
        ((f'{one.labels},cpu="total"', one.counters.cpu_seconds) for one in subjects),
    )
    for name, field, text in _SIMPLE:
        yield name, text, [(one.labels, getattr(one.counters, field)) for one in subjects]
    for index, name in enumerate(INTERFACE_COUNTERS):
        text = f"Network counter: {name.replace('_', ' ')}."
        yield f"network_{name}_total", text, _column((one.interfaces for one in subjects), index)
    for index, name in enumerate(DEVICE_COUNTERS):
        text = f"Block I/O counter: {name.replace('_', ' ')}."
        yield f"fs_{name}_total", text, _column((one.devices for one in subjects), index)
    yield (
        "tasks_state",
        "Processes by state.",
        (
            (f'{one.labels},state="{state}"', count)
            for one in subjects
            for state, count in zip(PROCESS_STATES, one.counters.processes, strict=False)
        ),
    )
    disk = report.filesystem
    root = partial(_one_sample, label_text({"id": "/", "device": disk.device}))
    yield "fs_usage_bytes", "Used space on the file system of the data root.", root(disk.used)
    yield "fs_limit_bytes", "Size of the file system of the data root.", root(disk.size)
    if disk.inodes > 0:  # btrfs has no limit
        yield "fs_inodes_total", "Inodes of that file system.", root(disk.inodes)
        yield "fs_inodes_free", "Free inodes of that file system.", root(disk.inodes_free)


def _one_sample(labels: str, value: float) -> Samples:
    return [(labels, value)]


def _column(tables: Iterable[Mapping[str, Sequence[float]]], index: int) -> Samples:
    return (
        (labels, values[index])
        for table in tables
        for labels, values in table.items()
        if index < len(values)
    )


def _subject(labels: Labels, counters: Counters, devices_max: int) -> _Subject:
    text = label_text(labels)

    def by(key: str, table: Mapping[str, Sequence[float]]) -> dict[str, Sequence[float]]:
        rows = islice(table.items(), devices_max)
        return {f"{text},{label_text({key: name})}": values for name, values in rows if name}

    return _Subject(
        text, counters, by("interface", counters.interfaces), by("device", counters.devices)
    )


def _swarm_labels(node_id: str, service_id: str, service: str, task: str, stack: str) -> Labels:
    return {
        f"{_PREFIX}stack_namespace": stack,
        f"{_PREFIX}swarm_node_id": node_id,
        f"{_PREFIX}swarm_service_id": service_id,
        f"{_PREFIX}swarm_service_name": service,
        f"{_PREFIX}swarm_task_name": task,
    }
