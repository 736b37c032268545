"""The aiohttp applications of the API: the same handlers, with or without access control."""

import random  # noqa: TID251 - only named as a type
from collections.abc import Awaitable
from typing import TYPE_CHECKING

from aiohttp import web
from aiohttp.typedefs import Handler, Middleware

from common.engine_api.application import engine_application
from common.engine_api.endpoints import Endpoint, restricted
from common.errors import UnauthorizedError
from common.events import EventLog
from common.pki.identity import credential_id_in
from common.system.clock import Clock
from common.version import VERSION
from manager.api import endpoint_table as cluster_endpoints
from manager.api.interfaces import SwarmNode
from manager.api.node_proxy import NODE, node_proxy
from manager.security.audit.log import AuditLog
from manager.security.audit.names import Named, Names
from manager.security.audit.recorder import Recorder, with_trails
from manager.security.audit.trail import Auditor
from manager.store.state import State
from worker.parts.api import WorkerApi

if TYPE_CHECKING:
    from manager.security.access.gate import Gate


class Applications:
    """Creates each application when it is first needed."""

    def __init__(
        self,
        node: SwarmNode,
        worker: WorkerApi,
        events: EventLog,
        audit: AuditLog,
        clock: Clock,
        rng: random.Random,
    ) -> None:
        self._node, self._worker = node, worker
        endpoints = cluster_endpoints(node, worker, events, audit, clock, rng)
        self._endpoints = with_trails([*endpoints, *worker.endpoints()])
        names = Names(self._find_local)
        self._auditor = Auditor(log=audit, names=names, clock=clock, state=self._state)

    def unrestricted(self, *, has_tls: bool) -> web.Application:
        """For the socket, the listeners of ``--host``, and tunnels without a caller."""
        checks = [_refuse_credentials] if has_tls else []
        record = self._recorder(on_api_port=False)
        return _application(self._endpoints, record, *checks, node_proxy(self._node))

    def for_api_port(self, gate: "Gate") -> web.Application:
        """For clients with credentials."""
        anonymous = {
            key for one in self._endpoints if one.permission.anonymous for key in one.method_paths
        }
        endpoints = restricted(self._endpoints)
        record = self._recorder(on_api_port=True)
        return _application(endpoints, record, gate.middleware(anonymous), node_proxy(self._node))

    def for_tunnels(self, identify: Middleware) -> web.Application:
        """For requests that a manager forwards with the rights of a credential; they are not forwarded again."""
        return _application(restricted(self._endpoints), identify)

    def _recorder(self, *, on_api_port: bool) -> Middleware:
        return Recorder(self._auditor, self._endpoints, NODE, on_api_port=on_api_port).middleware

    def _state(self) -> State | None:
        manager = self._node.manager
        return None if manager is None else manager.store.state

    def _find_local(self, kind: str, reference: str) -> Named | None:
        if kind == "container":
            container = self._worker.find_container(reference)
            return container.config.name, container.id
        network = self._worker.own_networks.find(reference) if kind == "network" else None
        return None if network is None else (network["Name"], network["Id"])


@web.middleware
def _refuse_credentials(request: web.Request, handler: Handler) -> Awaitable[web.StreamResponse]:
    """``--tlscacert`` may name the swarm's root CA; a credential must not become root that way."""
    if (certificate := request.get_extra_info("peercert")) and credential_id_in(certificate):
        raise UnauthorizedError("a credential is valid only on the swarm's API port")
    return handler(request)


def _application(endpoints: list[Endpoint], *middlewares: Middleware) -> web.Application:
    return engine_application(
        endpoints, server=f"swarmd/{VERSION} (linux)", middlewares=middlewares
    )
