"""Makes HAProxy match the records: through its socket where it can, and by a new worker whenever in doubt."""

import asyncio
import logging
import math
import shutil
from collections.abc import Callable, Collection, Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Never

from common.aio.backoff import doubling
from common.aio.doorbell import Doorbell
from common.errors import SwarmdError, SystemFailureError
from common.metrics.reports import RequestCounters
from common.model.node import RouterReport
from common.protocol.load_messages import LoadReport, MeasureLoad
from common.protocol.network_records import ROUTER_KEY, Record, RouterRecord
from common.system.clock import Clock
from worker.router import maps
from worker.router.account import Account, Visits
from worker.router.certificates import Certificates
from worker.router.load_reports import Load
from worker.router.map_sources import MapSources
from worker.router.peers import Peers, Subnet, unverified_in
from worker.router.pool import PoolExhaustedError
from worker.router.request_log import RequestLogger
from worker.router.results import Results
from worker.router.rules.terms import CHROOT
from worker.router.runtime_api import RuntimeApi
from worker.router.streams import Streams
from worker.router.table import RouteTable, Touched
from worker.router.worker_state import WorkerState
from worker.router.workers import PortInUseError, StartError, Workers, proxy_user

if TYPE_CHECKING:
    from worker.router.password_checks import PasswordChecks
    from worker.router.request_queue import RequestQueue

RETRY_SECONDS, RETRY_SECONDS_MAX = 0.1, 5.0
"""Between attempts to start HAProxy."""
PORT_RETRY_SECONDS = 0.5
"""While another program has a port. Such an attempt starts no process."""
DRAIN_LOOK_SECONDS, DRAIN_LOOK_SECONDS_MAX = 0.02, 0.25
"""Between two looks at slots that still have connections."""
_log = logging.getLogger(__name__)


