"""What a router knows of single requests: it finds the service of each log line, keeps it, and answers queries."""

import asyncio
import logging
import threading
from collections.abc import Collection, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

from common.metrics.requests import (
    PATH_CHARACTERS_MAX,
    Cursor,
    Latencies,
    LatencyQuery,
    LoggedRequest,
    Outcome,
    RequestLog,
    RequestQuery,
    hosts_for,
)
from common.protocol.network_records import EndpointRecord, HostRecord, Record
from common.routes.hosts import is_wildcard
from common.system.clock import Clock
from worker.router.access_log import PARSED_LINES_MAX, LogFiles, json_line
from worker.router.log_format import MAINTENANCE, Line, parse
from worker.router.log_socket import LogSocket, Received
from worker.router.recent_requests import MICROSECONDS, Entry, RecentRequests
from worker.router.response_times import ResponseTimes
from worker.router.route_counts import RouteCounts
from worker.router.table import routed_addresses

ADDRESSES_MAX: Final = 65_536
SEARCH_SECONDS: Final = 2.0
"""For the files of the access log. After it, a query gets only what is in memory."""
_log = logging.getLogger(__name__)


class Owners:
    """Finds the service and the task of a line. Each change is one step, so another thread may look up.

    A task is found by its address. The names of backends and slots would differ between workers, and are reused.
    """

    def __init__(self) -> None:
        self._hosts: dict[str, HostRecord] = {}
        self._tasks: dict[str, tuple[str, str]] = {}
        """The last service and task at each address: a request may be logged after its task has gone."""

    def update(self, records: Mapping[str, Record], changed: Collection[str]) -> None:
        """Takes in changed records."""
        for key in changed:
            record = records.get(key)
            if isinstance(record, HostRecord):
                self._hosts[record.host] = record
            elif key.startswith("host/"):
                self._hosts.pop(key.removeprefix("host/"), None)
            elif isinstance(record, EndpointRecord):
                for address in routed_addresses(record):
                    if record.is_serving or address not in self._tasks:
                        self._tasks[address] = record.service_id, record.task_id
                if len(self._tasks) > ADDRESSES_MAX:
                    del self._tasks[next(iter(self._tasks))]

    def of(self, line: Line) -> tuple[str, str]:
        """The ids of the service and of the task; "" for none."""
        if found := self._tasks.get(line.task_address):
            return found
        if line.queued_service_id:
            return line.queued_service_id, ""
        return self.route_of(line)[0], ""

    def route_of(self, line: Line) -> tuple[str, str]:
        """The id of the service, and the name of the route; "" for none."""
        host = next(filter(None, map(self._hosts.get, hosts_for(line.host))), None)
        path = line.matched_path or line.path.lower()
        routes = [
            (len(served.route.path), served.service_id, served.route.name)
            for served in (host.routes if host else ())
            if not served.route.path or f"{path}/".startswith(f"{served.route.path}/")
        ]
        return max(routes, default=(0, "", ""))[1:]


