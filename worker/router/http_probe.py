"""An HTTP probe of a route: one GET with the headers of a router, of whose response only the status is read."""

import asyncio
import re
import socket
from collections.abc import Mapping
from typing import Final

from common.errors import InvalidInputError
from common.routes.labels import is_path

RESPONSE_SECONDS: Final = 10.0
HEAD_BYTES_MAX: Final = 16384
_CLIENT: Final = "192.0.2.1"
"""An address for documentation, because applications may trust a loopback address."""
_FINAL_STATUS: Final = re.compile(rb"^HTTP/1\.[01] ([2-9][0-9]{2})", re.MULTILINE)
"""It skips interim responses, such as 103 Early Hints."""


def request_head(query: Mapping[str, str]) -> bytes:
    """The request for a ``host`` and a ``path``, from which the router has stripped a ``prefix``."""
    host, path, prefix = (query.get(name, "") for name in ("host", "path", "prefix"))
    if not (re.fullmatch(r"[a-z0-9._-]{1,300}", host) and is_path(path) and is_path(prefix)):
        raise InvalidInputError("invalid host, path or prefix: expected those of a route")
    headers = {
        "Host": host,
        "User-Agent": "swarmd-rehearsal",
        "Accept": "*/*",
        "Connection": "close",
        "X-Forwarded-For": _CLIENT,
        "X-Forwarded-Host": host,
        "X-Forwarded-Prefix": prefix,
        "X-Forwarded-Proto": "https",
        "X-Real-IP": _CLIENT,
    }
    lines = (f"{name}: {value}" for name, value in headers.items() if value)
    return "\r\n".join([f"GET {path or '/'} HTTP/1.1", *lines, "", ""]).encode()


async def status_of(server: socket.socket, head: bytes) -> tuple[int, str]:
    """Sends a request; returns the status of the response, or 0 and the reason."""
    loop, received = asyncio.get_running_loop(), b""
    try:
        async with asyncio.timeout(RESPONSE_SECONDS):
            await loop.sock_sendall(server, head)
            while len(received) < HEAD_BYTES_MAX and (data := await loop.sock_recv(server, 4096)):
                received += data
                if found := _FINAL_STATUS.search(received):
                    return int(found[1]), ""
    except TimeoutError:
        return 0, f"no response within {RESPONSE_SECONDS:g} seconds"
    except OSError as error:
        return 0, f"no response: {error.strerror}"
    return 0, "no HTTP/1 response"
