"""``GET /swarmd/reports/…``: this node's reports, for the managers. Loaded on first use."""

from dataclasses import replace
from typing import Final, TypeVar

from aiohttp import web

from common.encoding.codec import CodecError, decode, encode
from common.errors import InvalidInputError
from common.metrics.reports import HistoryQuery, HistoryReport, MetricsReport, UsageReport
from common.metrics.requests import (
    REQUESTS_MAX,
    Cursor,
    Latencies,
    LatencyQuery,
    RequestLog,
    RequestQuery,
)
from common.metrics.series import INTERVALS_MAX
from manager.api.interfaces import LocalEngine, SwarmNode

STATUS_RANGES_MAX: Final = 100
_Query = TypeVar("_Query")


class OwnReports:
    """Implements ``NodeMonitor``: the reports of the engine, with what only the swarm member knows."""

    def __init__(self, node: SwarmNode, engine: LocalEngine) -> None:
        self._node, self._monitor = node, engine.monitor

    async def metrics(self) -> MetricsReport:
        """All counters."""
        report, certificate = await self._monitor.metrics(), self._node.certificate
        if certificate is None:
            return report
        return replace(report, certificate_expires_at=certificate.not_after)

    async def usage(self) -> UsageReport:
        """The latest sample."""
        return await self._monitor.usage()

    async def history(self, query: HistoryQuery) -> HistoryReport:
        """The history."""
        return await self._monitor.history(query)

    async def requests(self, query: RequestQuery) -> RequestLog:
        """The newest requests of the router."""
        is_valid = (
            0 <= query.count_max <= REQUESTS_MAX
            and (query.seconds is None or query.seconds >= 0)
            and len(query.statuses) <= STATUS_RANGES_MAX
        )
        if not is_valid:
            raise InvalidInputError("invalid request query")
        Cursor.parse(query.after)
        return await self._monitor.requests(query)

    async def latencies(self, query: LatencyQuery) -> Latencies:
        """The response times of the router."""
        if not query.seconds > 0:
            raise InvalidInputError("invalid latency query")
        return await self._monitor.latencies(query)

    async def get_metrics(self, _request: web.Request) -> web.Response:
        """``GET /swarmd/reports/metrics``."""
        return _response(await self.metrics())

    async def get_usage(self, _request: web.Request) -> web.Response:
        """``GET /swarmd/reports/usage``."""
        return _response(await self.usage())

    async def get_history(self, request: web.Request) -> web.Response:
        """``GET /swarmd/reports/history``."""
        query = _query(HistoryQuery, request, "history")
        if not (1 <= query.intervals <= INTERVALS_MAX and query.step >= 1):
            raise InvalidInputError("invalid history query")
        return _response(await self.history(query))

    async def get_requests(self, request: web.Request) -> web.Response:
        """``GET /swarmd/reports/requests``."""
        return _response(await self.requests(_query(RequestQuery, request, "request")))

    async def get_latencies(self, request: web.Request) -> web.Response:
        """``GET /swarmd/reports/latencies``."""
        return _response(await self.latencies(_query(LatencyQuery, request, "latency")))


def _response(report: object) -> web.Response:
    return web.Response(body=encode(report), content_type="application/msgpack")


def _query(kind: type[_Query], request: web.Request, name: str) -> _Query:
    try:
        return decode(kind, bytes.fromhex(request.query.get("query", "")))
    except (CodecError, ValueError) as error:
        raise InvalidInputError(f"invalid {name} query") from error