class RequestLogger:
    """Its socket's thread writes, and the event loop reads."""

    def __init__(self, chroot: Path, clock: Clock) -> None:
        self._chroot, self._clock = chroot, clock
        self.directory: Path | None = None
        """Of the access log."""
        self._socket: LogSocket | None = None
        self._files: LogFiles | None = None
        self._has_failed, self._searching = False, threading.Lock()
        self._owners, self._recent = Owners(), RecentRequests()
        self._times = ResponseTimes(clock.monotonic())
        self.routes = RouteCounts()
        self._offset = clock.now() - clock.monotonic()
        self._last_id = int(clock.now() * MICROSECONDS)
        """No entry up to this one is still on its way to memory or to the file."""
        self._first_id = self._last_id
        """When the socket was opened. HAProxy serves without it, and those lines are lost."""

    def sync(
        self, records: Mapping[str, Record], changed: Collection[str], *, has_access_log: bool
    ) -> None:
        """Has to precede the change of HAProxy."""
        self._owners.update(records, changed)
        if not has_access_log or self.directory is None:
            self._files = None
        elif self._files is None:
            self._files = LogFiles(self.directory)
        if self._socket is None:
            now = int(self._id_time() * MICROSECONDS)
            self._first_id = self._last_id = max(self._last_id + 1, now)
            try:
                self._socket = LogSocket(self._chroot, self._clock, self._take)
            except OSError as error:  # routes work without it, and the next change tries again
                _log.warning("cannot receive the log of requests", extra={"reason": error})

    def close(self) -> None:
        """Stops receiving, and forgets all requests."""
        if self._socket is not None:
            self._socket.close()
        self._socket = self._files = None
        self._owners, self._recent = Owners(), RecentRequests()
        self._times = ResponseTimes(self._clock.monotonic())
        self.routes = RouteCounts()

    def failures(self, service_id: str, seconds: float) -> list[LoggedRequest]:
        """Examples of a service's failed and abandoned requests in the last seconds, oldest first. Cheap."""
        now, entries = self._id_time(), self._recent.failures(service_id)
        return [
            one.aged(now)
            for one in sorted(entries, key=lambda one: one.id)
            if one.id >= (now - seconds) * MICROSECONDS and one.request.reason != MAINTENANCE
        ]

    async def requests(self, query: RequestQuery) -> RequestLog:
        """The newest requests that match."""
        now, files, last_id = self._id_time(), self._files, self._last_id
        since = 0.0 if query.seconds is None else max(now - query.seconds, 0.0)
        after, idle_before = Cursor.parse(query.after)
        reported_at = after / MICROSECONDS + idle_before
        ids = range(max(int(since * MICROSECONDS), after + 1), last_id + 1)
        idle_seconds = max(int(now - last_id / MICROSECONDS), 0)
        entries, is_cut = self._recent.select(query, ids)
        is_cut = is_cut or self._socket is None
        if files is not None and ids:
            try:
                async with asyncio.timeout(SEARCH_SECONDS):
                    search = replace(query, count_max=PARSED_LINES_MAX) if query.after else query
                    more, has_more = await asyncio.to_thread(self._search, files, search, ids)
            except OSError as error:
                _log.warning("cannot read the access log: %r", error)
                more, has_more = [], True
            known = {one.id for one in entries}
            entries += [one for one in more if one.id not in known]
            is_cut = is_cut or has_more
        entries.sort(key=lambda one: one.id)
        if query.after and 0 < query.count_max < len(entries):  # the next query gets the rest
            del entries[query.count_max :]
            last_id, idle_seconds = entries[-1].id, 0
        omitted, now = max(len(entries) - query.count_max, 0), self._id_time()
        has_gap = self._socket is not None and ids.start <= self._first_id <= last_id
        return RequestLog(
            requests=tuple(one.aged(now) for one in entries[omitted:]),
            cursor=Cursor(last_id, idle_seconds).text(),
            is_cut=is_cut or omitted > 0,
            has_all=files is not None and not self._has_failed,
            at=self._clock.now(),
            gap_end_age_seconds=max(now - self._first_id / MICROSECONDS, 0.0) if has_gap else None,
            gap_start_age_seconds=max(now - reported_at, 0.0) if has_gap and after else None,
        )

    async def latencies(self, query: LatencyQuery) -> Latencies:
        """The response times of some services."""
        if self._socket is None:
            return Latencies()
        return await asyncio.to_thread(self._times.report, query, self._clock.monotonic())

    def mean_seconds(self, *, restarts: bool) -> dict[str, float]:
        """As ``ResponseTimes.mean_seconds``."""
        return self._times.mean_seconds(restarts=restarts)

    def _id_time(self) -> float:
        """The wall clock without its steps back: ids only grow, and give the ages of requests."""
        now, monotonic = self._clock.now(), self._clock.monotonic()
        self._offset = max(self._offset, now - monotonic)
        return monotonic + self._offset

    def _search(self, files: LogFiles, query: RequestQuery, ids: range) -> tuple[list[Entry], bool]:
        """One at a time, so that a disk that hangs keeps only one thread."""
        if not self._searching.acquire(timeout=SEARCH_SECONDS):
            raise TimeoutError
        try:
            return files.select(query, ids)
        finally:
            self._searching.release()

    # ---------------------------------------------------------------------- in the socket's thread

    def _take(self, batch: list[Received], has_lost: bool) -> None:  # noqa: FBT001 - a callback
        now, files, texts = self._clock.now(), self._files, list[bytes]()
        last_id = max(self._last_id + 1, int(self._id_time() * MICROSECONDS))
        for datagram, weight, is_in_excess in batch:
            if (line := parse(datagram)) is None:
                continue
            last_id += 1
            request = _request_of(line, *self._owners.of(line))
            self._recent.add(entry := Entry(last_id, request))
            if request.service_id and line.weight:
                service_id, route = self._owners.route_of(line)
                if is_wildcard(route):  # clients choose the names
                    request = replace(request, host=route.partition("/")[0])
                self._times.add(request, line.weight * weight, self._clock.monotonic())
                if service_id == request.service_id:
                    self.routes.add(route, request, line.weight * weight)
            if weight > 1 or (is_in_excess and files is not None):
                self._recent.note_loss(request.service_id, last_id)
            if line.is_for_access_log and not is_in_excess:
                texts.append(json_line(line, entry, now))
        if has_lost:
            self._recent.note_loss(None, last_id)
        if files is not None and texts:
            self._write(files, b"".join(texts), last_id)
        self._last_id = last_id

    def _write(self, files: LogFiles, lines: bytes, last_id: int) -> None:
        try:
            files.append(lines)
        except OSError as error:
            if not self._has_failed:
                _log.warning("dropping lines of the access log", extra={"reason": error})
            self._has_failed = True
            self._recent.note_loss(None, last_id)
        else:
            self._has_failed = False


def _request_of(line: Line, service_id: str, task_id: str) -> LoggedRequest:
    return LoggedRequest(
        age_seconds=0.0,
        outcome=line.outcome,
        seconds=line.response_ms / 1000,
        service_id=service_id,
        task_id=task_id,
        client=line.client,
        method=line.method,
        host=line.host[:PATH_CHARACTERS_MAX],
        path=line.path[:PATH_CHARACTERS_MAX],
        status=0 if line.outcome is Outcome.ABANDONED else max(line.status, 0),
        grpc_status=line.grpc_status,
        response_bytes=line.response_bytes,
        reason=line.reason,
    )
