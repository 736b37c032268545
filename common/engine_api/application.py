"""The aiohttp application of the Engine API: versioned endpoints, headers, and errors as ``{"message": …}``."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable
from functools import lru_cache

from aiohttp import web
from aiohttp.typedefs import Middleware

from common.access.permissions import CALLER, redacted_json
from common.engine_api.http import json_response
from common.engine_api.streaming import is_connected
from common.engine_api.versioned_paths import VersionedPaths
from common.error_codes import CODE_HEADER, ErrorCode
from common.errors import (
    ConflictError,
    ForbiddenError,
    InvalidInputError,
    NotAcceptableError,
    NotFoundError,
    NotImplementedHereError,
    StaleVersionError,
    SwarmdError,
    SystemFailureError,
    TooLargeError,
    TooManyRequestsError,
    UnauthorizedError,
    UnavailableError,
)

API_VERSION = "1.50"
MIN_API_VERSION = "1.24"
VERSIONS_REMEMBERED = 64
MESSAGE_CHARACTERS_MAX = 16 * 1024
"""Of an error, which may repeat what a request or a program says."""
CLIENT_LEFT = 499
"""Status of a response whose client has disconnected (nginx's 499)."""
_Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]
STATUS: dict[type[SwarmdError], int] = {
    InvalidInputError: 400,
    UnauthorizedError: 401,
    ForbiddenError: 403,
    NotFoundError: 404,
    NotAcceptableError: 406,
    StaleVersionError: 500,
    ConflictError: 409,
    TooLargeError: 413,
    TooManyRequestsError: 429,
    NotImplementedHereError: 501,
    UnavailableError: 503,
    SystemFailureError: 500,
}
"""Docker's status code for each error; the most specific class applies."""

log = logging.getLogger("swarmd.api")


def engine_application(
    endpoints: Iterable[web.AbstractRouteDef],
    *,
    server: str,
    middlewares: Iterable[Middleware] = (),
) -> web.Application:
    """Creates the application from the endpoints of manager and worker.

    Endpoints are written without a version; each answers with and without ``/vX.YY`` before it. ``server`` is the value
    of the ``Server`` header; ``middlewares`` run in order before a handler. Bodies are streamed: none is in memory
    unless its handler reads it (``read_json`` is bounded).
    """
    application = web.Application(middlewares=[_answer_errors, *middlewares])
    for endpoint in endpoints:
        endpoint.register(application.router)
    application.router.register_resource(VersionedPaths(application.router))

    always = {
        "Server": server,
        "Api-Version": API_VERSION,
        "Ostype": "linux",
        "Docker-Experimental": "false",
    }

    async def headers(_request: web.Request, response: web.StreamResponse) -> None:
        response.headers.update(always)

    application.on_response_prepare.append(headers)
    return application


def requested_version(request: web.Request) -> tuple[int, ...]:
    """The API version in the request's path, or the current one."""
    return _numbers(request.match_info.get("api_version", API_VERSION))


def _check_url(request: web.Request) -> None:
    """Refuses a null character, which no name or path has; ``read_json`` refuses it in a body."""
    if "%00" in request.raw_path:
        raise InvalidInputError("invalid request: the URL contains a null character")


@lru_cache(maxsize=VERSIONS_REMEMBERED)
def _check_version(requested: str) -> None:
    version = _numbers(requested)
    text = ".".join(map(str, version))
    if version < _numbers(MIN_API_VERSION):
        raise InvalidInputError(
            f"client version {text} is too old. Minimum supported API version is {MIN_API_VERSION}, "
            "please upgrade your client to a newer version"
        )
    if version > _numbers(API_VERSION):
        raise InvalidInputError(
            f"client version {text} is too new. Maximum supported API version is {API_VERSION}"
        )


@lru_cache(maxsize=VERSIONS_REMEMBERED)
def _numbers(version: str) -> tuple[int, ...]:
    return tuple(map(int, version.split(".")))


@web.middleware
async def _answer_errors(request: web.Request, handler: _Handler) -> web.StreamResponse:
    try:
        _check_url(request)
        _check_version(request.match_info.get("api_version", API_VERSION))
        return _redacted(request, await handler(request))
    except asyncio.CancelledError:
        raise
    except Exception as error:  # noqa: BLE001 - sent to the client, and logged if unexpected
        if not is_connected(request):
            return web.Response(status=CLIENT_LEFT)  # the client has disconnected
        answer = _response_for(request, error)
        if request.writer.output_size > 0:
            log.warning("response aborted", extra={"path": request.path, "reason": str(error)})
            _cut_off(request)
        return _redacted(request, answer)


def _redacted(request: web.Request, response: web.StreamResponse) -> web.StreamResponse:
    if (
        CALLER in request
        and isinstance(response, web.Response)
        and isinstance(response.body, bytes)
        and response.content_type == "application/json"
    ):
        response.body = redacted_json(request, response.body)
    return response


def _response_for(request: web.Request, error: Exception) -> web.Response:
    match error:
        case web.HTTPNotFound() | web.HTTPMethodNotAllowed() if request.method == "OPTIONS":
            return web.Response()  # for any path, as Docker
        case web.HTTPNotFound() | web.HTTPMethodNotAllowed():  # Docker does not distinguish them
            return error_response(404, "page not found", ErrorCode.UNKNOWN_ENDPOINT)
        case web.RequestPayloadError():
            return error_response(400, "malformed HTTP request body")
        case web.HTTPException():
            return error_response(error.status, error.reason)
        case SwarmdError():
            return error_response(status_of(error), str(error)[:MESSAGE_CHARACTERS_MAX], error.code)
        case _:
            where = {"method": request.method, "path": request.path}
            log.error("request failed", exc_info=error, extra=where)
            return error_response(500, "internal error: see swarmd's log")


def error_response(status: int, message: str, code: ErrorCode = ErrorCode.OTHER) -> web.Response:
    """Docker's error body. It always has a code: clients take a response without one for an earlier release's."""
    response = json_response({"message": message}, status=status)
    response.headers[CODE_HEADER] = code.value
    return response


def _cut_off(request: web.Request) -> None:
    """Closes the connection: once the response has started, an error can only be signalled this way."""
    if request.transport is not None:
        request.transport.close()


def status_of(error: SwarmdError) -> int:
    """The status code for an error."""
    return next((STATUS[kind] for kind in type(error).__mro__ if kind in STATUS), 500)
