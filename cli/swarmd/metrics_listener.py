"""The listener of ``metrics-addr``: plain HTTP without authentication, which serves only ``GET /metrics``."""

import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from aiohttp import web
from aiohttp.typedefs import Handler

from common.aio.background import BackgroundTasks
from common.engine_api.application import engine_application
from common.errors import brief_os_errors
from common.protocol.acceptor import AcceptBounds, Acceptor, bound_tcp, start_listening
from common.protocol.http_server import HttpServer

BOUNDS: Final = AcceptBounds(
    connections_max=32, handshakes_max=32, handshakes_per_address_max=32, handshake_seconds=5.0
)
KEEPALIVE_SECONDS: Final = 10.0
"""Short, so that idle clients cannot hold all connections."""
SHUTDOWN_SECONDS: Final = 1.0
HEADER_BYTES_MAX: Final = 8 * 1024
HEADERS_MAX: Final = 32

log = logging.getLogger("swarmd.metrics")


@asynccontextmanager
async def metrics_listener(address: str, handler: Handler) -> AsyncIterator[None]:
    """Listens while the context is open.

    Raises:
        SystemFailureError: the address is in use or unavailable.
    """
    with brief_os_errors(f"cannot listen on metrics-addr {address}"):
        bound = bound_tcp(address)
    runner = HttpServer(
        engine_application([web.get("/metrics", handler)], server="swarmd"),
        keepalive_seconds=KEEPALIVE_SECONDS,
        shutdown_seconds=SHUTDOWN_SECONDS,
        header_bytes_max=HEADER_BYTES_MAX,
        headers_max=HEADERS_MAX,
    )
    with bound:
        start_listening(bound)
        await runner.setup()
        server, background = runner.running_server, BackgroundTasks()
        acceptor = Acceptor(server, lambda: len(server.connections), BOUNDS, log)
        await background.open()
        try:
            background.spawn(acceptor.run(bound, None, background))
            yield
        finally:
            await background.close(None)
            await runner.cleanup()
