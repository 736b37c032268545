"""``GET /swarmd/routes/logs``: the recent requests of all routers. Loaded on first use."""

import asyncio
import math
from collections.abc import Sequence
from typing import Final

from aiohttp import web

from common.access.permissions import caller_of
from common.aio.gather import gather_all
from common.aio.key_locks import KeyLocks
from common.engine_api.http import integer, json_response, moment_of
from common.errors import InvalidInputError, NotFoundError, UnavailableError
from common.metrics.requests import REQUESTS_MAX, RequestQuery
from common.metrics.statuses import status_ranges
from common.model.node import Node
from common.model.stack import STACK_LABEL
from common.routes.hosts import patterns_of, route_host
from common.system.clock import Clock
from manager.api.client_store import state_of
from manager.api.interfaces import SwarmNode
from manager.api.manager_access import manager_of
from manager.cluster.rate_limit import TokenBucket
from manager.routes.routers import routing_of
from manager.status.metrics.node_reports import TUNNELS_PER_KIND_MAX, NodeReports
from manager.status.metrics.request_log import MergedLog, parse_cursor
from manager.status.metrics.router_reports import is_duration, routers_of
from manager.store.state import State

REPORTS_BURST: Final = 300
REPORTS_PER_SECOND: Final = 100
"""For all clients together: many followers get their requests later, instead of overloading the manager."""
REQUESTS_PER_REPORT: Final = 100
"""So many requests cost as much as one more report."""


class RouteLogs:
    """The handler. It keeps nothing of a client between its requests."""

    def __init__(self, node: SwarmNode, reports: NodeReports, clock: Clock) -> None:
        self._node, self._reports, self._clock = node, reports, clock
        self._budget = TokenBucket(REPORTS_BURST, REPORTS_PER_SECOND)
        self._turns = KeyLocks()

    async def get(self, request: web.Request) -> web.Response:
        """A ``deploy`` credential gets the requests that were routed to its services, whatever their host."""
        visible, state = state_of(self._node, request), manager_of(self._node).store.state
        query, now = _query(request, visible), self._clock.now()
        since = moment_of(text, now=now) if (text := request.query.get("since")) else 0.0
        after = parse_cursor(text) if (text := request.query.get("after")) else None
        merged, routers = MergedLog(query, max(since, 0), after, now), routers_of(state)
        # One turn at a time for each credential, so that its followers do not delay those of others.
        async with self._turns.one(caller_of(request).credential_id):
            await self._clock.sleep(self._budget.reserve(len(routers), self._clock.monotonic()))
        await self._ask(merged.in_turn(routers), merged)
        # A name whose route has been removed is known for as long as its requests are.
        if query.host and after is None and not merged and not _has_route(visible, query.host):
            raise NotFoundError(
                f"no route for host {query.host}", hint="`swarmctl route ls` lists the routes"
            )
        has_access_log = routing_of(state).has_access_log
        body = await asyncio.to_thread(merged.render, state, has_access_log=has_access_log)
        return json_response({**body, "AccessLog": has_access_log, "Routers": len(routers)})

    async def _ask(self, routers: Sequence[Node], merged: MergedLog) -> None:
        queue, clock = iter(routers), self._clock

        async def work() -> None:
            for node in queue:
                if merged.defers():
                    return
                try:
                    report = await self._reports.requests(node, merged.query_for(node, clock.now()))
                except UnavailableError as error:
                    merged.add_error(node, str(error))
                    continue
                count = min(len(report.requests), REQUESTS_MAX)
                self._budget.reserve(count / REQUESTS_PER_REPORT, clock.monotonic())
                merged.add(node, report, clock.now())

        await gather_all(work() for _ in routers[:TUNNELS_PER_KIND_MAX])


def _has_route(visible: State, host: str) -> bool:
    services = (one for name in patterns_of(host) for one in visible.services_with_host(name))
    return any(one.id in visible.services for one in services)


def _query(request: web.Request, visible: State) -> RequestQuery:
    given = request.query
    tail = REQUESTS_MAX if given.get("tail") == "all" else integer(request, "tail", default=-1)
    try:
        host = route_host(given["host"]) if given.get("host") else ""
        statuses = status_ranges(given["status"]) if given.get("status") else ()
    except ValueError as error:
        raise InvalidInputError(str(error)) from None
    return RequestQuery(
        services=_services(request, visible),
        host=host,
        statuses=statuses,
        slower_than=_seconds(given.get("slower-than") or "0"),
        count_max=tail if 0 <= tail < REQUESTS_MAX else REQUESTS_MAX,
    )


def _seconds(text: str) -> float:
    try:
        seconds = float(text)
    except ValueError:
        seconds = math.nan
    if not is_duration(seconds):
        raise InvalidInputError(
            f"invalid value {text[:20]!r} for parameter slower-than",
            hint="use seconds, such as 0.5",
        )
    return seconds


def _services(request: web.Request, visible: State) -> tuple[str, ...] | None:
    """None, which includes requests without a route, only for a caller that sees all stacks."""
    ids = set(visible.services) if caller_of(request).is_confined else None
    if stack := request.query.get("stack"):
        ids = {one.id for one in visible.services_labelled(f"{STACK_LABEL}={stack}")}
        if not ids:
            raise NotFoundError(f"nothing found in stack: {stack}")
    if name := request.query.get("service"):
        wanted = {visible.find_service(name).id}
        ids = wanted if ids is None else ids & wanted
    return None if ids is None else tuple(sorted(ids))
