"""``GET /swarmd/reports/…``: this node's reports, for the managers. Loaded on first use."""

from dataclasses import replace

from aiohttp import web

from common.encoding.codec import CodecError, decode, encode
from common.errors import InvalidInputError
from common.metrics.reports import HistoryQuery, HistoryReport, MetricsReport, UsageReport
from common.metrics.series import INTERVALS_MAX
from manager.api.interfaces import LocalEngine, SwarmNode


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

    async def get_metrics(self, _request: web.Request) -> web.Response:
        """``GET /swarmd/reports/metrics``."""
        return _response(await self.metrics())

    async def get_usage(self, _request: web.Request) -> web.Response:
        """``GET /swarmd/reports/usage``."""
        return _response(await self.usage())

    async def get_history(self, request: web.Request) -> web.Response:
        """``GET /swarmd/reports/history``."""
        return _response(await self.history(_query(request.query.get("query", ""))))


def _response(report: object) -> web.Response:
    return web.Response(body=encode(report), content_type="application/msgpack")


def _query(text: str) -> HistoryQuery:
    try:
        query = decode(HistoryQuery, bytes.fromhex(text))
    except (CodecError, ValueError) as error:
        raise InvalidInputError("invalid history query") from error
    if not (1 <= query.intervals <= INTERVALS_MAX and query.step >= 1):
        raise InvalidInputError("invalid history query")
    return query
