"""The problems of routers, routes and their certificates. Loaded once a route exists."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from common.errors import InvalidInputError
from common.model.engine_json import rfc3339
from common.model.node import Node, node_name
from common.model.routes import ROUTING_ID, Certificate, RouteHost, Source, UserCertificate
from common.model.service import Outcome, Service
from common.releases.latest import latest_release
from common.routes.labels import known_routes, plain_routes
from manager.cluster.reasons import swarmctl
from manager.routes import acme_steps
from manager.routes.basic_auth import users_of
from manager.routes.certificates import (
    NEEDS_PROVIDER,
    covering,
    lacks_provider,
    ordering_host,
    wildcard_above,
)
from manager.routes.claims import stack_of
from manager.routes.forward_auth import auth_faults
from manager.routes.proxies import unverified_proxies
from manager.routes.routers import is_serving, routing_of, selected_nodes
from manager.routes.view import RouteView
from manager.status.problems.problem import ObjectType, Problem, Severity, node_problem
from manager.store.state import State

EXPIRY_WARNING_SECONDS: Final = 14 * 24 * 3600.0
REASONS_MAX: Final = 10


class _HostProblem(NamedTuple):
    kind: str
    reason: str
    command: str
    is_critical: bool = False
    is_note: bool = False


_STATES: Final = {
    "route-conflict": "route not served",
    "route-closed": "route closed",
    "route-users": "users not admitted",
    "certificate-order": "no certificate",
    "certificate-renewal": "certificate not renewed",
}


class RouteCheck:
    """The checks of one survey."""

    def __init__(self, visible: State, now: float) -> None:
        self._view, self._now = RouteView(visible), now
        self._state = self._view.state
        self._reported: set[str] = set()
        """The users' certificates that have a problem already."""

    def router_problems(self) -> Iterator[Problem]:
        """Selected nodes that cannot serve routes; or that there is no such node."""
        nodes = selected_nodes(self._state)
        faults = [(node, fault) for node in nodes if (fault := self._view.fault_of(node))]
        is_served = len(faults) < len(nodes) or any(is_serving(self._state, one) for one in nodes)
        severity = Severity.WARNING if is_served else Severity.CRITICAL
        for node, fault in faults:
            state = "routes impaired" if is_serving(self._state, node) else "serves no routes"
            yield node_problem(node, "router", state, fault, severity=severity)
        for node in () if self._view.is_confined else nodes:
            yield from self._proxy_notes(node)
        if not nodes and (constraints := routing_of(self._state).constraints):
            which = "" if self._view.is_confined else f": {', '.join(constraints)}"
            yield Problem(
                type=ObjectType.SWARM,
                id=ROUTING_ID,
                name="routes",
                kind="no-router",
                state="not served",
                severity=Severity.CRITICAL,
                command=swarmctl("node ls"),
                reasons=(f"no node that is up satisfies the constraints for routers{which}",),
            )

    def _proxy_notes(self, router: Node) -> Iterator[Problem]:
        """Only a note: the routes may work as intended, and any task can send such a request."""
        reasons, commands = [], []
        for subnet, node in unverified_proxies(self._state, router):
            where, advice = "a bridge of tasks", "move it to a bridge network of its own"
            if node is not None:
                commands.append(swarmctl("swarm update --route-trusted-proxy-add", subnet))
                where = f"node {node_name(node)}"
                advice = f"trust it and all tasks of that node with `{commands[-1]}`"
            reasons.append(
                f"X-Forwarded-For from {subnet} ({where}) is not trusted, so applications get the client "
                f"0.0.0.0, and `allow` must admit both addresses: if that is your proxy, {advice}"
            )
        if reasons:
            command = commands[0] if commands else swarmctl("route settings")
            note = node_problem(
                router, "unverified-proxy", "proxy not trusted", *reasons, command=command
            )
            yield replace(note, is_note=True)

    def service_problems(self, service: Service) -> Iterator[Problem]:
        """Its routes that are not served or closed, and the certificates of the hosts whose first route it has."""
        host_problems = [*self._closed_routes(service), *self._closed_paths(service)]
        for route in plain_routes(service.spec.labels):
            conflict = self._view.conflict_of(service, route)
            if conflict and not self._view.is_moving(service, route):
                command = swarmctl("route ls")
                host_problems.append(
                    _HostProblem("route-conflict", conflict, command, is_critical=True)
                )
            elif (host := self._view.host_of(service, route)) and self._view.is_first(
                service, route
            ):
                host_problems += self._acme_problems(host)
                yield from self._user_problems(host)
        for kind in _STATES:
            if of_kind := [one for one in host_problems if one.kind == kind]:
                yield _problem(service, of_kind)

    def _closed_routes(self, service: Service) -> Iterator[_HostProblem]:
        """``basic-auth`` and ``auth`` are settings, so they stay when their secret or service goes."""
        for route in (one for one in known_routes(service.spec.labels) if one.secret):
            command = swarmctl("service inspect --pretty", service.spec.name)
            try:
                for fault in users_of(self._state, service.spec, route)[1].skipped:
                    reason = f"a user of secret {route.secret} cannot log in: {fault}"
                    yield _HostProblem("route-users", reason, command, is_note=True)
            except InvalidInputError as error:
                reason = f"every request for {route.name} is refused: {error}"
                yield _HostProblem("route-closed", reason, command, is_critical=True)
        for reason in auth_faults(self._state, service.spec):
            yield _HostProblem("route-closed", reason, swarmctl("route ls"), is_critical=True)

    def _closed_paths(self, service: Service) -> Iterator[_HostProblem]:
        """A deploy under way closes paths in its normal course."""
        latest = latest_release(self._state, stack_of(service.spec))
        if latest is None or latest.outcome is not Outcome.PENDING:
            for one in self._view.closed_below(service):
                yield _HostProblem("route-closed", one.reason, swarmctl("route ls"))

    def _acme_problems(self, host: RouteHost) -> Iterator[_HostProblem]:
        """A name that counts on its wildcard has none: that route has them, once for all its names."""
        settings = acme_steps.settings_of(routing_of(self._state))
        last = host.certificate if host.shares_certificate else host.acme_certificate
        served = host.certificate.source if host.certificate else None
        is_late = last is not None and self._now >= last.not_after - last.lifetime_seconds / 12
        backoff, command = acme_steps.backoff_of(host, settings), swarmctl("route ls")
        if lacks_provider(self._state, host.id) and served is not Source.USER:
            cause = NEEDS_PROVIDER
        elif not host.acme_thumbprint:
            is_covered = ordering_host(self._state, host) or (
                host.shares_certificate and wildcard_above(self._state, host)
            )
            if not is_late or served is not Source.ACME or is_covered:
                return
            cause = "ACME is off" if not settings.email else "the CA cannot issue for this name"
        elif acme_steps.is_failing(backoff):
            at = acme_steps.order_at(host, settings)
            cause = f"{backoff.error}; next attempt at {_moment(at)}"
            command = command if self._view.is_confined else swarmctl("route retry", host.id)
        elif is_late and served is not Source.USER:
            cause = backoff.error or "its renewal is late"
        else:
            return
        if last is None or served is Source.USER:
            yield _HostProblem("certificate-order", f"{host.id}: {cause}", command)
        else:
            reason = f"{host.id}: {cause}; the certificate {self._expiry(last)}"
            yield _HostProblem("certificate-renewal", reason, command, self._now >= last.not_after)

    def _user_problems(self, host: RouteHost) -> Iterator[Problem]:
        """A certificate that another one outlasts needs no attention."""
        own = max(covering(self._state, host.id), key=_end_of, default=None)
        if own is None or own.id in self._reported:
            return
        end, hosts = _end_of(own), filter(None, (host, wildcard_above(self._state, host)))
        ordered = filter(None, (one.acme_certificate for one in hosts))
        warning = min(EXPIRY_WARNING_SECONDS, own.certificate.lifetime_seconds / 4)
        if self._now < end - warning or any(one.not_after > end for one in ordered):
            return
        self._reported.add(own.id)
        is_expired = self._now >= end
        yield Problem(
            type=ObjectType.SWARM,
            id=own.id,
            name=f"certificate {own.id}",
            kind="certificate-expiring",
            state="expired" if is_expired else "expiring",
            severity=Severity.CRITICAL if is_expired else Severity.WARNING,
            command=swarmctl("route ls") if self._view.is_confined else swarmctl("route cert ls"),
            reasons=(
                f"it {self._expiry(own.certificate)}, and {host.id} has no other",
                "replace it with `swarmctl route cert add`",
            ),
        )

    def _expiry(self, certificate: Certificate) -> str:
        verb = "expired" if self._now >= certificate.not_after else "expires"
        return f"{verb} at {_moment(certificate.not_after)}"


def _problem(service: Service, host_problems: Sequence[_HostProblem]) -> Problem:
    first = min(host_problems, key=lambda one: not one.is_critical)
    problem = Problem(
        type=ObjectType.SERVICE,
        id=service.id,
        name=service.spec.name,
        kind=first.kind,
        state=_STATES[first.kind],
        severity=Severity.CRITICAL if first.is_critical else Severity.WARNING,
        command=first.command,
        is_note=first.is_note,
        reasons=tuple(dict.fromkeys(one.reason for one in host_problems)),
    )
    if (more := len(problem.reasons) - REASONS_MAX) > 0:
        return replace(problem, reasons=(*problem.reasons[:REASONS_MAX], f"and {more} more"))
    return problem


def _end_of(own: UserCertificate) -> float:
    return own.certificate.not_after


def _moment(seconds: float) -> str:
    return f"{rfc3339(seconds)[:16].replace('T', ' ')} UTC"
