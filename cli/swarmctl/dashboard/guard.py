"""What every request must pass, and the security headers of every response.

There are no cookies, because a browser sends those to every port of a host, including other users' servers. The page
keeps its token in the storage of its origin, and sends it in a header.
"""

import re
from typing import Final

from aiohttp import web
from aiohttp.typedefs import Handler, Middleware

from cli.swarmctl.client import ApiError, CannotConnectError
from cli.swarmctl.dashboard.sessions import Sessions
from common.error_codes import CODE_HEADER, ErrorCode

LOGIN_PATH: Final = "/api/login"
SOCKET_PROTOCOL: Final = "swarmd"
"""A WebSocket cannot have other headers, so it offers two protocols: this one and the token."""
_HOST: Final = re.compile(r"(127\.0\.0\.1|localhost)(:[0-9]{1,5})?")
"""Any port, since a tunnel may lead here from another one."""
HEADERS: Final = {
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
        "base-uri 'none'; form-action 'none'; frame-ancestors 'none'; worker-src 'none'; "
        "require-trusted-types-for 'script'; trusted-types 'none'"
    ),
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
    "Referrer-Policy": "same-origin",
    "Cache-Control": "no-store",
    "Server": "swarmctl",
}


def refusal(status: int, message: str, code: ErrorCode = ErrorCode.OTHER) -> web.Response:
    """An error in the Engine API's format."""
    return web.json_response({"message": message}, status=status, headers={CODE_HEADER: code.value})


async def add_headers(_request: web.Request, response: web.StreamResponse) -> None:
    """For the signal ``on_response_prepare``, which also covers aiohttp's own errors."""
    response.headers.update(HEADERS)


def guard(sessions: Sessions) -> Middleware:
    """Checks host, origin and session, and turns errors of the API into responses."""

    @web.middleware
    async def guarded(request: web.Request, handler: Handler) -> web.StreamResponse:
        if (refused := _check(request, sessions)) is not None:
            return refused
        try:
            return await handler(request)
        except ApiError as error:
            # 401 tells the page that its own session has ended.
            is_unauthorized = error.status == web.HTTPUnauthorized.status_code
            return refusal(403 if is_unauthorized else error.status, str(error), error.code)
        except CannotConnectError as error:
            return refusal(502, str(error))

    return guarded


def _check(request: web.Request, sessions: Sessions) -> web.Response | None:
    host = request.headers.get("Host", "")
    if not _HOST.fullmatch(host):
        return refusal(403, "the dashboard is only served as 127.0.0.1 or localhost")
    if not request.path.startswith("/api/"):
        return None
    origin = f"http://{host}"
    site = request.headers.get("Sec-Fetch-Site", "same-origin")
    if request.headers.get("Origin", origin) != origin or site != "same-origin":
        return refusal(403, "cross-site requests are not allowed")
    if request.path != LOGIN_PATH and not sessions.is_valid(_token(request)):
        return refusal(401, "not logged in: open a login link of `swarmctl dashboard`")
    return None


def _token(request: web.Request) -> str:
    offered = request.headers.get("Sec-WebSocket-Protocol", "").rpartition(",")[2].strip()
    return offered or request.headers.get("Authorization", "").removeprefix("Bearer ")
