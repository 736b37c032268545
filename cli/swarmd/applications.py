"""The aiohttp applications of the API: the same handlers, with or without access control."""

import random  # noqa: TID251 - only named as a type
from functools import cached_property
from typing import TYPE_CHECKING

from aiohttp import web
from aiohttp.typedefs import Handler, Middleware

from common.access.rulings import Rulings, restricted
from common.engine_api.application import engine_application
from common.errors import UnauthorizedError
from common.events import EventLog
from common.pki.identity import credential_id_in
from common.system.clock import Clock
from common.version import VERSION
from manager.api import routes as cluster_routes
from manager.api.interfaces import SwarmNode
from manager.api.node_proxy import node_proxy
from worker.node import WorkerNode

if TYPE_CHECKING:
    from manager.access.gate import Gate


class Applications:
    """Creates each application when it is first needed."""

    def __init__(
        self,
        node: SwarmNode,
        worker: WorkerNode,
        events: EventLog,
        clock: Clock,
        rng: random.Random,
    ) -> None:
        self._node, self._worker = node, worker
        self._routes = [*cluster_routes(node, worker, events, clock, rng), *worker.routes()]

    def unrestricted(self, *, has_tls: bool) -> web.Application:
        """For the socket, the listeners of ``--host``, and tunnels without a caller."""
        checks = [_refuse_credentials] if has_tls else []
        return _application(self._routes, *checks, node_proxy(self._node))

    def for_api_port(self, gate: "Gate") -> web.Application:
        """For clients with credentials."""
        anonymous = {route for route, ruling in self._rulings.items() if ruling.anonymous}
        routes = restricted(self._routes, self._rulings)
        return _application(routes, gate.middleware(anonymous), node_proxy(self._node))

    def for_tunnels(self, identify: Middleware) -> web.Application:
        """For requests that a manager forwards with the rights of a credential; they are not forwarded again."""
        return _application(restricted(self._routes, self._rulings), identify)

    @cached_property
    def _rulings(self) -> Rulings:
        from manager.api.rulings import rulings  # noqa: PLC0415 - only with credentials

        return {**rulings(self._node, self._worker), **self._worker.rulings()}


@web.middleware
async def _refuse_credentials(request: web.Request, handler: Handler) -> web.StreamResponse:
    """``--tlscacert`` may name the swarm's root CA; a credential must not become root that way."""
    if credential_id_in(request.get_extra_info("peercert") or {}):
        raise UnauthorizedError("a credential is valid only on the swarm's API port")
    return await handler(request)


def _application(routes: list[web.RouteDef], *middlewares: Middleware) -> web.Application:
    return engine_application(routes, server=f"swarmd/{VERSION} (linux)", middlewares=middlewares)
