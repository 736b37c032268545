"""Finds the service that decides about the requests of a route with ``swarmd.route.auth``. Pure."""

from collections.abc import Iterator

from common.errors import InvalidInputError
from common.labels.table import ROUTE_AUTH
from common.model.service import Service, ServiceSpec
from common.routes.forward_auth import AuthService
from common.routes.labels import Route, known_routes, plain_routes
from manager.routes.claims import conflict_of, stack_of
from manager.store.state import State


def auth_route_of(state: State, spec: ServiceSpec, named: AuthService) -> tuple[Service, Route]:
    """The auth service, and its first route to that port: routers know only the tasks that a route leads to.

    Raises:
        InvalidInputError: there is no such service or route.
    """
    stack, name = named.resolved(stack_of(spec))
    service = state.service_named(name)
    if service is None or stack_of(service.spec) != stack:
        where = f"in stack {stack}" if stack else "outside of stacks"
        raise InvalidInputError(
            f"{ROUTE_AUTH.name}: there is no service {named.service} {where}",
            hint="name a service without its stack's prefix, or one of another stack as STACK/SERVICE",
        )
    route = next((one for one in plain_routes(service.spec.labels) if one.port == named.port), None)
    if route is None:
        raise InvalidInputError(
            f"{ROUTE_AUTH.name}: service {name} needs a route of its own to port {named.port}",
            hint=f"give it one for its sign-in pages, such as auth.example.com:{named.port}",
        )
    return service, route


def auth_faults(state: State, spec: ServiceSpec) -> Iterator[str]:
    """Says which routes refuse every request, because routers cannot ask their auth service."""
    for route in known_routes(spec.labels):
        if route.auth is not None and (fault := auth_fault(state, spec, route.auth)):
            yield f"every request for {route.name} is refused: {fault}"


def missing_auth(state: State, spec: ServiceSpec) -> dict[tuple[str, int], InvalidInputError]:
    """The auth services that cannot be asked, by name and port."""
    found: dict[tuple[str, int], InvalidInputError] = {}
    for route in known_routes(spec.labels):
        if route.auth is None:
            continue
        _, name = route.auth.resolved(stack_of(spec))
        try:
            auth_route_of(state, spec, route.auth)
        except InvalidInputError as error:
            message = f"every request for {route.name} would be refused: {error.message}"
            found.setdefault((name, route.auth.port), InvalidInputError(message, hint=error.hint))
    return found


def check_auth(state: State, spec: ServiceSpec, before: Service | None) -> None:
    """Raises ``InvalidInputError`` for a new value that cannot work.

    A stack's services are written in any order. So there, ``missing_auth`` checks the whole plan, and
    ``auth_faults`` fails the release.
    """
    had = {one.auth for one in known_routes(before.spec.labels)} if before else set()
    for route in () if stack_of(spec) else known_routes(spec.labels):
        if route.auth and route.auth not in had and route.auth.resolved("") != ("", spec.name):
            auth_route_of(state, spec, route.auth)


def auth_fault(state: State, spec: ServiceSpec, named: AuthService) -> str:
    """Why routers cannot ask this auth service; "" if they can."""
    try:
        service, own = auth_route_of(state, spec, named)
    except InvalidInputError as error:
        return str(error)
    if conflict_of(state, service.spec, own):
        return f"{ROUTE_AUTH.name}: the route of service {service.spec.name} to port {named.port} is not served"
    return ""
