"""The aiohttp server of the API and of port 2377: limits of a request's head, and errors as ``{"message": …}``.

A request that cannot be parsed reaches no handler: aiohttp answers it by itself, in HTML or plain text, and Docker's
clients show such an answer as it is.
"""

import asyncio
import json
from collections.abc import Awaitable, Mapping
from http import HTTPStatus
from typing import Any, Final

from aiohttp import http_exceptions, web
from typing_extensions import override

from common.error_codes import CODE_HEADER, ErrorCode

_TOO_MANY: Final = "too many headers"
"""How aiohttp's error begins; it has no class of its own."""
PATH_CHARACTERS_MAX: Final = 4096
"""aiohttp's router takes time quadratic in the number of slashes."""
QUERY_PARAMETERS_MAX: Final = 10_000


class HttpServer(web.AppRunner):
    """The aiohttp runner for connections from an ``Acceptor``."""

    def __init__(
        self,
        application: web.Application,
        *,
        keepalive_seconds: float,
        shutdown_seconds: float,
        header_bytes_max: int,
        headers_max: int,
        line_bytes_max: int | None = None,
    ) -> None:
        """Takes the limits.

        Args:
            application: what answers; a handler is cancelled when its client goes.
            keepalive_seconds: how long a connection may take to send the head of its first or next request.
            shutdown_seconds: how long requests under way may go on when it stops.
            header_bytes_max: of each header.
            headers_max: of one request.
            line_bytes_max: of the first line; by default as of a header.
        """
        super().__init__(application, shutdown_timeout=shutdown_seconds)
        self._options = {
            "access_log": None,
            "keepalive_timeout": keepalive_seconds,
            "max_line_size": line_bytes_max or header_bytes_max,
            "max_field_size": header_bytes_max,
            "max_headers": headers_max,
        }

    @property
    def running_server(self) -> web.Server:
        """The factory of its connections, after ``setup``."""
        assert self.server is not None, "the runner was set up"  # noqa: S101 - a programming error
        return self.server

    @override
    async def _make_server(self) -> web.Server:
        prepared = await super()._make_server()
        return _Server(prepared, self._options)


class _Server(web.Server):
    """Makes the protocol of each connection."""

    def __init__(self, prepared: web.Server, options: Mapping[str, Any]) -> None:
        super().__init__(
            self._handle,
            request_factory=prepared.request_factory,
            handler_cancellation=True,
        )
        self._route, self._options = prepared.request_handler, options

    def _handle(self, request: web.BaseRequest) -> Awaitable[web.StreamResponse]:
        target = request.raw_path
        if len(target) > PATH_CHARACTERS_MAX and (fault := _target_fault(target)):
            return _refuse_target(fault)
        return self._route(request)

    @override
    def __call__(self) -> web.RequestHandler:
        return _Connection(self, loop=asyncio.get_running_loop(), **self._options)


def _target_fault(target: str) -> str:
    path, _, query = target.partition("?")
    if len(path) > PATH_CHARACTERS_MAX:
        return f"request path too long: over {PATH_CHARACTERS_MAX} characters"
    if query.count("&") >= QUERY_PARAMETERS_MAX:
        return f"too many query parameters: over {QUERY_PARAMETERS_MAX}"
    return ""


async def _refuse_target(fault: str) -> web.Response:
    return _refusal(HTTPStatus.REQUEST_URI_TOO_LONG, fault)


def _refusal(status: int, text: str) -> web.Response:
    body = json.dumps({"message": text}).encode() + b"\n"
    response = web.Response(status=status, body=body, content_type="application/json")
    response.headers[CODE_HEADER] = ErrorCode.OTHER.value
    response.force_close()
    return response


class _Connection(web.RequestHandler):
    """A connection that answers malformed requests as the API answers others."""

    __slots__ = ("__weakref__",)

    @override
    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = HTTPStatus.INTERNAL_SERVER_ERROR,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> web.StreamResponse:
        if not isinstance(exc, http_exceptions.HttpProcessingError):
            return super().handle_error(request, status, exc, message)
        return _refusal(*refusal_of(exc, headers_max=self.max_headers))


def refusal_of(error: http_exceptions.HttpProcessingError, *, headers_max: int) -> tuple[int, str]:
    """Status and message for a request that could not be parsed. Nothing of the request is repeated."""
    too_large = HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE
    match error:
        case http_exceptions.LineTooLong():
            return too_large, f"request line or header too long: over {error.args[1]} bytes"
        case _ if error.message.lower().startswith(_TOO_MANY):
            return too_large, f"too many request headers: over {headers_max}"
        case http_exceptions.BadHttpMethod() if "HTTPS" in error.message:
            return HTTPStatus.BAD_REQUEST, "client sent an HTTPS request to an HTTP server"
        case _:
            return HTTPStatus.BAD_REQUEST, "malformed HTTP request"
