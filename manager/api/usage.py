"""``GET /swarmd/usage``: CPU, memory, disk and network use of nodes, services and stacks. Loaded on first use."""

import asyncio
import json
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final

from aiohttp import web

from common.access.permissions import caller_of
from common.aio.gather import gather_all
from common.aio.key_locks import KeyLocks
from common.engine_api.http import integer, json_response
from common.errors import InvalidInputError, NotFoundError, UnavailableError
from common.metrics.requests import LatencyQuery
from common.metrics.series import INTERVAL_SECONDS, INTERVALS_MAX
from common.model.engine_json import shown_time
from common.model.node import Node, node_name
from common.model.service import Service
from common.model.stack import STACK_LABEL
from common.model.task import TaskState
from common.routes.labels import plain_routes
from common.system.clock import Clock
from manager.api.client_store import state_of
from manager.api.interfaces import SwarmNode
from manager.api.manager_access import manager_of
from manager.status.metrics.current_usage import NODES_BURST, CurrentUsage
from manager.status.metrics.latency import MergedLatency
from manager.status.metrics.node_reports import NodeReports, why_unavailable
from manager.status.metrics.router_reports import routers_of
from manager.status.metrics.usage_history import (
    MergedHistory,
    Window,
    query_of,
    render_usage,
    window_of,
)

SECONDS_MAX: Final = INTERVALS_MAX * INTERVAL_SECONDS
DEFAULT_POINTS: Final = 120
OVERVIEW_WAIT_SECONDS: Final = 0.2
HISTORY_WAIT_SECONDS: Final = 2.0
"""How long a request waits for nodes whose latest usage is not in the cache."""
NODES_AT_A_TIME: Final = 8
CACHE_BYTES_MAX: Final = 4 * 1024 * 1024
CACHE_ENTRIES_MAX: Final = 64


