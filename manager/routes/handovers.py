"""Routes while a release moves them from one service to another. Pure.

The leader gives both services the route, and stores which one gets its requests. A client that writes the services
itself removes the route first. The host name then stays served until the release is submitted, or its lease ends.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

from common.model.routes import RouteHost
from common.model.service import Outcome, Service
from common.model.stack import STACK_LABEL, Release
from common.releases.latest import latest_release
from common.routes.labels import Route, plain_routes, serving
from manager.routes.closed_paths import PAGE
from manager.store.changes import Change, Update
from manager.store.state import State


def writing_release(state: State, stack: str) -> Release | None:
    """The deploy or rollback of the stack that has not written all its services yet."""
    latest = latest_release(state, stack)
    if latest is None or latest.outcome is not Outcome.PENDING:
        return None
    return latest if latest.pending or not latest.is_submitted else None


def is_shared(state: State, route: Route) -> bool:
    """Whether a release has given the route to a second service, and has not taken it from the first."""
    host = state.route_hosts.get(route.host)
    return host is not None and route.path in dict(host.owners)


def with_owners(
    state: State, stack: str, owners: Mapping[str, str], written: Mapping[str, Service | None]
) -> Iterator[Change]:
    """Stores who gets the requests of these routes, in an entry that has ``written`` these services, by id."""
    by_host: dict[str, dict[str, str]] = {}
    for route, owner in owners.items():
        name, slash, path = route.partition("/")
        by_host.setdefault(name, {})[slash + path] = owner
    for name, paths in by_host.items():
        if (host := state.route_hosts.get(name)) is not None and host.stack == stack:
            others = (other for other in state.services_with_host(name) if other.id not in written)
            services = [*others, *filter(None, written.values())]
            if (found := contested(host, dict(host.owners) | paths, services)) != host.owners:
                yield Update(object=replace(host, owners=found))


def contested(
    host: RouteHost, owners: Mapping[str, str], services: Iterable[Service]
) -> tuple[tuple[str, str], ...]:
    """``RouteHost.owners`` with those that have their path together with another of these services."""
    names: dict[str, set[str]] = {}
    for spec in (service.spec for service in services) if owners else ():
        for route in (
            plain_routes(spec.labels) if spec.labels.get(STACK_LABEL) == host.stack else ()
        ):
            names.setdefault(route.name, set()).add(spec.name)
    found = sorted(owners.items())
    return tuple((path, name) for path, name in found if {name} < names.get(host.id + path, set()))


def is_kept(state: State, host: RouteHost) -> bool:
    """Whether routers keep the host name and its certificate even without a route."""
    return not host.released_at and writing_release(state, host.stack) is not None


def awaited_routes(state: State, host: RouteHost, routes: Sequence[Route]) -> list[Route]:
    """Answers with 503 for the paths of the stack's good release that none of ``routes`` serves."""
    release = None if host.released_at else writing_release(state, host.stack)
    if release is None:
        return []
    paths = {""}
    if routes:
        history = (state.releases[one] for one in state.stacks[host.stack].release_ids)
        members = next((one.members for one in history if one.number == release.previous), ())
        had = (route for one in members if one.spec for route in plain_routes(one.spec.labels))
        paths = {one.path for one in had if one.host == host.id}
    return [
        Route(host=host.id, path=path, port=0, maintenance=PAGE)
        for path in sorted(paths)
        if serving(routes, host.id, path) is None
    ]
