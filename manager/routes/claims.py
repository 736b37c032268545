"""Decides which stack a host name belongs to, and which service gets each of its paths. Pure.

The API refuses a second claim, but two requests can race, and a rollback can return to a name that was given away.
So the owner is stored, and it keeps the name for as long as it has a route there. ``wildcards.py`` excludes the
stacks whose claim overlaps another one.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import replace
from typing import Final

from common.features import PROTECTION, ROUTES, is_enabled
from common.model.cluster import Cluster
from common.model.routes import RouteHost, Source
from common.model.service import Service, ServiceSpec
from common.model.stack import STACK_LABEL, Release
from common.routes.hosts import is_wildcard, wildcard_of
from common.routes.labels import Route, known_routes, plain_routes, protection_of
from manager.store.changes import Create, Delete, Update
from manager.store.decision import Decision, NewId
from manager.store.indexes import hosts_of, wildcards_over
from manager.store.state import State
from manager.store.watch import Changed

RELEASED_SECONDS: Final = 24 * 3600.0
"""How long a name without routes is remembered if orders for it have failed, so that its backoff continues."""
KEPT_SECONDS: Final = 1.0
"""Between checks of a name without routes that a release may bring back: no service leads from the release to it."""
HOSTS_MAX: Final = 10_000
"""Beyond this number, a name is forgotten as soon as it has no route."""


def stack_of(spec: ServiceSpec) -> str:
    """The stack that claims the host names of a service; "" for all services outside of stacks."""
    return spec.labels.get(STACK_LABEL, "")


def _oldest_first(services: Iterable[Service]) -> list[Service]:
    return sorted(services, key=lambda one: (one.created_at, one.id))


def owner_of(host: RouteHost | None, claimants: Collection[Service]) -> str | None:
    """The stack that a name belongs to, among the services with a route for it; None if there is none."""
    stacks = [stack_of(service.spec) for service in _oldest_first(claimants)]
    if host is not None and not host.released_at and host.stack in stacks:
        return host.stack
    return next(iter(stacks), None)


def served_routes(state: State, name: str) -> Mapping[str, tuple[Service, Route]]:
    """The routes of a host that routers serve, by path."""
    host = state.route_hosts.get(name)
    if host is None or host.released_at or is_overruled(state, host):
        return {}
    return _served_at(state, host)


def is_overruled(state: State, host: RouteHost) -> bool:
    """Whether another stack has the wildcard over a name, which the control loop is about to release."""
    wildcard = state.route_hosts.get(wildcard_of(host.id))
    return wildcard is not None and not wildcard.released_at and wildcard.stack != host.stack


def _served_at(state: State, host: RouteHost) -> dict[str, tuple[Service, Route]]:
    claimants = _oldest_first(state.services_by_host.of(host.id))
    return _winners(host, (one for one in claimants if stack_of(one.spec) == host.stack))


def _winners(host: RouteHost, oldest_first: Iterable[Service]) -> dict[str, tuple[Service, Route]]:
    """Of two routes with one path, the one that a release has chosen counts; else a protected one, or the older."""
    found: dict[str, tuple[Service, Route]] = {}
    chosen: dict[str, tuple[Service, Route]] = {}
    owners = dict(host.owners)
    for service in oldest_first:
        for route in (one for one in known_routes(service.spec.labels) if one.host == host.id):
            first = found.setdefault(route.path, (service, route))[1]
            if first is not route and protection_of(route) and not protection_of(first):
                found[route.path] = service, route
            if owners.get(route.path) == service.spec.name:
                chosen[route.path] = service, route
    return found | chosen


def rival_of(
    spec: ServiceSpec, route: Route, host: RouteHost | None, claimants: Collection[Service]
) -> Service | None:
    """The service that has the route's host name for another stack, or the route itself.

    ``claimants`` are the stored services with a route for that name.
    """
    owner = owner_of(host, claimants)
    owners = [one for one in _oldest_first(claimants) if stack_of(one.spec) == owner]
    if owner != stack_of(spec):
        return next((one for one in owners if one.spec.name != spec.name), None)
    holders = [
        one
        for one in owners
        if any(other.name == route.name for other in plain_routes(one.spec.labels))
    ]
    host = host or RouteHost(id=route.host)
    if len(holders) > 1 and (winner := _winners(host, holders).get(route.path)):
        holders = [winner[0]]
    return next((one for one in holders[:1] if one.spec.name != spec.name), None)


def conflict_of(
    state: State, spec: ServiceSpec, route: Route, sees: Callable[[Service], bool] | None = None
) -> str:
    """Why a route of the spec cannot be served; "" if it can. It names a service only if the client ``sees`` it."""
    from manager.routes import wildcards  # noqa: PLC0415 - only with routes

    if overlap := wildcards.overlap_of(state, route.host, stack_of(spec)):
        return wildcards.overlap_text(state, route.host, overlap, sees)
    host = state.route_hosts.get(route.host)
    if (rival := rival_of(spec, route, host, wildcards.eligible(state, route.host))) is None:
        return ""
    if sees is not None and not sees(rival):
        return f"host name {route.host} belongs to another stack"
    stack, name = stack_of(rival.spec), rival.spec.name
    if stack == stack_of(spec):
        return f"route {route.name} is already in use by service {name}"
    owner = f"stack {stack} (service {name})" if stack else f"service {name}, which is in no stack"
    return f"host name {route.host} belongs to {owner}"


def decide(state: State, name: str, now: float) -> Decision:
    """Stores the owner of a host name and its protected paths, or that it has no owner."""
    from manager.routes import closed_paths, handovers, wildcards  # noqa: PLC0415 - only with routes

    host = state.route_hosts.get(name)
    owner = owner_of(host, wildcards.eligible(state, name))
    if (wildcard := wildcards.covering(state, name)) and wildcard.stack != owner:
        owner = None  # until the wildcard is released, because its route may return before that
    if host is None:
        feature = PROTECTION if is_wildcard(name) else ROUTES
        if owner is None or not is_enabled(state.cluster(), feature):
            return Decision()
        return Decision(changes=(Create(object=_owned(state, RouteHost(id=name), owner)),))
    current, expires_at = closed_paths.without_expired(state, host, now)
    if owner is not None:
        claimed = _owned(state, current, owner)
        changes = () if claimed == host else (Update(object=claimed),)
        return Decision(changes=changes, look_again_at=expires_at)
    if handovers.is_kept(state, host):
        return Decision(look_again_at=now + KEPT_SECONDS)
    released, until = _released(state, current, now)
    if len(state.route_hosts) > HOSTS_MAX:
        until = now
    if until <= now:
        return Decision(changes=(Delete(table="route_host", id=name, basis=host.version),))
    changes = () if released == host else (Update(object=released),)
    return Decision(changes=changes, look_again_at=min(until, expires_at or until))


def _owned(state: State, host: RouteHost, owner: str) -> RouteHost:
    from manager.routes import closed_paths, handovers  # noqa: PLC0415 - only with routes

    own = host if host.stack == owner else closed_paths.forgotten(host)
    own = replace(own, stack=owner, released_at=0.0)
    claimants = state.services_with_host(own.id)
    own = replace(own, owners=handovers.contested(own, dict(own.owners), claimants))
    return closed_paths.remembered(state, own, _served_at(state, own))


def _released(state: State, host: RouteHost, now: float) -> tuple[RouteHost, float]:
    """A host without routes, and until when it stays as it is."""
    from manager.routes import closed_paths  # noqa: PLC0415 - only with routes

    host = closed_paths.remembered(state, replace(host, released_at=host.released_at or now), {})
    until = closed_paths.remembered_until(state, host, now)
    return (host, until) if now < until else (closed_paths.forgotten(host), kept_until(state, host))


def kept_until(state: State, host: RouteHost) -> float:
    """When a released name is forgotten. A loop of deploys must not order its certificate again and again."""
    own = host.acme_certificate if host.shares_certificate else host.certificate
    if own is not None and own.source is Source.ACME:
        return max(own.not_after - state.time.offset_seconds, host.released_at + RELEASED_SECONDS)
    return host.released_at + (RELEASED_SECONDS if host.acme_thumbprint else 0.0)


def _claim_of(host: object) -> tuple[str, bool, bool] | None:
    """All of a wildcard that matters to the names below it."""
    if not isinstance(host, RouteHost):
        return None
    return host.stack, bool(host.released_at), bool(host.protected_paths)


class ClaimLoop:
    """The control loop of ``decide``, by host name."""

    name = "host names"
    settle_seconds = 0.0
    kinds = (Service, RouteHost, Cluster, Release)

    def keys(self, state: State) -> Iterable[str]:
        """All stored and all requested names."""
        return {*state.route_hosts, *state.services_by_host.keys()}

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        """The names of a service before and after its change, and those that overlap; all when a feature is enabled."""
        old, new = changed.old, changed.new
        if old is None and isinstance(new, Service) and not hosts_of(new):
            return ()
        if isinstance(new, Cluster):
            is_same = isinstance(old, Cluster) and all(
                is_enabled(old, one) == is_enabled(new, one) for one in (ROUTES, PROTECTION)
            )
            return () if is_same else self.keys(state)
        if isinstance(new, Release):
            is_same = isinstance(old, Release) and old.outcome is new.outcome
            if is_same or not state.route_hosts:
                return ()
            services = state.services_labelled(f"{STACK_LABEL}={new.stack}")
            return {name for one in services for name in hosts_of(one)}
        if isinstance(host := new or old, RouteHost):
            names = [host.id]
            if _claim_of(old) != _claim_of(new):
                names += state.names_below(host.id)
        else:
            services = [one for one in (old, new) if isinstance(one, Service)]
            names = [name for one in services for name in hosts_of(one)]
        if not names:
            return ()
        waiting = (one for one in wildcards_over(names) if state.services_with_host(one))
        return [*names, *waiting]

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:  # noqa: ARG002 - a Loop's
        """Decides about one name."""
        return decide(state, key, now)
