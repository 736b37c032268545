"""``GET /swarmd/drill``: what the loss of a node would do, as ``manager.status.problems.drill`` computes it."""

import asyncio
import math
from typing import Any, Final

from aiohttp import web

from common.engine_api.http import json_response
from common.errors import NoLeaderError, UnavailableError
from common.model.node import node_name
from common.system.clock import Clock
from manager.api.interfaces import SwarmNode
from manager.api.manager_access import manager_of
from manager.api.node_proxy import proxied
from manager.status.problems.drill.drill import Drill
from manager.status.problems.drill.report import NodeResult, ServiceResult
from manager.status.problems.problem import natural
from manager.store.state import State

TURN_SECONDS: Final = 0.005
"""How long a drill runs before the event loop's other tasks."""
DRILLS_MAX: Final = 4
"""Requests at once. One of them runs, and the others wait."""


class Drills:
    """The handler of ``/swarmd/drill``."""

    def __init__(self, node: SwarmNode, clock: Clock) -> None:
        self._node, self._clock = node, clock
        self._running, self._requests = asyncio.Lock(), 0

    async def get(self, request: web.Request) -> web.StreamResponse:
        """Only the leader knows which node has which image, so another manager passes the request on."""
        manager = manager_of(self._node)
        if manager.images() is None:
            leader = next((key for key, one in manager.managers().items() if one.leader), None)
            if leader is None:
                raise NoLeaderError
            return await proxied(request, await manager.tunnels.open(leader))
        if self._requests >= DRILLS_MAX:
            raise UnavailableError("too many drills are running", hint="try again in a moment")
        self._requests += 1
        try:
            async with self._running:
                return json_response({"Nodes": await self._drill(request)})
        finally:
            self._requests -= 1

    async def _drill(self, request: web.Request) -> list[dict[str, Any]]:
        manager, clock = manager_of(self._node), self._clock
        state, images = manager.store.state, manager.images()
        if images is None:
            raise NoLeaderError
        reference = request.query.get("node")
        nodes = state.nodes.values() if reference is None else [state.find_node(reference)]
        ids = [one.id for one in sorted(nodes, key=lambda one: natural(node_name(one)))]
        drill = Drill(state, manager.managers(), clock.now(), images.catalog)
        ends = clock.monotonic() + TURN_SECONDS
        for _ in drill.steps(ids):
            if clock.monotonic() >= ends:
                await asyncio.sleep(0)
                if request.transport is None:
                    raise UnavailableError("the client of the drill has disconnected")
                ends = clock.monotonic() + TURN_SECONDS
        return [_node(state, result) for result in drill.results]


def _node(state: State, result: NodeResult) -> dict[str, Any]:
    return {
        "ID": result.id,
        "Name": result.name,
        "KeepsQuorum": result.keeps_quorum,
        "Notes": list(result.notes),
        "Services": [_service(state, service) for service in result.services],
    }


def _service(state: State, result: ServiceResult) -> dict[str, Any]:
    return {
        "ID": result.id,
        "Name": result.name,
        "Protected": result.is_protected,
        "Fails": result.is_failure,
        "Outcome": result.fate.value,
        "Nodes": list(result.nodes),
        "Seconds": math.ceil(result.seconds),
        "LossSeconds": math.ceil(result.loss_seconds),
        "CutOffLossSeconds": math.ceil(result.cut_off_loss_seconds),
        "Reason": result.reason.text(state) if result.reason else "",
        "Command": result.reason.command(state) if result.reason else "",
    }
