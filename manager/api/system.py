"""``/_ping``, ``/version``, ``/info`` and ``/plugins``."""

from dataclasses import replace
from typing import Any

from aiohttp import web

from common.engine_api.filters import BOOLEANS
from common.engine_api.http import filters, json_response
from common.errors import NoLeaderError, UnavailableError
from common.events import EventLog
from common.system.clock import Clock
from manager.api.interfaces import LocalEngine, LocalState, RunningManager, SwarmNode
from manager.api.manager_access import has_leader
from manager.api.render.cluster import render_cluster_info
from manager.api.render.system import render_info, render_version
from manager.security.audit.log import AuditLog

CLASSIC_BUILDER = "1"
"""Never "2": Docker's command line would then require BuildKit."""

_NO_FAULT_TOLERANCE = 2
_TWO_MANAGERS = (
    "WARNING: Running Swarm in a two-manager configuration. This configuration provides no fault tolerance, and "
    "poses a high risk to lose control over the cluster. Refer to "
    "https://docs.docker.com/engine/swarm/admin_guide/ to configure the Swarm for fault-tolerance."
)

Json = dict[str, Any]


class System:
    """The handlers of ``/_ping``, ``/version``, ``/info`` and ``/plugins``."""

    def __init__(
        self, node: SwarmNode, engine: LocalEngine, events: EventLog, audit: AuditLog, clock: Clock
    ) -> None:
        self._node, self._engine, self._events, self._clock = node, engine, events, clock
        self._audit = audit

    async def ping(self, _request: web.Request) -> web.Response:
        """``GET /_ping`` and ``HEAD /_ping``: clients negotiate the API version with it."""
        return web.Response(
            text="OK",
            headers={
                "Builder-Version": CLASSIC_BUILDER,
                "Swarm": self._swarm_header(),
                "Cache-Control": "no-cache, no-store, must-revalidate",
                "Pragma": "no-cache",
            },
        )

    async def version(self, _request: web.Request) -> web.Response:
        """``GET /version``."""
        return json_response(render_version(await self._engine.facts()))

    async def info(self, _request: web.Request) -> web.Response:
        """``GET /info``."""
        facts = await self._engine.facts()
        if fault := self._audit.fault:
            warning = (
                f"WARNING: cannot write the audit log ({fault}): credentials cannot make changes"
            )
            facts = replace(facts, warnings=(*facts.warnings, warning))
        return json_response(
            render_info(
                facts,
                swarm_info(self._node),
                now=self._clock.now(),
                listeners=self._events.readers,
            )
        )

    async def plugins(self, request: web.Request) -> web.Response:
        """``GET /plugins``: always empty, as plugins cannot be installed."""
        filters(request, "capability", "enabled").check_values("enabled", BOOLEANS)
        return json_response([])

    def _swarm_header(self) -> str:
        state = self._node.local_state()
        if state is not LocalState.ACTIVE:
            return state.value
        return "active/manager" if self._node.manager is not None else "active/worker"


def swarm_info(node: SwarmNode) -> Json:
    """Engine API ``SwarmInfo``."""
    result: Json = {
        "NodeID": node.node_id,
        "NodeAddr": node.node_addr,
        "LocalNodeState": node.local_state().value,
        "ControlAvailable": node.manager is not None,
        "Error": node.local_error(),
        "RemoteManagers": None,
    }
    if node.manager is not None:
        result |= _cluster_facts(node.manager)
    return result


def _cluster_facts(manager: RunningManager) -> Json:
    """What this manager knows of the cluster; without a leader ``Error`` says so."""
    state = manager.store.state
    try:
        managers, error = manager.managers(), ""
    except UnavailableError as reason:  # it is stopping
        managers, error = {}, reason.message
    if not error and not has_leader(managers):
        error = NoLeaderError().message
    result: Json = {
        **({"Error": error} if error else {}),
        "RemoteManagers": [
            {"NodeID": node_id, "Addr": one.addr} for node_id, one in managers.items()
        ],
        "Nodes": len(state.nodes),
        "Managers": len(managers),
    }
    warnings = [_TWO_MANAGERS] if len(managers) == _NO_FAULT_TOLERANCE else []
    cluster = state.cluster()
    if cluster is not None:
        result["Cluster"] = render_cluster_info(cluster)
        from manager.api.parse import no_effect  # noqa: PLC0415 - only for `info`

        warnings += (f"WARNING: {text}" for text in no_effect.of_swarm(cluster.spec))
    if warnings:
        result["Warnings"] = warnings
    return result