class Usage:
    """The handlers of ``/swarmd/usage``."""

    def __init__(self, node: SwarmNode, reports: NodeReports, clock: Clock) -> None:
        self._node, self._reports, self._clock = node, reports, clock
        self._current = CurrentUsage(reports, node.spawn, clock)
        self._locks = KeyLocks()
        self._responses: dict[str, bytes] = {}
        """Complete histories of the current interval, oldest first."""

    async def of_nodes(self, request: web.Request) -> web.Response:
        """The latest usage of all nodes."""
        nodes = list(state_of(self._node, request).nodes.values())
        found = await self._current.of(nodes, OVERVIEW_WAIT_SECONDS)
        rows = [
            {
                "ID": node.id,
                "Hostname": node_name(node),
                "Error": (usage := found[node.id]).error,
                "Usage": usage.report and render_usage(usage.report, usage.sampled_at),
            }
            for node in nodes
        ]
        return json_response({"IntervalSeconds": INTERVAL_SECONDS, "Nodes": rows})

    async def of_node(self, request: web.Request) -> web.Response:
        """The history of a host, and of the containers on it that the caller may see."""
        window, state = self._window(request), state_of(self._node, request)
        node = state.find_node(request.match_info["id"])
        services = tuple(state.services) if caller_of(request).is_confined else None
        query = query_of(window, services, 1, of_host=True)
        try:
            report = await self._reports.history(node, query)
        except UnavailableError as error:
            raise UnavailableError(f"no usage of node {node_name(node)}: {error}") from error
        merged = MergedHistory(window, query)
        await asyncio.to_thread(merged.add, node, report, manager_of(self._node).store.state.tasks)
        for invalid in merged.errors:
            raise UnavailableError(f"no usage of node {node_name(node)}: {invalid['Error']}")
        usage = render_usage(report.usage, (window.first + window.intervals) * INTERVAL_SECONDS)
        return json_response({**await asyncio.to_thread(merged.render), "Node": usage})

    async def of_service(self, request: web.Request) -> web.Response:
        """The history of a service."""
        service = state_of(self._node, request).find_service(request.match_info["id"])
        return await self._of_services(request, [service])

    async def of_stack(self, request: web.Request) -> web.Response:
        """The history of the services of a stack."""
        name = request.match_info["name"]
        services = list(state_of(self._node, request).services_labelled(f"{STACK_LABEL}={name}"))
        if not services:
            raise NotFoundError(f"nothing found in stack: {name}")
        return await self._of_services(request, services)

    async def _of_services(self, request: web.Request, services: Sequence[Service]) -> web.Response:
        """Pages that show the same services share one response for each interval."""
        window, state = self._window(request), manager_of(self._node).store.state
        ids = tuple(sorted(service.id for service in services))
        tasks = [task for service_id in ids for task in state.tasks_of_service(service_id)]
        has_routes = any(plain_routes(service.spec.labels) for service in services)
        key = f"{window} {ids} {has_routes} {len(tasks)} {max((task.version for task in tasks), default=0)}"
        since = window.first * INTERVAL_SECONDS
        node_ids = {
            task.node_id
            for task in tasks
            if task.status.state >= TaskState.RUNNING
            and (task.desired_state is TaskState.RUNNING or shown_time(task.updated_at) >= since)
        }
        async with self._locks.one(key):
            body = self._responses.get(key)
            if body is None:
                nodes = await self._nodes_with_history(list(state.nodes.values()), ids, node_ids)
                routers = routers_of(state) if has_routes else None
                merged = _history_of(
                    window, ids, nodes, routers, _routers_lost_at(state.nodes.values())
                )
                latency = MergedLatency(ids)
                query = LatencyQuery(services=ids, seconds=self._clock.now() - since)
                await gather_all(
                    [
                        self._add_histories(merged, nodes, routers or ()),
                        self._add_latencies(latency, query, routers or ()),
                    ]
                )
                body = await asyncio.to_thread(_encoded, merged, latency if has_routes else None)
                if not merged.errors:
                    self._cache(key, body)
        return web.Response(body=body, content_type="application/json")

    async def _nodes_with_history(
        self, nodes: Sequence[Node], services: Collection[str], with_tasks: Collection[str]
    ) -> list[Node]:
        """Scaling down deletes tasks from the store; only their nodes still know them."""
        usages = (
            await self._current.of(nodes, HISTORY_WAIT_SECONDS) if len(nodes) <= NODES_BURST else {}
        )
        wanted = set(services)
        reporting = {
            node_id
            for node_id, usage in usages.items()
            if usage.report is not None and not wanted.isdisjoint(usage.report.services)
        }
        return [node for node in nodes if node.id in with_tasks or node.id in reporting]

    async def _add_histories(
        self, merged: MergedHistory, nodes: Sequence[Node], routers: Iterable[Node]
    ) -> None:
        query, merging = merged.query, asyncio.Lock()
        queue = iter({node.id: node for node in (*filter(_counts, routers), *nodes)}.values())
        tasks = manager_of(self._node).store.state.tasks

        async def work() -> None:
            for node in queue:
                try:
                    report = await self._reports.history(node, query)
                except UnavailableError as error:
                    merged.add_error(node, str(error))
                    continue
                async with merging:
                    await asyncio.to_thread(merged.add, node, report, tasks)

        await gather_all(work() for _ in range(NODES_AT_A_TIME))

    async def _add_latencies(
        self, merged: MergedLatency, query: LatencyQuery, routers: Iterable[Node]
    ) -> None:
        queue = iter(routers)

        async def work() -> None:
            for node in queue:
                try:
                    merged.add(node, await self._reports.latencies(node, query))
                except UnavailableError as error:
                    merged.add_error(node, str(error))

        await gather_all(work() for _ in range(NODES_AT_A_TIME))

    def _cache(self, key: str, body: bytes) -> None:
        responses = self._responses
        responses[key] = body
        while (
            len(responses) > CACHE_ENTRIES_MAX
            or sum(map(len, responses.values())) > CACHE_BYTES_MAX
        ):
            del responses[next(iter(responses))]

    def _window(self, request: web.Request) -> Window:
        seconds = integer(request, "seconds", default=SECONDS_MAX)
        points = integer(request, "points", default=DEFAULT_POINTS)
        if not INTERVAL_SECONDS <= seconds <= SECONDS_MAX:
            raise InvalidInputError(f"seconds must be between {INTERVAL_SECONDS} and {SECONDS_MAX}")
        if not 0 <= points <= INTERVALS_MAX:
            raise InvalidInputError(f"points must be between 0 and {INTERVALS_MAX}")
        return window_of(self._clock.now() - 1, seconds, points)  # nodes need a moment to sample


def _routers_lost_at(nodes: Iterable[Node]) -> dict[str, float]:
    """A node is last changed when it goes down or reports a fault, or later."""
    lost = (
        node
        for node in nodes
        if (
            why_unavailable(node)
            if node.description.router.is_serving
            else node.description.router.fault
        )
    )
    # Of nodes with the same name, the latest counts.
    return {
        node_name(one): shown_time(one.updated_at)
        for one in sorted(lost, key=lambda one: one.updated_at)
    }


def _history_of(
    window: Window,
    services: tuple[str, ...],
    nodes: Sequence[Node],
    routers: Iterable[Node] | None,
    lost_at: Mapping[str, float],
) -> MergedHistory:
    """Requests are counted where they enter the swarm, which need not be on a node with a task."""
    query = query_of(window, services, len(nodes), of_host=False)
    counting = None if routers is None else {node.id for node in filter(_counts, routers)}
    return MergedHistory(window, query, counting, lost_at)


def _counts(router: Node) -> bool:
    return router.description.router.is_serving and not why_unavailable(router)


def _encoded(history: MergedHistory, latency: MergedLatency | None) -> bytes:
    body = history.render() | (latency.render() if latency else {})
    return json.dumps(body, separators=(",", ":")).encode() + b"\n"
