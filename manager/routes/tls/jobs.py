"""Runs the ACME jobs that ``plan`` finds due, a few at a time: checks a name, stores the attempt, then orders."""

import asyncio
import importlib
import logging
from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Final, Never

from common.errors import StaleVersionError, SwarmdError
from common.model.routes import AcmeOrder, AcmeSettings, Certificate, OrderOutcome, RouteHost
from common.system.clock import Clock
from common.system.lazy_import import LazyPackage
from manager.routes import acme_steps as steps
from manager.routes.acme_limits import wait_for
from manager.routes.acme_names import registered_domain
from manager.routes.acme_steps import Check, Reach, RenewalInfo
from manager.routes.certificates import Job, plan
from manager.routes.routers import is_selected, is_serving, routing_of
from manager.routes.tls.challenges import Solver
from manager.routes.tls.errors import AcmeError
from manager.routes.tls.http_challenge import HttpChallenges
from manager.store.changes import Change, Create, Update
from manager.store.decision import NewId
from manager.store.store import Store

if TYPE_CHECKING:
    import manager.routes.tls.acme_client
    import manager.routes.tls.name_check
else:
    manager = LazyPackage("manager")

JOBS_MAX: Final = 4
PAUSE_SECONDS: Final = 5.0
"""After a job whose result could not be stored."""
SAVE_ATTEMPTS_MAX: Final = 10
RENEWAL_INFO_RETRY_SECONDS: Final = 3600.0
log = logging.getLogger("swarmd.certificates")


class Network:
    """The requests of jobs. Their modules are loaded by the first."""

    async def check(self, host: str, thumbprint: str) -> Check:
        """Whether the name reaches the swarm."""
        return await manager.routes.tls.name_check.check_name(host, thumbprint)

    async def order(
        self, settings: AcmeSettings, host: str, replaces: Certificate | None, solver: Solver
    ) -> Certificate:
        """Orders a certificate; raises ``AcmeError``."""
        await self._load()
        return await manager.routes.tls.acme_client.order(settings, host, replaces, solver)

    async def renewal_info(self, settings: AcmeSettings, certificate: Certificate) -> RenewalInfo:
        """Asks the CA when to renew; raises ``AcmeError``."""
        await self._load()
        return await manager.routes.tls.acme_client.renewal_info(settings, certificate)

    async def _load(self) -> None:
        """Importing ``acme`` takes too long for the event loop of a leader."""
        await asyncio.to_thread(importlib.import_module, "manager.routes.tls.acme_client")


