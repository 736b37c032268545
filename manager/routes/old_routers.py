"""Warns of routers whose release lacks an option or the wildcards that a service uses. Pure."""

from collections.abc import Iterator
from typing import Final

from common.features import GUARDS, PROTECTION, ROUTES, supports
from common.labels import needs
from common.labels.table import (
    ROUTE,
    ROUTE_AUTH,
    ROUTE_HEADERS,
    ROUTE_IDENTITY_HEADERS,
    ROUTE_RATE_LIMIT,
)
from common.labels.validation import service_rows
from common.model.node import node_name
from common.model.service import ServiceSpec
from common.routes.hosts import is_wildcard
from common.routes.labels import identity_headers_of, is_closing, known_routes, plain_routes
from common.text.wording import and_more
from manager.routes.basic_auth import has_hashes
from manager.routes.routers import is_selected
from manager.store.state import State

_IGNORED: Final = frozenset((ROUTE_HEADERS.name, ROUTE_RATE_LIMIT.name))
"""Release 0.3.0 serves a route without these. It refuses the requests of one with another option that it lacks."""
_HASHES: Final = "a hashed password"


def old_router_warnings(state: State, spec: ServiceSpec) -> Iterator[str]:
    """Nodes that are down count too: they serve routes again when they return."""
    if not any(name.startswith(ROUTE.name) for name in spec.labels):
        return
    used = {
        row.name
        for name, row in service_rows(spec.labels).items()
        if needs.ROUTE_PROTECTION in row.needs and is_closing(name, spec.labels[name])
    }
    if has_hashes(state, spec):
        used.add(_HASHES)
    wildcards = {one.host for one in plain_routes(spec.labels) if is_wildcard(one.host)}
    names = _routers(state, ROUTES, lacking=PROTECTION) if used or wildcards else []
    for effect, options in (
        ("ignore", used & _IGNORED),
        ("refuse every request for a route with", used - _IGNORED - {_HASHES}),
        ("admit no user with", used & {_HASHES}),
        ("do not serve", wildcards),
    ):
        if names and options:
            yield (
                f"service {spec.name}: routers of release 0.3.0 {effect} {and_more(sorted(options))}: "
                f"upgrade swarmd on {and_more(names)}"
            )
    if ROUTE_AUTH.name in used and (names := _routers(state, PROTECTION, lacking=GUARDS)):
        effect = (
            f"refuse every request for a service with {ROUTE_IDENTITY_HEADERS.name}"
            if identity_headers_of(known_routes(spec.labels))
            else "let clients send some identity headers, such as X-WebAuth-User and X-Remote-User"
        )
        yield f"service {spec.name}: routers of release 0.4.0 {effect}: upgrade swarmd on {and_more(names)}"


def _routers(state: State, feature: str, *, lacking: str) -> list[str]:
    return sorted(
        node_name(node)
        for node in state.nodes.values()
        if supports(node, feature) and not supports(node, lacking) and is_selected(state, node)
    )
