"""Merges the histories that nodes report, and renders usage as JSON. Nothing in a report is trusted. Pure."""

import math
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from common.metrics import series
from common.metrics.reports import (
    CONTAINERS_MAX,
    ContainerHistory,
    HistoryQuery,
    HistoryReport,
    UsageReport,
)
from common.metrics.series import (
    INTERVAL_SECONDS,
    NO_SAMPLE,
    QUANTITIES,
    Series,
    plausible,
)
from common.model.engine_json import shown_time
from common.model.node import Node, node_name
from common.model.task import Task, shown_slot
from manager.status.metrics.request_history import RequestSum

Json = dict[str, Any]
SERIES_MAX: Final = 100
"""Tasks with series in one response, divided among the nodes."""
TEXT_CHARACTERS_MAX: Final = 256
_DIGITS: Final = (4, None, None, None)


@dataclass(frozen=True, slots=True, kw_only=True)
class Window:
    """The intervals of a response."""

    first: int
    """The number of the first one since the epoch; a multiple of ``step``."""
    intervals: int
    step: int
    """Intervals per point; 0 without series."""

    @property
    def points(self) -> int:
        """The length of each series."""
        return math.ceil(self.intervals / self.step) if self.step else 0


def window_of(now: float, seconds: int, points: int) -> Window:
    """The last complete intervals. Points begin at multiples of the step, so charts do not change shape over time."""
    end, count = int(now // INTERVAL_SECONDS), math.ceil(seconds / INTERVAL_SECONDS)
    step = math.ceil(count / points) if points else 0
    first = end - count + (count - end) % (step or 1)
    return Window(first=first, intervals=end - first, step=step)


def query_of(
    window: Window, services: tuple[str, ...] | None, nodes: int, *, of_host: bool
) -> HistoryQuery:
    """The query for each of so many nodes."""
    return HistoryQuery(
        intervals=window.intervals,
        step=window.step or 1,
        series_max=max(SERIES_MAX // max(nodes, 1), 1) if window.step else 0,
        services=services,
        of_host=of_host,
    )


@dataclass(slots=True)
class MergedHistory:
    """The sum of the reports of some nodes. Its size does not grow with their number, except for errors and gaps."""

    window: Window
    query: HistoryQuery
    routers: Collection[str] | None = None
    """The nodes whose requests count; None if no service has a route."""
    lost_at: Mapping[str, float] = field(default_factory=dict)
    """When each router that is not asked has stopped reporting, by its name."""
    _requests: RequestSum = field(init=False)
    _total: list[Series] = field(default_factory=list)
    _current: tuple[float, ...] = NO_SAMPLE
    _tasks: list[Json] = field(default_factory=list)
    _omitted: int = 0
    errors: list[Json] = field(default_factory=list)

    def __post_init__(self) -> None:
        self._requests = RequestSum(self.window.intervals)
        for name, time in self.lost_at.items():
            self._requests.lose(name, self._points_until(time))

    def add(self, node: Node, report: HistoryReport, tasks: Mapping[str, Task]) -> None:
        """Adds a node's report; an invalid one becomes an error. ``tasks`` are those of the store."""
        length = self.window.intervals
        try:
            total = _unpack(report.total, length)
            listed = list(self._listed(node, report, tasks))
            if node.id in (self.routers or ()):
                joined_at = self._points_until(shown_time(node.created_at))
                self._requests.add(
                    node_name(node), report.requests, joined_at, report.requests_waiting
                )
        except ValueError:
            self.add_error(node, "the node sent an invalid report")
            return
        if self._total:
            total = [series.add_up(pair, length) for pair in zip(self._total, total, strict=True)]
        self._total = total
        self._current = tuple(
            map(series.total, zip(self._current, _sample(report.current), strict=True))
        )
        self._tasks = sorted([*self._tasks, *listed], key=lambda task: not task["Running"])
        self._omitted += max(report.containers_omitted, 0) + len(self._tasks[CONTAINERS_MAX:])
        del self._tasks[CONTAINERS_MAX:]

    def add_error(self, node: Node, reason: str) -> None:
        """Notes a node that is missing from the total."""
        if node.id in (self.routers or ()):
            self._requests.lose(node_name(node), self.window.intervals)
        self.errors.append({"NodeID": node.id, "Hostname": node_name(node), "Error": reason})

    def render(self) -> Json:
        """The response."""
        window = self.window
        total = self._total or [series.empty(window.intervals)] * len(QUANTITIES)
        has_history = not math.isnan(series.peak(total[1]))
        values: Sequence[Sequence[float]] = (
            total if has_history else [[one] for one in self._current]
        )
        return {
            **({} if self.routers is None else {"Requests": self._requests.render(window.step)}),
            "Start": window.first * INTERVAL_SECONDS,
            "StepSeconds": (window.step or 1) * INTERVAL_SECONDS,
            "Total": {
                "Current": _values(self._current),
                "Average": _values([*map(series.mean, values)]),
                "Peak": _values([*map(series.peak, values)]),
                "Series": _series([series.downsample(one, window.step) for one in total])
                if window.step
                else None,
            },
            "Tasks": sorted(self._tasks, key=_order),
            "TasksOmitted": self._omitted,
            "Errors": sorted(self.errors, key=lambda error: error["Hostname"]),
        }

    def _points_until(self, time: float) -> int:
        return math.ceil(time / INTERVAL_SECONDS) - self.window.first

    def _listed(
        self, node: Node, report: HistoryReport, tasks: Mapping[str, Task]
    ) -> Iterator[Json]:
        wanted = None if self.query.services is None else set(self.query.services)
        for rank, container in enumerate(report.containers[:CONTAINERS_MAX]):
            task = tasks.get(container.task_id)
            service_id = container.service_id if task is None else task.service_id
            is_foreign = task is not None and task.node_id != node.id
            if is_foreign or (wanted is not None and service_id not in wanted):
                continue
            has_series = rank < self.query.series_max and container.series
            yield {
                "ID": container.task_id[:TEXT_CHARACTERS_MAX],
                "Name": _name(container, task, node),
                "ContainerID": container.id[:TEXT_CHARACTERS_MAX],
                "ServiceID": service_id[:TEXT_CHARACTERS_MAX],
                "NodeID": node.id,
                "Hostname": node_name(node),
                "Running": container.is_running,
                "MemoryLimit": _number(container.memory_limit) or 0,
                "Current": _values(container.current),
                "Average": _values(container.average),
                "Peak": _values(container.peak),
                "Series": _series(_unpack(container.series, self.window.points))
                if has_series
                else None,
            }


def render_usage(report: UsageReport, sampled_at: float) -> Json:
    """The latest sample of a node, with its capacity."""
    return {
        "Time": round(sampled_at),
        "CPUs": _number(report.cpus),
        **_values(report.sample),
        "MemoryTotal": _number(report.memory_total),
        "Disk": _number(report.filesystem.used),
        "DiskTotal": _number(report.filesystem.size),
    }


def _name(container: ContainerHistory, task: Task | None, node: Node) -> str:
    if task is not None:
        return f"{task.service_name}.{shown_slot(task) if task.slot else node_name(node)}"
    name = container.name.removesuffix(f".{container.task_id}")
    return name[:TEXT_CHARACTERS_MAX].replace(node.id, node_name(node))


def _order(task: Json) -> tuple[bool, str, int, str, str]:
    service, _, slot = task["Name"].rpartition(".")
    return not task["Running"], service or slot, len(slot), slot, task["ContainerID"]


def _unpack(packed: Sequence[bytes], length: int) -> list[Series]:
    if len(packed) < len(QUANTITIES):
        raise ValueError("a quantity is missing")
    return [series.unpack(data, length) for data in packed[: len(QUANTITIES)]]


def _sample(values: Sequence[float]) -> tuple[float, ...]:
    """A later release may append quantities."""
    return tuple(map(plausible, (*values[: len(QUANTITIES)], *NO_SAMPLE[len(values) :])))


def _values(sample: Sequence[float]) -> Json:
    return dict(zip(QUANTITIES, map(_number, _sample(sample), _DIGITS), strict=True))


def _series(quantities: Sequence[Series]) -> Json:
    return {
        name: [round(value, digits) if value >= 0 else None for value in values]
        for name, values, digits in zip(QUANTITIES, quantities, _DIGITS, strict=True)
    }


def _number(value: float, digits: int | None = None) -> float | None:
    return None if math.isnan(plausible(value)) else round(value, digits)
