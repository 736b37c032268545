"""Finds the users of a route's basic authentication in the secrets of its service. Pure."""

from contextlib import suppress

from common.errors import ConflictError, InvalidInputError
from common.features import PROTECTION, is_enabled
from common.labels.table import ROUTE_BASIC_AUTH
from common.model.container_spec import SecretReference
from common.model.secret import Secret
from common.model.service import Service, ServiceSpec
from common.routes.labels import Route, known_routes
from common.routes.passwords import Users, users_in
from manager.store.state import State


def users_of(state: State, spec: ServiceSpec, route: Route) -> tuple[str, Users]:
    """The id of the route's secret, and its users.

    It is one of the service's own secrets, so that the rules for those decide who may use and remove it.

    Raises:
        InvalidInputError: the service has no such secret, or it has no valid list.
    """
    found = reference_of(spec, route)
    secret = state.secrets.get(found.secret_id) if found is not None else None
    if secret is None and ":" in route.secret:  # not quoted, since it may be a password
        raise InvalidInputError(
            f"{ROUTE_BASIC_AUTH.name}: the label takes the name of a secret, not USER:HASH",
            hint="store the users in a secret of the service, one user per line",
        )
    if secret is None:
        raise InvalidInputError(
            f"{ROUTE_BASIC_AUTH.name}: the service has no secret {route.secret[:100]}",
            hint="add it with --secret or --secret-add, or under secrets in the compose file",
        )
    try:
        return secret.id, users_in(_without_placeholders(secret))
    except ValueError as error:
        raise InvalidInputError(
            f"{ROUTE_BASIC_AUTH.name}: cannot use secret {secret.spec.name}: {error}"
        ) from None


def check_users(state: State, spec: ServiceSpec, route: Route, before: Service | None) -> None:
    """Checks the secret of a route, unless ``before`` has used it for ``basic-auth`` already.

    Raises:
        InvalidInputError: as ``users_of``, or the secret has placeholders or an unusable hash.
        ConflictError: it has hashes, and an older manager could lead.
    """
    found = reference_of(spec, route)
    secret = state.secrets.get(found.secret_id) if found is not None else None
    if secret is not None and before is not None:
        used = (
            reference_of(before.spec, one) for one in known_routes(before.spec.labels) if one.secret
        )
        if any(one is not None and one.secret_id == secret.id for one in used):
            return
    if secret is not None and _without_placeholders(secret) != secret.spec.data:
        raise InvalidInputError(
            f"{ROUTE_BASIC_AUTH.name}: cannot use secret {secret.spec.name}: it is a template with placeholders",
            hint="write the passwords or their hashes into it",
        )
    _, users = users_of(state, spec, route)
    if secret is not None and users.skipped:
        raise InvalidInputError(
            f"{ROUTE_BASIC_AUTH.name}: cannot use secret {secret.spec.name}: {users.skipped[0]}"
        )
    if users.hashed and not is_enabled(state.cluster(), PROTECTION):
        raise ConflictError(
            f"{ROUTE_BASIC_AUTH.name}: hashes need the feature {PROTECTION}, which this swarm has not enabled yet",
            hint="upgrade swarmd on all managers; `swarmctl status` lists them",
        )


def has_hashes(state: State, spec: ServiceSpec) -> bool:
    """Whether a route has users that a router of release 0.3.0 does not admit."""
    for route in {one.secret: one for one in known_routes(spec.labels) if one.secret}.values():
        with suppress(InvalidInputError):  # `status` reports it
            if users_of(state, spec, route)[1].hashed:
                return True
    return False


def _without_placeholders(secret: Secret) -> bytes:
    """Only a node expands a template, for a task. The text of a placeholder must not be a password."""
    if secret.spec.templating is None:
        return secret.spec.data
    lines = secret.spec.data.splitlines(keepends=True)
    return b"".join(line for line in lines if b"{{" not in line and b"}}" not in line)


def routes_without_secret(spec: ServiceSpec) -> list[Route]:
    """The routes that admit no user, because the service lacks their secret."""
    routes = known_routes(spec.labels)
    return [route for route in routes if route.secret and reference_of(spec, route) is None]


def secret_ids(spec: ServiceSpec) -> dict[str, str]:
    """The secret with the users of each route that has one, by the route's name."""
    found = ((one.name, reference_of(spec, one)) for one in known_routes(spec.labels) if one.secret)
    return {name: reference.secret_id for name, reference in found if reference is not None}


def reference_of(spec: ServiceSpec, route: Route) -> SecretReference | None:
    """The secret of the spec that has the users of the route."""
    container = spec.task_template.container_spec
    references = container.secrets if container is not None else ()
    return next((one for one in references if route.secret in _names(one)), None)


def _names(reference: SecretReference) -> tuple[str, ...]:
    file = reference.file.name if reference.file is not None else ""
    return reference.secret_name, file, file.rpartition("/")[2]
