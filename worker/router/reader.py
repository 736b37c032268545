"""Reads the counters of one HAProxy worker, and says to which service and task each change belongs.

A backend serves one service after another, and a slot one task after another. So both are read before a change.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from common.errors import SystemFailureError
from common.system.clock import Clock
from worker.router.load_reports import Load
from worker.router.outcomes import BACKEND, Change, Ledger, Outcomes
from worker.router.pool import GRPC, Backend
from worker.router.rules import grpc_errors
from worker.router.stats import Row, read_columns, read_rows, waiting_sessions
from worker.router.table import RouteTable

SESSIONS_PER_SECOND: Final = 1000
"""Limits how often a worker with many open requests has to list them."""
_FRONTENDS, _BACKENDS, _SERVERS = 1, 2, 4
_ONE_BY_ONE_MAX: Final = 150
"""HAProxy walks through all backends for each command."""

Run = Callable[[Iterable[str]], Awaitable[str]]
"""Runs commands in a worker, as ``RuntimeApi.run``."""
_Rows = Mapping[str, Mapping[str, Row]]


class Entry(NamedTuple):
    """A change of one backend."""

    service_id: str
    visitors: Outcomes
    attempts: tuple[tuple[str, Outcomes], ...]
    """Each after its task's id."""
    statuses: tuple[int, ...] = ()


@dataclass(slots=True)
class _Owner:
    service_id: str
    tasks: dict[str, str] = field(default_factory=dict)
    """By server, the task that has it or had it last."""


class Reader:
    """Its methods must not overlap. They raise as ``RuntimeApi``."""

    def __init__(self, run: Run, clock: Clock, enter: Callable[[Entry], None]) -> None:
        self.run, self._clock, self._enter = run, clock, enter
        self._owners: dict[str, _Owner] = {}
        self._ledgers: dict[str, Ledger] = {}
        """Only of the backends that have had a request."""
        self._may_list_at = 0.0

    def service_ids(self) -> set[str]:
        """Of all services that have a backend, or were the last to have one."""
        return {owner.service_id for owner in self._owners.values()}

    def awaited_services(self) -> set[str]:
        """The ids of the services with a request that lacks its outcome."""
        names = (name for name, ledger in self._ledgers.items() if ledger.has_waiting())
        return {self._owners[name].service_id for name in names}

    def waiting_visitors(self) -> Counter[str]:
        """By service."""
        found = Counter[str]()
        for name, ledger in self._ledgers.items():
            found[self._owners[name].service_id] += ledger.waiting()
        return found

    def loads(self, service_ids: Collection[str]) -> Iterator[Load]:
        """Of the slots of these services."""
        for name, ledger in self._ledgers.items():
            if (owner := self._owners[name]).service_id in service_ids:
                for server, task_id in owner.tasks.items():
                    yield Load(
                        owner.service_id, task_id, ledger.open(server), ledger.waiting(server)
                    )

    async def assign(self, backends: Iterable[Backend], table: RouteTable) -> None:
        """Notes the service and the tasks that these backends have from now on."""
        owners = {
            name: _Owner(one.owner.service_id, dict(_tasks(one, table)))
            for one in backends
            if one.owner is not None
            for name in one.twins
        }
        passed = {
            name: servers
            for name, new in owners.items()
            if name in self._owners and (servers := _passed_on(self._owners[name], new))
        }
        await self._read(passed)
        for name, servers in passed.items():
            if ledger := self._ledgers.get(name):
                owner = self._owners[name]
                left = {one: Outcomes(abandoned=ledger.forget(one)) for one in servers}
                visitors = left.pop(BACKEND, Outcomes())
                attempts = tuple((owner.tasks[one], outcomes) for one, outcomes in left.items())
                self._enter(Entry(owner.service_id, visitors, attempts))
        for name, new in owners.items():
            old = self._owners.get(name)
            if old is not None and old.service_id == new.service_id:
                new.tasks = old.tasks | new.tasks
                if new.tasks != old.tasks:  # a new task restarts the time that the service is idle
                    self._enter(Entry(new.service_id, Outcomes(), ()))
            self._owners[name] = new

    async def read(self, service_ids: Collection[str] | None = None) -> None:
        """Reads these services, or all. Only a backend that had requests is read with its servers."""
        names = {
            name: None
            for name, owner in self._owners.items()
            if service_ids is None or owner.service_id in service_ids
        }
        # Without a backend to read, the few frontends show that the worker answers.
        answer = await self.run(_commands(names, _BACKENDS if names else _FRONTENDS))
        unused = Ledger()
        try:
            changed = [
                name
                for name, _, (begun, open_now) in read_columns(answer, ("stot", "scur"), names)
                if not self._ledgers.get(name, unused).is_settled(begun, open_now)
            ]
        except ValueError as error:
            raise _unexpected(error) from None
        await self._read(changed)

    async def _read(self, names: Collection[str]) -> None:
        if not names:
            return
        try:
            rows = await self._rows(names)
            doubted = [
                name for name in names if self._ledgers.get(name, Ledger()).is_in_doubt(rows[name])
            ]
            limits: dict[str, dict[str, int]] = {}
            if doubted and self._clock.monotonic() >= self._may_list_at:
                answer = await self.run(["show sess"])
                self._may_list_at = self._clock.monotonic() + (
                    answer.count("\n") // SESSIONS_PER_SECOND
                )
                later = await self._rows(doubted)
                limits = _waiting_max(rows, waiting_sessions(answer), later)
                rows |= later
        except ValueError as error:
            raise _unexpected(error) from None
        for name in names:
            ledger = self._ledgers.setdefault(name, Ledger(is_grpc=name.endswith(GRPC)))
            change = ledger.record(rows[name], limits.get(name), self._clock.monotonic())
            self._enter(_entry(self._owners[name], change))

    async def _rows(self, names: Collection[str]) -> dict[str, dict[str, Row]]:
        """A request that ends in between must not seem to have vanished, so a backend is read before its servers."""
        has_grpc = any(name.endswith(GRPC) for name in names)
        answer = await self.run(_commands(names, _BACKENDS, _SERVERS))
        # The table comes last: once its calls have ended, a backend is not read again until the next one.
        errors = await self.run([f"show table {grpc_errors.TABLE}"]) if has_grpc else ""
        rows = read_rows(answer, set(names), errors)
        if not all(BACKEND in rows.get(name, ()) for name in names):
            raise ValueError("a backend is missing")
        return rows


