"""The routes of restores. Their handlers are imported at the first request: most swarms never restore."""

import random  # noqa: TID251 - only named as a type
from collections.abc import Awaitable
from functools import cached_property
from typing import TYPE_CHECKING

from aiohttp import web
from aiohttp.typedefs import Handler

from common.system.clock import Clock
from manager.api.interfaces import LocalEngine, SwarmNode

if TYPE_CHECKING:
    from manager.api.restores import Restores
    from manager.api.swarm_restore import SwarmRestore


class RestoreRoutes:
    """Creates the handlers when they are needed."""

    def __init__(
        self, node: SwarmNode, engine: LocalEngine, clock: Clock, rng: random.Random
    ) -> None:
        self._node, self._engine, self._clock, self._rng = node, engine, clock, rng

    def outside_a_swarm(self) -> list[web.RouteDef]:
        """The route that creates a swarm."""

        async def restore_swarm(request: web.Request) -> web.StreamResponse:
            return await self._swarm.restore(request)

        return [web.post("/swarmd/restores/swarm", restore_swarm)]

    def of_a_manager(self) -> list[web.RouteDef]:
        """The routes that need the state of a swarm."""
        return [
            web.get("/swarmd/restores", self._handler("list")),
            web.post("/swarmd/restores", self._handler("create")),
            web.get("/swarmd/restores/{id}", self._handler("inspect")),
            web.delete("/swarmd/restores/{id}", self._handler("cancel")),
            web.post("/swarmd/restores/{id}/resume", self._handler("resume")),
        ]

    def _handler(self, name: str) -> Handler:
        def handle(request: web.Request) -> Awaitable[web.StreamResponse]:
            handler: Handler = getattr(self._restores, name)
            return handler(request)

        return handle

    @cached_property
    def _restores(self) -> "Restores":
        from manager.api.restores import Restores  # noqa: PLC0415

        return Restores(self._node, self._clock, self._rng)

    @cached_property
    def _swarm(self) -> "SwarmRestore":
        from manager.api.swarm_restore import SwarmRestore  # noqa: PLC0415

        return SwarmRestore(self._node, self._engine, self._clock, self._rng)
