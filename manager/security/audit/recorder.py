"""The middleware that records requests, and the step between authorization and handler that begins a record."""

from collections.abc import Iterable
from dataclasses import replace
from typing import Final
from weakref import WeakKeyDictionary

from aiohttp import web
from aiohttp.typedefs import Handler

from common.access.audit import AUDIT, Action, Kind
from common.engine_api.endpoints import Endpoint
from manager.security.audit.clients import is_tunnel, peer_of
from manager.security.audit.record import Client, Result
from manager.security.audit.trail import UNKNOWN_ENDPOINT, Auditor, Trail, outcome_of, trail_of

_BECOMING_MANAGER: Final = (
    "swarm init",
    "swarm join",
    "swarm unlock",
    "swarm snapshot restore",
    "swarm restore",
)


class Recorder:
    """A request with ``node_header`` may be forwarded, and refused by the other node."""

    def __init__(
        self,
        auditor: Auditor,
        endpoints: Iterable[Endpoint],
        node_header: str,
        *,
        on_api_port: bool,
    ) -> None:
        self._auditor, self._node_header, self._on_api_port = auditor, node_header, on_api_port
        self._actions = {
            key: endpoint.action for endpoint in endpoints for key in endpoint.method_paths
        }
        self._peers: WeakKeyDictionary[web.RequestHandler, Client] = WeakKeyDictionary()

    @web.middleware
    async def middleware(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """It must precede authentication."""
        action = self._action(request)
        if action.kind is Kind.QUIET and self._node_header not in request.headers:
            try:
                return await handler(request)
            except Exception as error:
                is_refused = outcome_of(error)[1] is Result.REFUSED
                if is_refused and (trail := self._trail(request, action)):
                    trail.end(None, error)
                raise
        if (trail := self._trail(request, action)) is None:
            return await handler(request)
        request[AUDIT] = trail
        try:
            response = await handler(request)
        except BaseException as error:
            trail.end(None, error)
            raise
        finally:
            del request[AUDIT]  # the trail refers to the request
        trail.end(response, None)
        return response

    def _action(self, request: web.Request) -> Action:
        resource = request.match_info.route.resource
        if resource is None:
            return UNKNOWN_ENDPOINT
        return self._actions[request.method, resource.canonical]

    def _trail(self, request: web.Request, action: Action) -> Trail | None:
        """A node that is no manager records only the requests that may make it one."""
        is_manager = self._on_api_port or self._auditor.state() is not None
        if not (is_manager or action.name in _BECOMING_MANAGER):
            return None
        peer = self._peers.get(request.protocol)
        if peer is None:
            if is_tunnel(request):
                return None
            peer = self._peers[request.protocol] = peer_of(request, on_api_port=self._on_api_port)
        return Trail(self._auditor, request, action, peer)


def with_trails(endpoints: Iterable[Endpoint]) -> list[Endpoint]:
    """The endpoints, each of which begins its request's trail. Authorization must wrap these."""
    return [
        endpoint
        if endpoint.action.kind is Kind.QUIET
        else replace(endpoint, handler=_beginning(endpoint.handler))
        for endpoint in endpoints
    ]


def _beginning(handler: Handler) -> Handler:
    async def begin(request: web.Request) -> web.StreamResponse:
        if (trail := trail_of(request)) is not None:
            await trail.begin()
        return await handler(request)

    return begin
