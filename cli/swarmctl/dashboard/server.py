"""The endpoints between the page and the API. ``guard`` checks each request first."""

import asyncio
import json
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from aiohttp import web
from aiohttp.typedefs import Handler

from cli.swarmctl.client import ApiError, Client
from cli.swarmctl.dashboard.actions import ACTIONS, BAD_REQUEST, for_page
from cli.swarmctl.dashboard.feed import Feed
from cli.swarmctl.dashboard.guard import LOGIN_PATH, SOCKET_PROTOCOL, add_headers, guard, refusal
from cli.swarmctl.dashboard.logs import PARAMETERS, relay_logs
from cli.swarmctl.dashboard.reads import NAME, Reads
from cli.swarmctl.dashboard.sessions import Sessions
from cli.swarmctl.dashboard.upstream import in_thread
from cli.swarmctl.failover import FAILOVER_SECONDS
from common.system.clock import Clock

PAGE: Final = Path(__file__).with_name("page")
BODY_BYTES_MAX: Final = 32 * 1024
"""The confirmation of a recovery names up to 64 volumes."""
SOCKETS_MAX: Final = 200
LOG_STREAMS_MAX: Final = 48
"""Of all pages together; a credential may have 64 connections."""
PING_SECONDS: Final = 30.0
CANCEL_SECONDS: Final = 2.0
_TYPES: Final = {
    ".html": "text/html",
    ".js": "text/javascript",
    ".css": "text/css",
    ".svg": "image/svg+xml",
}
Send = Callable[[str], Awaitable[None]]


class Dashboard:
    """Serves the page, and relays its requests with the rights of one client."""

    def __init__(self, client: Client, clock: Clock, program: str, *, read_only: bool) -> None:
        """``program`` is how commands for this connection begin."""
        self.sessions: Final = Sessions(clock)
        self._client, self._clock = client, clock
        self._program, self._read_only = program, read_only
        self._feed, self._reads = Feed(client, clock), Reads(client, clock)
        self._sockets = self._log_streams = 0
        self._requests: set[asyncio.Task[None]] = set()
        self._files = {
            file.relative_to(PAGE).as_posix(): (file.read_bytes(), _TYPES[file.suffix])
            for file in PAGE.rglob("*")
            if file.suffix in _TYPES
        }

    def application(self) -> web.Application:
        """The web application."""
        application = web.Application(
            middlewares=[guard(self.sessions), self._track], client_max_size=BODY_BYTES_MAX
        )
        application.on_response_prepare.append(add_headers)
        application.on_shutdown.append(self._cancel_requests)
        application.cleanup_ctx.append(self._running_feed)
        application.add_routes(
            [
                web.post(LOGIN_PATH, self._log_in),
                web.get("/api/session", self._session),
                web.get("/api/overview", self._overview),
                web.get("/api/logs", self._logs),
                web.get("/api/read/{path:.+}", self._read),
                web.post(f"/api/actions/{{kind}}/{{id:{NAME}}}/{{action}}", self._act),
                web.get("/{file:.*}", self._file),
            ]
        )
        return application

    @web.middleware
    async def _track(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        task = request.task
        self._requests.add(task)
        try:
            return await handler(request)
        finally:
            self._requests.discard(task)

    async def _cancel_requests(self, _application: web.Application) -> None:
        """A request that ends just as the shutdown timeout expires would make aiohttp log an exception."""
        if requests := [*self._requests]:
            for task in requests:
                task.cancel()
            await asyncio.wait(requests, timeout=CANCEL_SECONDS)

    async def _running_feed(self, _application: web.Application) -> AsyncIterator[None]:
        async with asyncio.TaskGroup() as group:
            running = group.create_task(self._feed.run())
            yield
            running.cancel()

    async def _file(self, request: web.Request) -> web.Response:
        found = self._files.get(request.match_info["file"] or "index.html")
        if found is None:
            return refusal(404, "page not found")
        return web.Response(body=found[0], content_type=found[1], charset="utf-8")

    async def _log_in(self, request: web.Request) -> web.Response:
        token = self.sessions.log_in(str((await _body(request)).get("Code")))
        if token is None:
            return refusal(401, "this login link has been used or has expired")
        return web.json_response({"Token": token})

    async def _session(self, _request: web.Request) -> web.Response:
        return web.json_response({"ReadOnly": self._read_only, "Program": self._program})

    async def _read(self, request: web.Request) -> web.Response:
        path, version = f"/{request.match_info['path']}", request.headers.get("X-Version", "")
        body = await self._reads.get(path, request.query, version)
        return web.Response(body=body, content_type="application/json")

    async def _act(self, request: web.Request) -> web.Response:
        if self._read_only:
            return refusal(403, "this dashboard was started with --read-only")
        action = ACTIONS.get((request.match_info["kind"], request.match_info["action"]))
        if action is None:
            return refusal(404, "the dashboard has no such action")
        client, parameters = self._client.with_timeout(FAILOVER_SECONDS), await _body(request)
        answer = await in_thread(lambda: action(client, request.match_info["id"], parameters))
        return web.json_response(for_page(action, answer))

    async def _overview(self, request: web.Request) -> web.StreamResponse:
        return await self._push(request, self._feed.serve)

    async def _logs(self, request: web.Request) -> web.StreamResponse:
        paths = [f"/{source}/logs" for source in request.query.getall("source", [])]
        query = {key: request.query[key] for key in PARAMETERS if key in request.query}
        if not all(re.fullmatch(f"/(services|tasks)/{NAME}/logs", path) for path in paths):
            return refusal(403, "the dashboard does not relay this request")

        async def relay(send: Send) -> None:
            if self._log_streams + len(paths) > LOG_STREAMS_MAX:
                error = "too many logs are open: close other pages, and reload this one"
                await send(json.dumps({"Source": "", "Error": error}))
                return
            self._log_streams += len(paths)
            try:
                await relay_logs(self._client, paths, query, send, self._clock)
            finally:
                self._log_streams -= len(paths)

        return await self._push(request, relay)

    async def _push(
        self, request: web.Request, produce: Callable[[Send], Coroutine[None, None, None]]
    ) -> web.StreamResponse:
        """Sends messages until the page closes the WebSocket. Browsers allow only six plain streams per server."""
        if self._sockets >= SOCKETS_MAX:
            return refusal(503, "too many pages are open")
        socket = web.WebSocketResponse(
            protocols=[SOCKET_PROTOCOL],
            compress=False,
            heartbeat=PING_SECONDS,
            max_msg_size=BODY_BYTES_MAX,
        )

        async def send(text: str) -> None:
            with suppress(ConnectionError):  # the page has left; ``receive`` ends the rest
                await socket.send_str(text)

        self._sockets += 1
        try:
            await socket.prepare(request)
            async with asyncio.TaskGroup() as group:
                producing = group.create_task(produce(send))
                await socket.receive()
                producing.cancel()
        finally:
            self._sockets -= 1
        return socket


async def _body(request: web.Request) -> dict[str, Any]:
    """A form on another site cannot send this content type."""
    with suppress(ValueError, RecursionError):
        is_json = request.content_type == "application/json"
        if is_json and isinstance(body := json.loads(await request.read()), dict):
            return body
    raise ApiError(BAD_REQUEST, "expected a JSON object")
