"""Turns readings of HAProxy's server counters into the traffic of services and the responses of tasks. Pure.

A slot serves one task after another, and a reload resets its counters. An increase that cannot be attributed to one
task is dropped, but still counts as use of the service.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from common.metrics.reports import STATUS_CLASSES
from common.protocol.load_messages import (
    LOAD_ENTRIES_MAX,
    LoadReport,
    MeasureLoad,
    ServiceTraffic,
    TaskResponses,
)
from worker.router.pool import Pool
from worker.router.stats import read_columns
from worker.router.table import RouteTable

_FAILURES: Final = ("econ", "dresp", "srv_abrt")
"""Not "eresp", which counts a reset connection up to three times, and also before a retry that succeeds."""
_COLUMNS: Final = ("scur", "stot", *_FAILURES, *(f"hrsp_{name}" for name in STATUS_CLASSES))
_SERVER_ERRORS: Final = STATUS_CLASSES.index("5xx")


class _Server(NamedTuple):
    """A slot of one twin, at one reading."""

    service_id: str
    task_id: str
    open: int
    requests: int
    responses: int
    errors: int


class Traffic:
    """Compares each reading of one worker with the previous one."""

    def __init__(self, pool: Pool) -> None:
        self.pool = pool
        self._servers: dict[str, _Server] = {}
        self._used_at: dict[str, float] = {}

    def commands(self, wanted: MeasureLoad) -> list[str]:
        """They read the servers of these services only."""
        backends = self.pool.backends_of(set(wanted.traffic))
        return [f"show stat {name} 4 -1" for _, backend in backends for name in backend.twins]

    def report(
        self,
        wanted: MeasureLoad,
        table: RouteTable,
        answer: str,
        lingering: Mapping[str, int],
        now: float,
    ) -> LoadReport:
        """``lingering`` has the connections of replaced workers by address. Raises as ``read_columns``."""
        before, self._servers = self._servers, dict(self._read(wanted, table, answer))
        concurrency, totals, errors = Counter[str](), Counter[str](), Counter[str]()
        used, judged = set[str](), set(wanted.responses)
        for name, server in self._servers.items():
            old = before.get(name)
            concurrency[server.service_id] += server.open
            if server != old:
                used.add(server.service_id)
            if old and server.service_id in judged and (task_id := _only_task(old, server)):
                totals[task_id] += server.responses - old.responses
                errors[task_id] += server.errors - old.errors
        totals |= errors  # a response may break off after the reading that has counted it
        for address, count in lingering.items():
            if task := table.tasks.get(address):
                concurrency[task.service_id] += count
        self._used_at = {
            one: now if one in used or concurrency[one] else self._used_at.get(one, now)
            for one in wanted.traffic[:LOAD_ENTRIES_MAX]
        }
        return LoadReport(
            traffic=tuple(
                ServiceTraffic(service_id=one, concurrency=concurrency[one], idle_seconds=now - at)
                for one, at in self._used_at.items()
            ),
            responses=tuple(
                TaskResponses(task_id=one, total=total, errors=errors[one])
                for one, total in totals.most_common(LOAD_ENTRIES_MAX)
            ),
        )

    def _read(
        self, wanted: MeasureLoad, table: RouteTable, answer: str
    ) -> Iterator[tuple[str, _Server]]:
        slots = {
            name: (service_id, table.tasks.get(target.partition(":")[0]))
            for service_id, backend in self.pool.backends_of(set(wanted.traffic))
            for number, target in enumerate(backend.slots)
            for name in backend.servers(number)
        }
        for backend_name, server, values in read_columns(answer, _COLUMNS) if slots else ():
            service_id, task = slots[name := f"{backend_name}/{server}"]
            current, requests, refused, unanswered, broken, *statuses = values
            # HAProxy counts these two after its last retry, when it answers with 502 or 503 itself.
            failed = refused + unanswered
            responses, errors = sum(statuses) + failed, statuses[_SERVER_ERRORS] + failed + broken
            task_id = task.task_id if task else ""
            yield name, _Server(service_id, task_id, current, requests, responses, errors)


def _only_task(old: _Server, new: _Server) -> str:
    """The task that had the slot between two readings; "" if there were two, or none."""
    tasks = {old.task_id, new.task_id} - {""}
    return tasks.pop() if len(tasks) == 1 and old.service_id == new.service_id else ""
