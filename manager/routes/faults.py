"""Finds the routes that cannot work with the specs as they are. Waiting does not help, but a rollback may. Pure."""

from collections.abc import Iterator

from common.model.service import ServiceSpec
from common.routes.labels import plain_routes
from manager.routes.claims import conflict_of
from manager.routes.forward_auth import auth_faults
from manager.routes.routers import Sees
from manager.store.state import State


def spec_faults(state: State, spec: ServiceSpec, sees: Sees) -> Iterator[str]:
    """Another service has the route, or its auth service cannot be asked."""
    for route in plain_routes(spec.labels):
        if conflict := conflict_of(state, spec, route, sees):
            yield conflict
    yield from auth_faults(state, spec)
