"""Keeps a protected path from falling through to a shorter route when it loses its own. Pure.

A deploy, a rollback or the removal of a stack is many writes, and may stop after any of them. So a ``RouteHost``
remembers its protected paths. One without a route is *closed*, and answers with 503, until

- a route takes it,
- a request plainly removes it (``removed_by_request``),
- a deploy of its stack succeeds without it, or
- its stack has been quiet for a while, if it had only a maintenance page (``ended_maintenance``).

Below a wildcard, that includes the path "": ``wildcards.py`` closes a name that has protected paths and no route.
"""

import hashlib
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Final, NamedTuple

from common.features import GUARDS, PROTECTION, is_enabled
from common.labels.table import ROUTE_MAINTENANCE
from common.model.routes import ProtectedPath, RouteHost
from common.model.service import Outcome, Service
from common.model.stack import STACK_LABEL, Release
from common.releases.latest import latest_release
from common.routes.hosts import is_wildcard, wildcard_of
from common.routes.labels import Route, known_routes, plain_routes, protection_of, serving
from manager.store.changes import Change, Update
from manager.store.state import State

PATHS_MAX: Final = 1000
"""Per host name. A path that is remembered never makes room for another."""
UNROUTED_SECONDS: Final = 60.0
"""How long a host name without routes remembers its paths, if its stack has no releases."""
QUIET_SECONDS: Final = 30.0
"""How long after the last write to a stack a deploy by Docker's clients counts as complete."""
PAGE: Final = "503 Service Unavailable"
_DIGEST_CHARACTERS: Final = 16

Served = Mapping[str, tuple[Service, Route]]
"""As ``claims.served_routes``."""


class ClosedPath(NamedTuple):
    """A protected path without a route, and the shorter route that would get its requests."""

    path: str
    service: Service
    parent: Route
    expires: bool = False

    @property
    def name(self) -> str:
        """``HOST/PATH``."""
        return self.parent.host + self.path

    @property
    def route(self) -> Route:
        """What routers get. Every release of them knows maintenance pages, and no task has the port 0."""
        return Route(host=self.parent.host, path=self.path, port=0, maintenance=PAGE)

    @property
    def reason(self) -> str:
        """Why it is closed, and how to open it."""
        name = self.service.spec.name
        if self.expires:
            return (
                f"{self.name} has lost its route during maintenance, and answers with 503 until its stack has "
                f"not changed for {QUIET_SECONDS:.0f} seconds; then service {name} serves it"
            )
        return (
            f"{self.name} answers with 503, because it is protected and has no route; to let service {name} "
            f"serve it, run `swarmctl service update --route-add {self.name}:{self.parent.port} {name}`"
        )


def closed_paths(state: State, host: RouteHost, served: Served) -> Iterator[ClosedPath]:
    """It does not wait for the control loop. A path stays open if the shorter route has the same protection."""
    routes = [route for _, route in served.values()]
    for one in remembered(state, host, served).protected_paths:
        parent = None if one.path in served else serving(routes, host.id, one.path)
        if parent is not None and not (one.digests and {*one.digests} <= {*_digests(parent)}):
            yield ClosedPath(one.path, *served[parent.path], one.expires)


def remembered(state: State, host: RouteHost, served: Served) -> RouteHost:
    """The host with the paths that are protected now, and those that were and have not been opened."""
    paths = {one.path: one.digests for one in host.protected_paths}
    latest, release_id = latest_release(state, host.stack), host.release_id
    if latest and latest.outcome is Outcome.SUCCEEDED and not latest.is_rollback:
        if paths and latest.id != release_id:
            named = _named_by(latest)
            paths = {path: found for path, found in paths.items() if host.id + path in named}
        release_id = latest.id
    has_root = "" in paths or _is_below_wildcard(state, host.id)
    for path, (_, route) in served.items():
        if (path or has_root) and (digests := _digests(route)):
            paths[path] = digests
        else:
            paths.pop(path, None)
    expiring = {known.path for known in host.protected_paths if known.expires} - served.keys()
    for path in _expected(state, host, served, latest):
        paths.setdefault(path, ())
        expiring.discard(path)
    if not (paths and is_enabled(state.cluster(), PROTECTION)):
        return forgotten(host)
    kept = sorted(list(paths.items())[:PATHS_MAX])
    found = tuple(
        ProtectedPath(path=path, digests=digests, expires=path in expiring)
        for path, digests in kept
    )
    return replace(host, protected_paths=found, release_id=release_id)


