"""The control loops of certificates: each host gets the one to serve, and old orders are forgotten."""

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Any, Final, Never

from common.model.routes import AcmeOrder, RouteHost, Routing, UserCertificate
from common.system.clock import Clock
from manager.cluster.clock.clocks import calendar_clock
from manager.cluster.control_loop import Loop, run_together
from manager.routes.acme_limits import kept_until
from manager.routes.acme_steps import without_impossible_waits
from manager.routes.certificates import plan, usable_ca
from manager.routes.routers import routing_of
from manager.routes.tls.http_challenge import HttpChallenges
from manager.routes.tls.jobs import Jobs
from manager.routes.tls.local_ca import issue, new_ca
from manager.routes.tls.network import LazyDns, Network
from manager.store.changes import Create, Delete, Update
from manager.store.confirmation import Confirmations
from manager.store.decision import Decision, NewId, soonest
from manager.store.state import State
from manager.store.store import Store
from manager.store.watch import Changed

QUEUED_SECONDS: Final = 60.0
"""When a host with a queued job is reconciled again: the job may end without a change."""
CA_SECONDS: Final = 1.0
"""How long other hosts wait for the CA that one of them has proposed."""


async def run_certificates(
    store: Store,
    clock: Clock,
    new_id: NewId,
    confirmations: Confirmations,
    network: Network | None = None,
) -> Never:
    """Runs while this manager leads."""
    http = HttpChallenges(store, confirmations)
    network = network or Network()
    dns = LazyDns(store, clock, new_id, network)
    calendar = calendar_clock(clock, store.state)
    jobs = Jobs(store, calendar, new_id, network, http, dns)
    loops: Iterable[Loop[Any]] = (CertificateLoop(jobs.queue), OrderExpiryLoop(), http)
    async with asyncio.TaskGroup() as group:
        group.create_task(run_together(loops, store, calendar, new_id))
        group.create_task(jobs.run())
        group.create_task(dns.run())
    raise AssertionError("they run until they are cancelled")


class CertificateLoop:
    """Carries out ``plan``, by host name."""

    name = "certificates"
    settle_seconds = 0.0
    kinds = (RouteHost, Routing, UserCertificate)

    def __init__(self, queue_job: Callable[[str], None]) -> None:
        self._queue_job = queue_job
        self._ca_proposed_at = -CA_SECONDS

    def keys(self, state: State) -> Iterable[str]:
        """All stored names."""
        return list(state.route_hosts)

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        """The host itself, those that a wildcard or a user's certificate covers, or all after new settings."""
        old, new = changed.old, changed.new
        if isinstance(host := new or old, RouteHost):
            return _covered(state, {host.id})
        if isinstance(new, Routing):
            before = (old.acme, old.dns, old.local_ca) if isinstance(old, Routing) else None
            return () if before == (new.acme, new.dns, new.local_ca) else self.keys(state)
        own = [one for one in (old, new) if isinstance(one, UserCertificate)]
        return _covered(state, {pattern for one in own for pattern in one.hosts})

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:
        """Stores the certificate and the thumbprint of one host, or queues its job."""
        host = state.route_hosts.get(key)
        if host is None or host.released_at:
            return Decision()
        wanted = plan(state, host, now)
        certificate = wanted.certificate
        if certificate is None:
            if (ca := usable_ca(state, now)) is None:
                return self._create_ca(state, now, new_id)
            certificate = issue(ca, key, now)
        new = replace(
            without_impossible_waits(host, now),
            certificate=certificate,
            shares_certificate=wanted.is_shared,
            acme_thumbprint=wanted.thumbprint,
        )
        if new != host:
            return Decision(changes=(Update(object=new),))
        if wanted.job is None:
            return Decision(look_again_at=wanted.look_again_at)
        self._queue_job(key)
        return Decision(look_again_at=soonest(wanted.look_again_at, now + QUEUED_SECONDS))

    def _create_ca(self, state: State, now: float, new_id: NewId) -> Decision:
        if 0 <= now - self._ca_proposed_at < CA_SECONDS:
            return Decision(look_again_at=now + CA_SECONDS)
        self._ca_proposed_at = now
        routing = replace(routing_of(state), local_ca=new_ca(new_id(), now))
        change = Update(object=routing) if routing.version else Create(object=routing)
        return Decision(changes=(change,))


def _covered(state: State, patterns: set[str]) -> list[str]:
    below = (host.id for one in patterns for host in state.hosts_by_wildcard.of(one))
    return [*(name for name in patterns if name in state.route_hosts), *below]


class OrderExpiryLoop:
    """Deletes each order once it no longer counts against a rate limit."""

    name = "ACME orders"
    settle_seconds = 0.0
    kinds = (AcmeOrder,)

    def keys(self, state: State) -> Iterable[str]:
        """All orders."""
        return list(state.acme_orders)

    def touched(self, state: State, changed: Changed) -> Iterable[str]:  # noqa: ARG002 - a Loop's
        """The order itself."""
        return (changed.new.id,) if changed.new else ()

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:  # noqa: ARG002 - a Loop's
        """Decides about one order."""
        if (order := state.acme_orders.get(key)) is None:
            return Decision()
        if order.started_at > now + QUEUED_SECONDS:  # the clocks were set back
            return Decision(changes=(Update(object=replace(order, started_at=now)),))
        if now < kept_until(order):
            return Decision(look_again_at=kept_until(order))
        return Decision(changes=(Delete(table="acme_order", id=key),))
