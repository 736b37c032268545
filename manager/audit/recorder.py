"""The middleware that records requests, and the step between authorization and handler that begins a record."""

from collections.abc import Iterable
from typing import Final

from aiohttp import web
from aiohttp.typedefs import Handler, Middleware

from common.access.audit import AUDIT
from manager.audit.actions import UNKNOWN_ROUTE, Action, Kind, action_of
from manager.audit.clients import is_tunnel, peer_of
from manager.audit.record import Result
from manager.audit.trail import Auditor, Trail, outcome_of, trail_of

_BECOMING_MANAGER: Final = ("swarm init", "swarm join", "swarm unlock", "swarm snapshot restore")


def recorder(auditor: Auditor, node_header: str, *, on_api_port: bool) -> Middleware:
    """It must precede authentication. A request with ``node_header`` may be forwarded, and refused there."""
    actions: dict[tuple[web.AbstractRoute, str], Action] = {}

    def action_for(request: web.Request) -> Action:
        route = request.match_info.route
        action = actions.get((route, request.method))
        if action is None:
            if route.resource is None:
                return UNKNOWN_ROUTE
            action = actions[route, request.method] = action_of(
                request.method, route.resource.canonical
            )
        return action

    def trail_for(request: web.Request, action: Action) -> Trail:
        return Trail(auditor, request, action, peer_of(request, on_api_port=on_api_port))

    @web.middleware
    async def record(request: web.Request, handler: Handler) -> web.StreamResponse:
        action = action_for(request)
        if action.kind is Kind.QUIET and node_header not in request.headers:
            try:
                return await handler(request)
            except Exception as error:
                if outcome_of(error)[1] is Result.REFUSED and is_recorded(request, action):
                    trail_for(request, action).end(None, error)
                raise
        if not is_recorded(request, action):
            return await handler(request)
        trail = request[AUDIT] = trail_for(request, action)
        try:
            response = await handler(request)
        except BaseException as error:
            trail.end(None, error)
            raise
        else:
            trail.end(response, None)
        finally:
            del request[AUDIT]  # the trail refers to the request
        return response

    def is_recorded(request: web.Request, action: Action) -> bool:
        """Other nodes record only the requests that may make them a manager."""
        is_wanted = on_api_port or auditor.state() is not None or action.name in _BECOMING_MANAGER
        return is_wanted and not is_tunnel(request)

    return record


def with_trails(routes: Iterable[web.RouteDef]) -> list[web.RouteDef]:
    """The routes, each of which begins its request's trail. Authorization must wrap these."""
    return [
        route
        if action_of(route.method, route.path).kind is Kind.QUIET
        else web.RouteDef(route.method, route.path, _beginning(route.handler), route.kwargs)
        for route in routes
    ]


def _beginning(handler: Handler) -> Handler:
    async def begin(request: web.Request) -> web.StreamResponse:
        if (trail := trail_of(request)) is not None:
            await trail.begin()
        return await handler(request)

    return begin
