"""Derives the records of routes from the store. Only routers get them."""

from collections.abc import Container, Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from typing import Final

from common.errors import InvalidInputError
from common.features import PROTECTION, is_enabled
from common.labels.table import SLEEP_UPTIME_PATH
from common.model.node import Availability
from common.model.routes import RouteHost
from common.model.service import Service
from common.model.task import Task
from common.protocol.network_records import (
    CertificateRecord,
    ForwardAuth,
    HostRecord,
    Record,
    RouterRecord,
    ServedRoute,
    Sleep,
)
from common.routes.labels import (
    Route,
    identity_headers_of,
    known_routes,
    plain_routes,
    routed_ports,
)
from common.services.revisions import revision_of_task, spec_of
from common.services.scaling import is_asleep, sleep_after_seconds
from manager.routes.canaries import canaries_of
from manager.routes.claims import is_overruled, served_routes, stack_of
from manager.routes.routers import routing_of
from manager.store.indexes import auth_services_of
from manager.store.state import State

NO_SERVICE: Final = "none"
"""The service id of a route that only awaits its service."""
OLD_ROUTER_PAGE: Final = "This site needs a newer release of swarmd on this router."


def of_routers(state: State, withdrawn: Iterable[str] = ()) -> Iterator[Record]:
    """The settings of all routers. The ``withdrawn`` ones fail their health checks, as if they were drained."""
    routing, nodes = routing_of(state), state.nodes.values()
    drained = (node.id for node in nodes if node.spec.availability is Availability.DRAIN)
    yield RouterRecord(
        trusted_proxies=routing.trusted_proxies,
        has_access_log=routing.has_access_log,
        drained_nodes=tuple(sorted({*drained, *withdrawn})),
        proxy_protocol_peers=routing.proxy_protocol_peers,
        compresses=routing.compresses,
    )


def of_host(state: State, name: str, expected: Container[str]) -> Iterator[Record]:
    """The routes of a host name with its closed and awaited paths, and its certificate.

    ``expected`` has the ids of the services that expect a task.
    """
    from manager.routes import closed_paths, handovers  # noqa: PLC0415 - only with routes

    if (host := state.route_hosts.get(name)) is None or is_overruled(state, host):
        yield from _of_closed_name(state, name)
        return
    routes = served_routes(state, name)
    closed = closed_paths.closed_paths(state, host, routes) if routes else ()
    routes = {**routes, **{one.path: (one.service, one.route) for one in closed}}
    served = {path: _served(state, *one, expected) for path, one in routes.items()}
    for route in handovers.awaited_routes(state, host, [one for _, one in routes.values()]):
        served[route.path] = ServedRoute(route=route, service_id=NO_SERVICE, stack=host.stack)
    if not served:
        yield from _of_closed_name(state, name)
        return
    if host.certificate is not None:
        yield CertificateRecord(host=name, pem=host.certificate.chain + host.certificate.key)
    yield HostRecord(
        host=name,
        routes=tuple(served[path] for path in sorted(served)),
        acme_thumbprint=host.acme_thumbprint,
        acme_tokens=_tokens_of(state, host),
    )


def _of_closed_name(state: State, name: str) -> Iterator[Record]:
    """It has the wildcard's certificate."""
    from manager.routes import closed_paths, wildcards  # noqa: PLC0415 - only with routes

    if wildcards.is_closed(state, name):
        route = Route(host=name, port=0, maintenance=closed_paths.PAGE)
        yield HostRecord(host=name, routes=(ServedRoute(route=route, service_id=NO_SERVICE),))


def _tokens_of(state: State, host: RouteHost) -> tuple[str, ...] | None:
    """Until the feature is enabled no token is stored, so routers must answer all."""
    if not (host.acme_thumbprint and is_enabled(state.cluster(), PROTECTION)):
        return None
    return (host.acme_token,) if host.acme_token else ()


def awaits_service(records: Iterable[Record]) -> bool:
    """Whether these records of a host name change when its stack's release does."""
    hosts = (one for one in records if isinstance(one, HostRecord))
    return any(route.service_id == NO_SERVICE for one in hosts for route in one.routes)


def routes_of_task(task: Task, state: State) -> tuple[Route, ...]:
    """The routes as they last were for its revision: their names change without replacing it."""
    own = plain_routes(task.service_labels)
    service = state.services.get(task.service_id) if own else None
    if service is None or (revision := revision_of_task(service, task)) is None:
        return own
    labels = spec_of(service, revision).labels
    is_alike = routed_ports(labels) == routed_ports(task.service_labels)
    return plain_routes(labels) if is_alike else own


def _served(state: State, service: Service, route: Route, expected: Container[str]) -> ServedRoute:
    served = ServedRoute(
        route=route,
        service_id=service.id,
        service_name=service.spec.name,
        canaries=canaries_of(state, service),
        sleep=_sleep_of(service),
        expects_task=service.id in expected,
        stack=stack_of(service.spec),
    )
    if route.secret:
        served = _with_users(state, service, served)
    return _with_auth(state, service, served) if auth_services_of(service) else served


def _with_users(state: State, service: Service, served: ServedRoute) -> ServedRoute:
    from common.routes.passwords import Users, digest_of, salt_of  # noqa: PLC0415 - only with logins
    from manager.routes.basic_auth import users_of  # noqa: PLC0415 - likewise

    try:
        secret_id, users = users_of(state, service.spec, served.route)
    except InvalidInputError:  # a kept setting has outlived its secret: no user gets in
        secret_id, users = "", Users()
    salt = salt_of(secret_id, served.route.name)
    digests = tuple(digest_of(user, salt) for user in users.plain)
    return replace(served, salt=salt, users=digests, hashes=users.hashed)


def _with_auth(state: State, service: Service, served: ServedRoute) -> ServedRoute:
    """An older router must refuse exempt routes too: it would pass on forged identity headers."""
    from common.routes.passwords import salt_of  # noqa: PLC0415 - only with logins
    from manager.routes.forward_auth import auth_route_of  # noqa: PLC0415 - likewise

    auth = ForwardAuth(users=served.users)
    if served.route.auth is not None:
        with suppress(InvalidInputError):  # routers refuse every request, and `status` says why
            asked, route = auth_route_of(state, service.spec, served.route.auth)
            auth = replace(auth, service_id=asked.id, route_name=route.name)
    if names := identity_headers_of(known_routes(service.spec.labels)):
        auth = replace(auth, maintenance=served.route.maintenance)
        closed = replace(served.route, identity_headers=names, maintenance=OLD_ROUTER_PAGE)
        served = replace(served, route=closed)
    return replace(served, auth=auth, users=(), salt=served.salt or salt_of("", served.route.name))


def _sleep_of(service: Service) -> Sleep | None:
    if sleep_after_seconds(service.spec) is None:
        return None
    path = SLEEP_UPTIME_PATH.value_in(service.spec.labels) or ""
    return Sleep(is_asleep=is_asleep(service), uptime_path=path)