def _commands(names: Collection[str], *kinds: int) -> list[str]:
    selected = names if 0 < len(names) <= _ONE_BY_ONE_MAX else ("-1",)
    return [f"show stat {name} {kind} -1" for name in selected for kind in kinds]


def _tasks(backend: Backend, table: RouteTable) -> Iterator[tuple[str, str]]:
    for number, target in enumerate(backend.slots):
        task = table.tasks.get(target.partition(":")[0])
        if task and number not in backend.draining:
            yield f"s{number}", task.task_id


def _passed_on(old: _Owner, new: _Owner) -> list[str]:
    """The rows that get another owner."""
    if old.service_id != new.service_id:
        return [BACKEND, *old.tasks]
    return [server for server, task in old.tasks.items() if new.tasks.get(server, task) != task]


def _waiting_max(
    before: _Rows, listed: Counter[tuple[str, str]], after: _Rows
) -> dict[str, dict[str, int]]:
    """A request that waits at the later reading was listed as waiting, or has begun since the earlier one."""
    for (backend, _), count in list(listed.items()):
        listed[backend, BACKEND] += count
    return {
        backend: {
            server: listed[backend, server] + row.begun - before[backend][server].begun
            for server, row in rows.items()
        }
        for backend, rows in after.items()
    }


def _entry(owner: _Owner, change: Change) -> Entry:
    attempts = tuple(
        (owner.tasks[server], outcomes)
        for server, outcomes in change.attempts.items()
        if server in owner.tasks
    )
    return Entry(owner.service_id, change.visitors, attempts, change.statuses)


def _unexpected(error: ValueError) -> SystemFailureError:
    return SystemFailureError(f"unexpected statistics from HAProxy: {error}")