class Jobs:
    """A queue of hosts, and its workers."""

    def __init__(
        self, store: Store, clock: Clock, new_id: NewId, network: Network, http: HttpChallenges
    ) -> None:
        self._store, self._clock, self._new_id, self._network = store, clock, new_id, network
        self._http = http
        self._waiting: asyncio.Queue[str] = asyncio.Queue()
        self._taken: set[str] = set()
        """The hosts that wait or are being worked on."""
        self._counting = asyncio.Lock()
        """An order is stored before the next is counted against the limits."""

    def queue(self, name: str) -> None:
        """Has the job of a host done, unless that is under way."""
        if name not in self._taken:
            self._taken.add(name)
            self._waiting.put_nowait(name)

    async def run(self) -> Never:
        """Runs until cancelled."""
        async with asyncio.TaskGroup() as group:
            for _ in range(JOBS_MAX):
                group.create_task(self._work())
        raise AssertionError("they run until they are cancelled")

    async def _work(self) -> Never:
        while True:
            name = await self._waiting.get()
            try:
                await self._do(name)
            except SwarmdError as error:
                log.warning("the certificate job of %s will be retried: %s", name, error)
                await self._clock.sleep(PAUSE_SECONDS)
            except Exception:  # an error for one host must not stop the others
                log.exception("the certificate job of %s failed", name)
                await self._clock.sleep(PAUSE_SECONDS)
            self._taken.remove(name)
            if self._job_of(name) is not None:
                self.queue(name)

    def _job_of(self, name: str) -> Job | None:
        state = self._store.state
        host = state.route_hosts.get(name)
        return None if host is None else plan(state, host, self._clock.now()).job

    async def _do(self, name: str) -> None:
        settings = routing_of(self._store.state).acme
        match self._job_of(name):
            case Job.ORDER:
                if order := await self._begin(name, settings):
                    await self._place(order, settings)
            case Job.RENEWAL_INFO:
                await self._ask_for_window(name, settings)
            case None:
                pass

    async def _begin(self, name: str, settings: AcmeSettings) -> AcmeOrder | None:
        """Stores an order, or why there is none."""
        state = self._store.state
        check = await self._check(state.route_hosts[name], settings)
        async with self._counting:
            if self._job_of(name) is not Job.ORDER or routing_of(state).acme != settings:
                return None
            host, now = state.route_hosts[name], self._clock.now()
            order = AcmeOrder(
                id=self._new_id(),
                host=name,
                domain=registered_domain(name),
                directory=settings.directory,
                started_at=now,
                is_renewal=steps.is_renewal(host, settings),
            )
            if not steps.may_order(host, settings, check.reach):
                host = steps.check_failed(host, settings, check.reason, now)
            elif wait := wait_for(state, order):
                host = steps.limited(host, settings, wait.reason, wait.until)
            else:
                host = steps.started(host, settings, now)
                await self._store.propose([Update(object=host), Create(object=order)])
                return order
            await self._store.propose([Update(object=host)])
            return None

    async def _check(self, host: RouteHost, settings: AcmeSettings) -> Check:
        state = self._store.state
        if not any(
            is_serving(state, one) and is_selected(state, one) for one in state.nodes.values()
        ):
            return Check(Reach.NO_ROUTER, "no node serves routes")
        if steps.backoff_of(host, settings).skips_check:
            return Check(Reach.SWARM)
        return await self._network.check(host.id, settings.thumbprint)

    async def _place(self, order: AcmeOrder, settings: AcmeSettings) -> None:
        name, clock = order.host, self._clock
        host = self._store.state.route_hosts.get(name)
        last = host.acme_certificate if host is not None and order.is_renewal else None
        try:
            new = await self._network.order(settings, name, last, self._http.solver(name))
        except AcmeError as error:
            reason, seconds = str(error), error.retry_seconds
            log.warning("cannot get a certificate for %s: %r", name, reason)
            outcome = OrderOutcome.UNKNOWN if error.may_be_issued else OrderOutcome.FAILED
            await self._save(
                name,
                lambda host: steps.failed(host, settings, reason, seconds, clock.now()),
                replace(order, outcome=outcome),
            )
            return
        log.info("got a certificate for %s from %s", name, new.issuer)
        await self._save(
            name,
            lambda host: steps.issued(host, settings, new, clock.now()),
            replace(order, outcome=OrderOutcome.ISSUED),
        )

    async def _ask_for_window(self, name: str, settings: AcmeSettings) -> None:
        if (certificate := self._store.state.route_hosts[name].acme_certificate) is None:
            return
        try:
            info = await self._network.renewal_info(settings, certificate)
        except AcmeError as error:
            log.warning("cannot get the renewal window of %s: %r", name, str(error))
            info = RenewalInfo(retry_seconds=max(error.retry_seconds, RENEWAL_INFO_RETRY_SECONDS))
        await self._save(name, lambda host: steps.informed(host, info, self._clock.now()))

    async def _save(
        self, name: str, step: Callable[[RouteHost], RouteHost], order: AcmeOrder | None = None
    ) -> None:
        """Applies a step to the host as it is now. It is retried: a lost certificate would cost another order."""
        state = self._store.state
        for left in reversed(range(SAVE_ATTEMPTS_MAX)):
            changes: list[Change] = []
            if (host := state.route_hosts.get(name)) is not None:
                changes.append(Update(object=step(host)))
            if order is not None and (stored := state.acme_orders.get(order.id)) is not None:
                changes.append(Update(object=replace(stored, outcome=order.outcome)))
            try:
                await self._store.propose(changes)
            except SwarmdError as error:
                if not left:
                    raise
                if not isinstance(error, StaleVersionError):
                    await self._clock.sleep(PAUSE_SECONDS)
            else:
                return
