"""Cloudflare's API for zones and records on loopback: its paging, rate limit, error codes and proxy flag."""

import contextlib
import itertools
import math
from collections.abc import AsyncIterator
from pathlib import Path

from aiohttp import web

from manager.routes.dns import provider
from tests.support.web_certificates import WebAuthority

HOST, TOKEN = "api.cloudflare.com", "cf-Token_0123456789+/abcdefghijklmnopqrs"
ZONES_PER_PAGE_MAX = 50


def offline(port: int, **settings) -> provider.LexiconProvider:
    """The real provider, whose process can reach only loopback."""
    launcher = str(Path(__file__).with_name("offline_provider.py"))
    return provider.LexiconProvider((launcher, provider._PROGRAM, str(port)), **settings)


@contextlib.asynccontextmanager
async def serving(handler, authority: WebAuthority, host: str) -> AsyncIterator[int]:
    """An HTTPS server; gives its port."""
    runner = web.ServerRunner(web.Server(handler, handler_cancellation=True), shutdown_timeout=0.1)
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=authority.serving(host)).start()
        yield runner.addresses[0][1]
    finally:
        await runner.cleanup()


def failure(status: int, code: int, message: str, **headers: str) -> web.Response:
    body = {"success": False, "errors": [{"code": code, "message": message}], "result": None}
    return web.json_response(body, status=status, headers=headers)


class MockCloudflare:
    def __init__(self, *zones: str) -> None:
        self.zones = {f"zone{number}": name for number, name in enumerate(zones)}
        self.records: list[dict] = []
        self.requests: list[web.BaseRequest] = []
        self.created: list[dict] = []
        """Each record as it first appeared."""
        self.requests_max = 1200
        self.intercept = None
        """A coroutine function that may answer a request instead."""
        self.port = 0
        self._ids = itertools.count()

    def put(self, kind: str, name: str, content: str, *, proxied=False, ttl=1) -> dict:
        record = {"type": kind, "name": name, "content": content, "proxied": proxied, "ttl": ttl}
        self.records.append(record := {"id": f"record{next(self._ids)}", **record})
        return record

    def contents(self) -> list[str]:
        return [record["content"] for record in self.records]

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        self.requests.append(request)
        await request.read()
        if self.intercept and (response := await self.intercept(request)) is not None:
            return response
        if len(self.requests) > self.requests_max:
            return failure(429, 971, "Please wait", **{"Retry-After": "300"})
        if request.headers.get("Authorization") != f"Bearer {TOKEN}":
            return failure(403, 9109, "Invalid access token")
        return await self._route(request, request.path.removeprefix("/client/v4/").split("/"))

    async def _route(self, request: web.BaseRequest, path: list[str]) -> web.Response:
        match request.method, path:
            case "GET", ["zones"]:
                zones = [{"id": key, "name": name} for key, name in self.zones.items()]
                return _page(request, zones, ZONES_PER_PAGE_MAX)
            case "GET", ["zones", key] if key in self.zones:
                return _success({"id": key, "name": self.zones[key]})
            case "GET", ["zones", key, "dns_records"] if key in self.zones:
                wanted = {
                    one: request.query[one]
                    for one in ("type", "name", "content")
                    if one in request.query
                }
                own = (one for one in self.records if one["name"].endswith(self.zones[key]))
                return _page(request, [one for one in own if wanted.items() <= one.items()], 5000)
            case "POST", ["zones", key, "dns_records"] if key in self.zones:
                return self._create(await request.json())
            case "DELETE", ["zones", key, "dns_records", record] if key in self.zones:
                return self._delete(record)
        return failure(404, 7003, "Could not route")

    def _create(self, body: dict) -> web.Response:
        kind, name, content = body["type"], body["name"], body["content"]
        proxied, ttl = body.get("proxied", False), body.get("ttl", 1)
        others = [(one["type"], one["content"]) for one in self.records if one["name"] == name]
        if (kind, content) in others:
            return failure(400, 81058, "An identical record already exists.")
        if kind in ("A", "AAAA") and "CNAME" in dict(others):
            return failure(400, 81054, "A CNAME record with that host already exists.")
        if proxied and kind == "TXT":
            return failure(400, 9004, "This record type cannot be proxied.")
        if ttl != 1 and not 60 <= ttl <= 86400:
            return failure(400, 9021, "Invalid TTL.")
        self.created.append(dict(self.put(kind, name, content, proxied=proxied, ttl=ttl)))
        return _success(self.created[-1])

    def _delete(self, key: str) -> web.Response:
        if all(one["id"] != key for one in self.records):
            return failure(404, 81044, "Record does not exist.")
        self.records = [one for one in self.records if one["id"] != key]
        return _success({"id": key})


def _success(result: object, **more: object) -> web.Response:
    return web.json_response({"success": True, "errors": [], "result": result, **more})


def _page(request: web.BaseRequest, items: list[dict], size_max: int) -> web.Response:
    page, size = int(request.query.get("page", 1)), int(request.query.get("per_page", 20))
    size = min(size, size_max)
    shown = items[(page - 1) * size : page * size]
    counts = {
        "count": len(shown),
        "total_count": len(items),
        "total_pages": math.ceil(len(items) / size),
    }
    return _success(shown, result_info={"page": page, "per_page": size, **counts})