class Router:
    """The proxy of this node. Level-triggered."""

    def __init__(self, directory: Path, clock: Clock, on_report: Callable[[], None]) -> None:
        """``on_report`` is called when ``report`` changes."""
        self._directory, self._clock, self._on_report = directory, clock, on_report
        self._bell, self._lock = Doorbell(clock), asyncio.Lock()
        self._workers = Workers(directory, self._bell.ring)
        self._certificates = Certificates(directory)
        self._table: RouteTable | None = None
        self._settings: RouterRecord | None = None
        self._node_id = ""
        self._state: WorkerState | None = None
        """Of the current worker; None: not known."""
        self._is_check_due = self._awaits_port = False
        self._upgrade_fault = ""
        self._unverified: tuple[str, ...] = ()
        self.report = RouterReport()
        self.streams = Streams(directory, clock)
        self.log = RequestLogger(directory / CHROOT, clock)
        self.account = Account(clock, self.log)
        self.results, self.account.on_sampled = Results(self.log.failures), self._take_sample
        self.on_sampled: Callable[[], None] = lambda: None
        """Called when ``results`` has a new sample."""
        self._passwords: PasswordChecks | None = None
        self._queue: RequestQueue | None = None
        self.on_queued: Callable[[], None] = lambda: None
        """Called when ``queued_services`` grows."""
        self._peers, self._applied_bridges = Peers(), frozenset[Subnet]()
        self.bridges: Callable[[], Iterable[Subnet]] = tuple
        """The subnets from which tasks of this node connect."""

    async def sync(
        self, node_id: str, records: Mapping[str, Record], changed: Collection[str]
    ) -> None:
        """When it returns, no new request goes to a removed task. A proxy that cannot run is reported instead.

        Raises:
            SystemFailureError: the proxy runs with outdated routes.
        """
        async with self._lock:
            settings, self._node_id = records.get(ROUTER_KEY), node_id
            if not isinstance(settings, RouterRecord):
                self._stop(at_once=False)
                return
            if self._table is None:
                self._table, changed = RouteTable(), records.keys()
            self._settings = settings
            self.log.sync(records, changed, has_access_log=settings.has_access_log)
            self._peers.update(settings, records, changed)
            await self._apply(self._table, settings, self._table.update(records, changed))
            if self.report.fault or (self._state is not None and self._state.pool.draining):
                self._bell.ring()
            if self._state is None and self._workers.api is not None and not settings.is_saved:
                raise SystemFailureError(self.report.fault)

    async def follow_bridges(self) -> None:
        """When it returns, no task on a new bridge passes for a proxy, unless a fault is reported."""
        if self._peers.is_in_use and frozenset(self.bridges()) != self._applied_bridges:
            async with self._lock:
                if self._table is not None and self._settings is not None:
                    await self._apply(self._table, self._settings, Touched())
            self._bell.ring()

    async def run(self) -> Never:
        """Restarts HAProxy when it ends or cannot start, and frees slots whose requests have ended."""
        retries = doubling(RETRY_SECONDS, RETRY_SECONDS_MAX)
        looks = doubling(DRAIN_LOOK_SECONDS, DRAIN_LOOK_SECONDS_MAX)
        pause: float | None = None
        try:
            while True:
                await self._bell.wait(pause)
                async with self._lock:
                    if self._table is None or self._settings is None:
                        pause = None
                        continue
                    if self._is_check_due:
                        await self._check(self._table, self._settings)
                        await self._read_unverified(self._settings)
                    await self._apply(self._table, self._settings, Touched())
                if self._state is None and self.report.fault:
                    pause = None
                    await self._clock.sleep(
                        PORT_RETRY_SECONDS if self._awaits_port else next(retries)
                    )
                    self._bell.ring()
                elif self._state is not None and self._state.pool.draining:
                    pause = next(looks)
                else:
                    pause, retries = None, doubling(RETRY_SECONDS, RETRY_SECONDS_MAX)
                    looks = doubling(DRAIN_LOOK_SECONDS, DRAIN_LOOK_SECONDS_MAX)
        finally:
            self._close_queue()
            self._close_passwords()
            self.log.close()
            self.account.close()
            self._workers.close()

    def check(self) -> None:
        """Has ``run`` replace a worker that does not answer, or whose program was updated."""
        self._is_check_due = True
        self._bell.ring()

    async def requests(self) -> tuple[RequestCounters, ...]:
        """The counters of all services with a route."""
        return await self.account.counters(self._service_names())

    async def waiting(self, services: Collection[str]) -> float:
        """How many requests of these services wait now. Missing if none of them has a route."""
        return await self.account.waiting(self._service_names().keys() & services)

    def _service_names(self) -> dict[str, str]:
        hosts = self._table.hosts.values() if self._table is not None else ()
        return {one.service_id: one.service_name for host in hosts for one in host.routes}

    def history(self, services: Collection[str], intervals: int) -> tuple[bytes, ...]:
        """The requests of these services in the last intervals."""
        return self.account.history(services, intervals)

    def queued_services(self) -> Collection[str]:
        """The ids of the services that may sleep, and whose requests wait for a task."""
        return () if self._queue is None else self._queue.services

    async def measure(self, wanted: MeasureLoad) -> LoadReport:
        """The traffic, and the responses since the previous call. Empty if HAProxy cannot be read."""
        lingering = []
        if wanted.traffic:
            from worker.router.lingering import connections_by_peer  # noqa: PLC0415 - only if measured

            try:
                async with self._lock:
                    tasks, pids = (
                        self._table.tasks if self._table else {},
                        self._workers.replaced_pids(),
                    )
                found = await asyncio.to_thread(connections_by_peer, pids) if pids else {}
            except OSError as error:
                _log.warning("cannot measure requests: %r", error)
                return LoadReport()
            lingering = [
                Load(task.service_id, task.task_id, count)
                for address, count in found.items()
                if (task := tasks.get(address))
            ]
        return await self.account.measure(wanted, lingering)

    async def clear(self) -> None:
        """Ends all workers, and removes their files: the node is in no swarm."""
        async with self._lock:
            self._stop(at_once=True)

    def _stop(self, *, at_once: bool) -> None:
        """The pid files of workers that still have connections stay."""
        self._workers.stop(at_once=at_once)
        self.account.close()
        self._close_queue()
        self._close_passwords()
        self.streams.forget()
        self.log.close()
        for path in self._directory.glob("*"):
            if path.is_dir():
                shutil.rmtree(path)
            elif at_once or path.suffix != ".pid":
                path.unlink()
        if self._directory.exists() and not any(self._directory.iterdir()):
            self._directory.rmdir()
        self._table = self._settings = self._state = None
        self._certificates, self._peers = Certificates(self._directory), Peers()
        self._show(RouterReport())

    async def _apply(self, table: RouteTable, settings: RouterRecord, touched: Touched) -> None:
        bridges = frozenset(self.bridges() if self._peers.is_in_use else ())
        self._peers.set_bridges(bridges)
        try:
            await self._follow_hashes(table, touched)
            former = self._state
            if not await self._update(table, settings, touched):
                await self._abort_lost(former)
                await self._workers.adopt()
                if settings.is_saved and not self._restarts_from_saved(table):
                    self._show(RouterReport(is_serving=self._workers.api is not None))
                    return
                await self._reload(table, settings)
            self.streams.set_addresses(table.unreplaced())
            await self._open_queue(table)
        except (SwarmdError, OSError) as error:
            self._state, self._awaits_port = None, isinstance(error, PortInUseError)
            self.account.suspend()
            fault = str(error) or "HAProxy does not answer"
            self._show(RouterReport(fault=fault, is_stopped=self._workers.are_stopped()))
            return
        self._applied_bridges = bridges
        refused = min(self._certificates.refused, default="")
        fault = refused and f"HAProxy cannot use the certificate of {refused}"
        fault = fault or self._upgrade_fault
        self._show(RouterReport(is_serving=True, fault=fault, unverified_proxies=self._unverified))

    async def _open_queue(self, table: RouteTable) -> None:
        """Until this has opened the socket, HAProxy keeps trying to connect."""
        if self._queue is None and table.may_sleep:
            from worker.router.request_queue import RequestQueue  # noqa: PLC0415 - only with a service that may sleep

            queue = RequestQueue(self._directory / CHROOT, self.on_queued)
            await queue.open(proxy_user()[0])
            self._queue = queue

    def _close_queue(self) -> None:
        if self._queue is not None:
            self._queue.close()
        self._queue = None

    async def _follow_hashes(self, table: RouteTable, touched: Touched) -> None:
        """Also touches the hosts where a login has become known."""
        if self._passwords is None:
            hosts = (table.hosts[name] for name in touched.hosts if name in table.hosts)
            if not any(served.hashes for host in hosts for served in host.routes):
                return
            from worker.router.password_checks import PasswordChecks  # noqa: PLC0415 - only with hashes

            self._passwords = PasswordChecks(self._directory, self._clock, self._bell.ring)
        self._passwords.logins.update(table.hosts, touched.hosts)
        touched.hosts |= self._passwords.logins.take_changed_hosts()
        await self._passwords.open()

    def _close_passwords(self) -> None:
        if self._passwords is not None:
            self._passwords.close()
        self._passwords = None

    def _restarts_from_saved(self, table: RouteTable) -> bool:
        """A running worker knows more than the state file. After a reboot, there are no certificates to serve."""
        if self._workers.api is None:
            table.certificates = self._certificates.saved(table.hosts)
        return self._workers.api is None and bool(table.certificates)

    async def _read_unverified(self, settings: RouterRecord) -> None:
        if settings.trusted_proxies and (api := self._workers.api):
            try:
                listing = await api.ask(f"show map {maps.NODE}")
            except (SwarmdError, OSError) as error:
                _log.warning("cannot read which proxies are unverified: %r", error)
            else:
                self._unverified = unverified_in(listing, self._clock.now())

    def _take_sample(self, visits: Mapping[str, Visits]) -> None:
        self.results.add(visits, self.log.routes.take())
        self.on_sampled()

    def _show(self, report: RouterReport) -> None:
        if report != self.report:
            if report.fault:
                _log.warning("routes are impaired on this node: %s", report.fault)
            self.report = report
            self._on_report()

    def _sources(self, table: RouteTable, settings: RouterRecord) -> MapSources:
        logins = self._passwords.logins if self._passwords else None
        is_drained = self._node_id in settings.drained_nodes
        return MapSources(table=table, peers=self._peers, logins=logins, is_drained=is_drained)

    # ------------------------------------------------------------------------- through the socket

    async def _update(self, table: RouteTable, settings: RouterRecord, touched: Touched) -> bool:
        """Returns False if it takes a new worker."""
        api, state, self._state = self._workers.api, self._state, None
        if api is None or state is None or not state.has_settings(settings):
            return False
        if not state.has_extras_for(table, touched):
            _log.info("reloading HAProxy for the first route with an option")
            return False
        try:
            await self._change(api, state, self._sources(table, settings), touched)
        except PoolExhaustedError:
            _log.info("reloading HAProxy with more backends")
            return False
        except (SwarmdError, OSError) as error:
            _log.warning("reloading HAProxy after a failed change: %r", error)
            return False
        self._state = state
        return True

    async def _abort_lost(self, state: WorkerState | None) -> None:
        """Before a reload, which would leave these requests waiting in the replaced worker."""
        api = self._workers.api
        if api and state and (commands := [*state.pool.abort(math.inf)]):
            try:
                await api.run(commands)
            except (SwarmdError, OSError) as error:
                _log.warning("cannot end the requests to lost tasks: %r", error)

    async def _change(
        self, api: RuntimeApi, state: WorkerState, sources: MapSources, touched: Touched
    ) -> None:
        pool, table = state.pool, sources.table
        if pool.draining:
            names = (name for one in pool.draining for name in one.twins)
            await api.run(pool.free_slots(await api.connections(names)))
        servers, moved = state.assign(table, touched, self._clock.monotonic())
        await self.account.assign(pool.backends_of(touched.upstreams), table)
        commands = state.commands(sources, servers, touched.hosts | moved)
        for host in sorted(touched.certificates & table.certificates.keys()):
            await self._certificates.put(api, host, table.certificates[host])
        leaving = touched.certificates - table.certificates.keys()
        await self._certificates.update_exclusions(api, touched.certificates, leaving)
        await api.run((*commands, *pool.abort(self._clock.monotonic())))
        pool.note_lost(touched.lost, self._clock.monotonic())
        for host in sorted(leaving):
            await self._certificates.remove(api, host)

    # --------------------------------------------------------------------------- by a new worker

    async def _check(self, table: RouteTable, settings: RouterRecord) -> None:
        """If an updated program does not start, the running worker keeps getting all changes."""
        self._is_check_due, self._upgrade_fault = False, ""
        worker, code = self._workers.current, self._workers.code
        try:
            if worker is not None:
                await self._workers.adopt()
            if self._workers.current and self._state and code and code.is_outdated():
                _log.info("reloading HAProxy, whose program or libraries were updated")
                await self._reload(table, settings)
        except (SwarmdError, OSError) as error:
            if self._workers.current == worker:
                self._upgrade_fault = f"an outdated HAProxy keeps running: {error}"
            else:
                _log.warning("cannot check HAProxy: %r", error)
                self._state = None

    async def _reload(self, table: RouteTable, settings: RouterRecord) -> None:
        self._directory.mkdir(mode=0o700, exist_ok=True)
        machine, number = await self._workers.prepare(), self._workers.next_number()
        state = await asyncio.to_thread(WorkerState, self._sources(table, settings), settings)
        await asyncio.to_thread(state.write, self._directory, machine, number)
        await self._start(number, table.certificates)
        if (api := self._workers.api) is None:
            raise SystemFailureError("HAProxy has exited")
        await self.account.follow(api, state.pool, table)
        self._state, self._upgrade_fault, self._unverified = state, "", ()

    async def _start(self, number: int, wanted: Mapping[str, bytes]) -> None:
        """One certificate must not end all routes: each further attempt leaves out one that HAProxy has named."""
        while True:
            await asyncio.to_thread(self._certificates.write_all, wanted, self._clock.now())
            await self.account.prepare_reload(self._workers.api)
            try:
                await self._workers.start(number)
            except StartError as error:
                if not self._certificates.refuse_named(error.alerts):
                    raise
            else:
                self._certificates.note_start()
                return
