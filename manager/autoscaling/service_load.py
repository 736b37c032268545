"""The recent reports on the load of one service. Pure."""

import math
from collections import Counter, defaultdict, deque
from collections.abc import Iterable, Sequence
from typing import Final

from common.model.service import Outcome, Service
from common.model.task import Task, TaskState
from common.protocol.load_messages import REPORT_SECONDS, ServiceTraffic
from common.services.revisions import (
    current_revision,
    is_under_way,
    last_good_revision,
    revision_of_task,
)
from manager.autoscaling.view import SAMPLES_AVERAGED, Interval, Load, Responses

FRESH_SECONDS: Final = 3 * REPORT_SECONDS
"""After this time without a report, data is missing."""
BASELINE_INTERVALS_MAX, ROLLOUT_INTERVALS_MAX = 150, 900
"""The intervals with responses that are kept between rollouts, and during one."""
BASELINE_SECONDS_MAX: Final = BASELINE_INTERVALS_MAX * REPORT_SECONDS
"""At the start of a rollout, older responses are dropped: their errors may be of an outage that has long ended."""
_Reported = Sequence[tuple[Task, Responses]]


class _Gauge:
    """The last samples of one source."""

    def __init__(self) -> None:
        self._samples: deque[float] = deque(maxlen=SAMPLES_AVERAGED)
        self.since = self.at = -math.inf

    def add(self, value: float, now: float) -> None:
        if not self.is_fresh(now):
            self._samples.clear()
            self.since = now
        self._samples.append(value)
        self.at = now

    def is_fresh(self, now: float) -> bool:
        return now - self.at <= FRESH_SECONDS

    @property
    def mean(self) -> float:
        return sum(self._samples) / len(self._samples)


class _ResponseLog:
    """The responses of the current attempt at a rollout, and of the release that it replaces."""

    def __init__(self) -> None:
        self._intervals: list[tuple[float, Interval]] = []
        """Each with its start."""
        self._interval_ends_at = -math.inf
        self._attempt = 0
        """The version of the revision that is new in the intervals."""
        self._baseline = 0
        """The number of the revision that is old in them."""
        self._waiting: dict[str, tuple[float, int, int]] = {}
        """By router: the time of its last report, and the requests that waited at old and at new tasks."""

    def add(self, service: Service, router: str, reported: _Reported, now: float) -> None:
        """Takes one router's whole report on the service."""
        self._follow(service, now)
        counted = [(task, found) for task, found in reported if self._counts(service, task)]
        number = current_revision(service).number if is_under_way(service) else None
        old = _together(found for task, found in counted if task.revision != number)
        new = _together(found for task, found in counted if task.revision == number)
        self._waiting[router] = now, old.waiting, new.waiting
        self._waiting = {
            key: one for key, one in self._waiting.items() if now - one[0] <= FRESH_SECONDS
        }
        if not any(old) and not any(new):
            return
        if not self._intervals or now >= self._interval_ends_at:
            self._intervals.append((now, Interval()))
            self._interval_ends_at = now + REPORT_SECONDS
            kept = ROLLOUT_INTERVALS_MAX if is_under_way(service) else BASELINE_INTERVALS_MAX
            del self._intervals[:-kept]
        at, last = self._intervals[-1]
        old = old._replace(waiting=sum(count for _, count, _ in self._waiting.values()))
        new = new._replace(waiting=sum(count for _, _, count in self._waiting.values()))
        self._intervals[-1] = at, Interval(last.old.plus(old), last.new.plus(new))

    def intervals(self, service: Service, now: float) -> tuple[Interval, ...]:
        self._follow(service, now)
        return tuple(Interval(one.old, one.new, now - at) for at, one in self._intervals)

    @staticmethod
    def _counts(service: Service, task: Task) -> bool:
        """The long polls that an old task breaks off when it stops are no baseline."""
        revision = revision_of_task(service, task)
        is_new = is_under_way(service) and task.revision == current_revision(service).number
        is_replaced = not is_new and task.desired_state > TaskState.RUNNING
        return not is_replaced and (revision is None or revision.outcome is not Outcome.FAILED)

    def _follow(self, service: Service, now: float) -> None:
        """The errors of a release that was rolled back or fixed must not excuse a later one."""
        current = current_revision(service)
        good = None if current.outcome is Outcome.SUCCEEDED else last_good_revision(service)
        if (baseline := (good or current).number) != self._baseline:
            self._baseline, self._intervals = baseline, []
        if current.version != self._attempt:
            self._intervals = [
                (at, Interval(one.old))
                for at, one in self._intervals
                if any(one.old) and now - at <= BASELINE_SECONDS_MAX
            ]
            self._attempt, self._interval_ends_at = current.version, -math.inf
            self._waiting = {}


def _together(tasks: Iterable[Responses]) -> Responses:
    return Responses(*map(sum, zip(*tasks, strict=True)))


class ServiceLoad:
    """The reports on one service."""

    def __init__(self) -> None:
        self._routers: defaultdict[str, _Gauge] = defaultdict(_Gauge)
        self._open_by_task: dict[str, Counter[str]] = {}
        """By router."""
        self._used_at = -math.inf
        """The last time at which it had a request, or may have had one."""
        self._requested_at: dict[str, float] = {}
        """By router, the time of its last request. It is kept while the node is down."""
        self.cores: defaultdict[str, _Gauge] = defaultdict(_Gauge)
        self.responses = _ResponseLog()
        self.counts_attempts: dict[str, bool] = {}
        """By router."""

    def add_traffic(self, node_id: str, traffic: ServiceTraffic, now: float) -> None:
        """Takes a router's report, whose numbers have been checked."""
        self._open_by_task[node_id] = Counter(traffic.open_by_task)
        self._routers[node_id].add(traffic.concurrency, now)
        self._used_at = max(self._used_at, now - traffic.idle_seconds)

    def note_request(self, node_id: str, at: float) -> None:
        """The router had a request then. A time before its reports began is only the start of its measuring."""
        gauge = self._routers.get(node_id)
        at = at if gauge is None or at >= gauge.since else -math.inf
        self._requested_at[node_id] = max(self._requested_at.get(node_id, at), at)

    def load(
        self, service: Service, routers: Sequence[str], down: Sequence[str], now: float
    ) -> Load:
        """What is known now; ``routers`` are those that have to report, and ``down`` those that cannot."""
        last = self._requested_at
        self._requested_at = {one: last[one] for one in (*routers, *down) if one in last}
        for gauges in (self._routers, self.cores):
            for key in [key for key, gauge in gauges.items() if not gauge.is_fresh(now)]:
                del gauges[key]
        self._open_by_task = {one: self._open_by_task[one] for one in self._routers}
        self.counts_attempts = {one: self.counts_attempts[one] for one in self._routers}
        reporting = [self._routers[one] for one in routers if one in self._routers]
        covered, idle = None, 0.0
        if reporting and len(reporting) == len(routers):
            until = min(one.at for one in reporting)
            covered = max(until - max(one.since for one in reporting), 0.0)
            idle = max(until - self._used_at, 0.0)
        else:
            self._used_at = now
        return Load(
            covered_seconds=covered,
            idle_seconds=idle,
            concurrency=sum(one.mean for one in reporting),
            cores={task_id: gauge.mean for task_id, gauge in self.cores.items()},
            intervals=self.responses.intervals(service, now),
            misses_hangs=not all(self.counts_attempts.values()),
            open_by_task=sum(self._open_by_task.values(), Counter[str]()),
            silent_routers=tuple(one for one in routers if one not in self._routers),
            down_routers={one: now - last[one] if one in last else None for one in down},
        )