def _is_below_wildcard(state: State, name: str) -> bool:
    """Other names do not remember the path "", which would cost a write with each deploy."""
    return not is_wildcard(name) and wildcard_of(name) in state.route_hosts


def forgotten(host: RouteHost) -> RouteHost:
    """The host without its protected paths."""
    return replace(host, protected_paths=(), release_id="")


def remembered_until(state: State, host: RouteHost, now: float) -> float:
    """For a host name without routes: a deploy that renames all its services may be about to bring them back."""
    since = now if latest_release(state, host.stack) else host.released_at
    return since + UNROUTED_SECONDS if host.protected_paths else 0.0


def removed_by_request(state: State, before: Service, after: Service | None) -> list[Change]:
    """Forgets the paths that a user has removed from a service by name, in the same entry.

    The write also fences the control loop, which may be about to remember them.
    """
    staying = {one.name for one in plain_routes(after.spec.labels)} if after else set()
    gone: dict[str, set[str]] = {}
    for route in plain_routes(before.spec.labels):
        if route.name not in staying:
            gone.setdefault(route.host, set()).add(route.path)
    changes: list[Change] = []
    for name, paths in gone.items():
        host = state.route_hosts.get(name)
        if host is not None and host.stack == before.spec.labels.get(STACK_LABEL, ""):
            kept = tuple(one for one in host.protected_paths if one.path not in paths)
            if any(paths) or kept != host.protected_paths or _is_below_wildcard(state, name):
                changes.append(Update(object=replace(host, protected_paths=kept)))
    return changes


def ended_maintenance(state: State, before: Service, after: Service | None) -> list[Change]:
    """Lets the paths expire that a request takes from a stack's service, if they had only a maintenance page.

    Docker's clients do not say when a deploy is complete. A guess is acceptable, since maintenance guards no secret.
    """
    if not is_enabled(state.cluster(), GUARDS):
        return []
    staying = {route.name for route in plain_routes(after.spec.labels)} if after else set()
    ended: dict[str, set[ProtectedPath]] = {}
    for route in known_routes(before.spec.labels):
        if route.name not in staying and protection_of(route).keys() == {ROUTE_MAINTENANCE.name}:
            # With the digests, it does not match a path that another route has protected in another way.
            ended.setdefault(route.host, set()).add(
                ProtectedPath(path=route.path, digests=_digests(route))
            )
    changes: list[Change] = []
    for name, paths in ended.items():
        host = state.route_hosts.get(name)
        if host is not None and host.stack == before.spec.labels.get(STACK_LABEL, ""):
            marked = (
                replace(path, expires=True) if path in paths else path
                for path in host.protected_paths
            )
            changes.append(Update(object=replace(host, protected_paths=tuple(marked))))
    return changes


def without_expired(state: State, host: RouteHost, now: float) -> tuple[RouteHost, float | None]:
    """The host without the paths that have expired, and when the others do, if any."""
    lasting = tuple(path for path in host.protected_paths if not path.expires)
    if lasting == host.protected_paths:
        return host, None
    services = state.services_labelled(f"{STACK_LABEL}={host.stack}")
    until = max([host.updated_at, *(service.sent_at for service in services)]) + QUIET_SECONDS
    return (host, until) if now < until else (replace(host, protected_paths=lasting), None)


def _named_by(release: Release) -> set[str]:
    specs = (one.spec for one in release.members if one.spec is not None)
    routes = (route for spec in specs for route in plain_routes(spec.labels))
    return {*release.protected_routes, *(route.name for route in routes)}


def _expected(
    state: State, host: RouteHost, served: Served, latest: Release | None
) -> Iterator[str]:
    """The paths that a pending release will protect, and those of routes whose options cannot be read."""
    if latest is not None and latest.outcome is Outcome.PENDING:
        names = (one for one in latest.protected_routes if f"{one}/".startswith(f"{host.id}/"))
        yield from (name.removeprefix(host.id) for name in names)
    for service in state.services_with_host(host.id):
        labels = service.spec.labels
        paths = [one.path for one in plain_routes(labels) if one.host == host.id and one.path]
        unserved = [path for path in paths if path not in served]
        if unserved and labels.get(STACK_LABEL, "") == host.stack and not known_routes(labels):
            yield from unserved


def _digests(route: Route) -> tuple[str, ...]:
    """A list of subnets can be long, and only its identity matters."""
    texts = (repr(one).encode(errors="replace") for one in protection_of(route).items())
    return tuple(hashlib.sha256(text).hexdigest()[:_DIGEST_CHARACTERS] for text in texts)
