"""``/swarmd/traffic``: whether all overlay traffic is encrypted, and whether it prefers nearby tasks."""

from dataclasses import replace

from aiohttp import web

from common.access.audit import audit_detail
from common.engine_api.http import read_json
from common.errors import InvalidInputError
from common.features import MESH
from common.model.engine_json import parse
from common.specs.raw import body_object, member
from common.system.clock import Clock
from manager.api.client_store import ClientStore
from manager.api.interfaces import SwarmNode
from manager.api.rollouts import require_feature
from manager.api.swarm import cluster_of
from manager.api.version_check import update_in_sequence
from manager.cluster.traffic import switch
from manager.store.changes import Change, Update


class TrafficSettings:
    """The handler. ``GET /swarm`` shows the settings."""

    def __init__(self, node: SwarmNode, clock: Clock) -> None:
        self._node, self._clock = node, clock

    async def update(self, request: web.Request) -> web.Response:
        """``POST /swarmd/traffic``. It only begins a switch."""
        store, body = ClientStore(self._node, request), body_object(await read_json(request))
        require_feature(store.state, "a setting for traffic", MESH)
        given = {
            key: parse(bool, value, key)
            for key in ("Encrypt", "PreferNearby")
            if (value := member(body, key)) is not None
        }
        if not given:
            raise InvalidInputError("Encrypt or PreferNearby is required")
        audit_detail(request, " ".join(f"{key}={str(given[key]).lower()}" for key in given))

        def decide() -> list[Change]:
            traffic = (cluster := cluster_of(store.state)).traffic
            if "PreferNearby" in given:
                traffic = replace(traffic, prefers_nearby=given["PreferNearby"])
            if "Encrypt" in given:
                now = self._clock.now()
                traffic = switch.requested(store.state, traffic, now, encrypts=given["Encrypt"])
            return [Update(object=replace(cluster, traffic=traffic))]

        await update_in_sequence(store, decide)
        return web.Response()
