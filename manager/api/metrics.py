"""Prometheus endpoints: ``/swarmd/metrics/…`` on managers, and ``/metrics`` of ``metrics-addr``."""

import asyncio
import zlib
from collections.abc import Iterable
from itertools import chain
from typing import Final

from aiohttp import hdrs, web

from common.engine_api.http import json_list_response
from common.errors import UnavailableError
from common.metrics.reports import NodeMonitor
from common.model.node import node_name
from common.system.clock import Clock
from manager.api.interfaces import RunningManager, SwarmNode
from manager.api.manager_access import has_leader, manager_of
from manager.status.metrics.container_series import (
    container_series,
    labels_from_report,
    labels_from_store,
)
from manager.status.metrics.discovery import targets
from manager.status.metrics.exposition import CONTENT_TYPE
from manager.status.metrics.node_reports import NodeReports
from manager.status.metrics.node_series import Membership, node_series
from manager.status.metrics.request_series import name_from_store, request_series
from manager.status.metrics.swarm_series import SwarmSeries

STEPS_PER_TURN: Final = 500
CONFIRM_SECONDS_MAX: Final = 2.0
"""How long ``/metrics`` waits for the quorum to confirm that this manager still leads."""
_PIECE_BYTES: Final = 256 * 1024
_GZIP: Final = zlib.MAX_WBITS | 16


class Metrics:
    """The handlers."""

    def __init__(
        self, node: SwarmNode, own: NodeMonitor, reports: NodeReports, clock: Clock
    ) -> None:
        self._node, self._own, self._reports, self._clock = node, own, reports, clock
        self._surveying = asyncio.Lock()

    async def targets(self, request: web.Request) -> web.StreamResponse:
        """``GET /swarmd/metrics/targets``. They have the address that the client has used, so it can reach them."""
        nodes = manager_of(self._node).store.state.nodes.values()
        found = targets(nodes, request.host, request.scheme)
        return await json_list_response(request, found, lambda target: target)

    async def of_swarm(self, request: web.Request) -> web.StreamResponse:
        """``GET /swarmd/metrics/swarm``."""
        return await _send(request, [await self._swarm_series(manager_of(self._node))])

    async def of_node(self, request: web.Request) -> web.StreamResponse:
        """``GET /swarmd/metrics/nodes/{id}``."""
        manager = manager_of(self._node)
        state = manager.store.state
        node = state.find_node(request.match_info["id"])
        try:
            report = await self._reports.metrics(node)
        except UnavailableError as error:
            raise UnavailableError(f"no metrics of node {node_name(node)}: {error}") from error
        engine = node_series(report, self._membership(node.id))
        if report.requests:
            engine += await asyncio.to_thread(
                request_series, report, name_from_store(state.services)
            )
        labels = labels_from_store(state.tasks, node.id)
        return await _send(
            request, chain([engine], container_series(report, labels, self._clock.now()))
        )

    async def of_this_node(self, request: web.Request) -> web.StreamResponse:
        """``GET /metrics``. Only the leader adds the swarm's series, so they exist once."""
        report, node_id, manager = await self._own.metrics(), self._node.node_id, self._node.manager
        is_leader = manager is not None and await _is_confirmed_leader(manager)
        parts = [node_series(report, self._membership(node_id))]
        if report.requests:
            parts.append(
                await asyncio.to_thread(request_series, report, lambda one: one.service_name)
            )
        if manager is not None and is_leader:
            parts.append(await self._swarm_series(manager))
        containers = container_series(report, labels_from_report(node_id), self._clock.now())
        return await _send(request, chain(parts, containers))

    def _membership(self, node_id: str) -> Membership:
        manager, certificate = self._node.manager, self._node.certificate
        try:
            managers = {} if manager is None else manager.managers()
        except UnavailableError:  # it is starting or stopping
            managers = {}
        return Membership(
            swarm_id="" if certificate is None else certificate.cluster_id,
            node_id=node_id,
            is_manager=node_id in managers,
            is_leader=node_id in managers and managers[node_id].leader,
            has_leader=has_leader(managers),
        )

    async def _swarm_series(self, manager: RunningManager) -> bytes:
        async with self._surveying:
            series = SwarmSeries(manager.store.state, manager.managers(), manager.store.now())
            for count, _ in enumerate(series.steps(), 1):
                if count % STEPS_PER_TURN == 0:
                    await asyncio.sleep(0)
            return await asyncio.to_thread(series.families.render)


async def _is_confirmed_leader(manager: RunningManager) -> bool:
    if not manager.leads:
        return False
    try:
        async with asyncio.timeout(CONFIRM_SECONDS_MAX):
            await manager.store.up_to_date()
    except (UnavailableError, TimeoutError):
        return False
    return manager.leads


async def _send(request: web.Request, chunks: Iterable[bytes]) -> web.StreamResponse:
    """Streams the text, and lets other work run between chunks. aiohttp's own gzip level takes twice as long."""
    response = web.StreamResponse(headers={hdrs.CONTENT_TYPE: CONTENT_TYPE})
    gzip = None
    if "gzip" in request.headers.get(hdrs.ACCEPT_ENCODING, ""):
        response.headers[hdrs.CONTENT_ENCODING] = "gzip"
        gzip = zlib.compressobj(zlib.Z_BEST_SPEED, wbits=_GZIP)
    await response.prepare(request)
    if request.method == hdrs.METH_HEAD:
        return response
    for chunk in chunks:
        for start in range(0, len(chunk), _PIECE_BYTES):
            piece = chunk[start : start + _PIECE_BYTES]
            if data := gzip.compress(piece) if gzip else piece:
                await response.write(data)
            await asyncio.sleep(0)
    await response.write_eof(gzip.flush() if gzip else b"")
    return response
