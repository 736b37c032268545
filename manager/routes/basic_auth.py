"""Finds the users of a route's basic authentication in the secrets of its service. Pure."""

from common.errors import InvalidInputError
from common.labels.table import ROUTE_BASIC_AUTH
from common.model.container_spec import SecretReference
from common.model.service import ServiceSpec
from common.routes.labels import Route, known_routes
from common.routes.passwords import users_in
from manager.store.state import State


def users_of(state: State, spec: ServiceSpec, route: Route) -> tuple[str, list[bytes]]:
    """The id of the route's secret, and its users.

    It is one of the service's own secrets, so that the rules for those decide who may use and remove it.

    Raises:
        InvalidInputError: the service has no such secret, or it has no valid list.
    """
    found = _reference(spec, route)
    secret = state.secrets.get(found.secret_id) if found is not None else None
    if secret is None:
        raise InvalidInputError(
            f"{ROUTE_BASIC_AUTH.name}: the service has no secret {route.secret[:100]}",
            hint="add it with --secret or --secret-add, or under secrets in the compose file",
        )
    try:
        return secret.id, users_in(secret.spec.data)
    except ValueError as error:
        raise InvalidInputError(
            f"{ROUTE_BASIC_AUTH.name}: cannot use secret {secret.spec.name}: {error}"
        ) from None


def routes_without_secret(spec: ServiceSpec) -> list[Route]:
    """The routes that admit no user, because the service lacks their secret."""
    routes = known_routes(spec.labels)
    return [route for route in routes if route.secret and _reference(spec, route) is None]


def _reference(spec: ServiceSpec, route: Route) -> SecretReference | None:
    container = spec.task_template.container_spec
    references = container.secrets if container is not None else ()
    return next((one for one in references if route.secret in _names(one)), None)


def _names(reference: SecretReference) -> tuple[str, ...]:
    file = reference.file.name if reference.file is not None else ""
    return reference.secret_name, file, file.rpartition("/")[2]
