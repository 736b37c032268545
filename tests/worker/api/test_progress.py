"""Whoever follows a pull hears its end."""

import asyncio
import json

from aiohttp import web

from common.errors import UnavailableError
from common.system.clock import SystemClock
from tests.support.api_client import api_client
from tests.support.local_node import until
from worker.api.progress import respond_with_progress
from worker.images.progress import ProgressCallback, status

MORE_THAN_SOCKETS_TAKE = 32 * 1024 * 1024


async def test_a_client_that_reads_slowly_hears_the_error_at_the_end() -> None:
    is_over = asyncio.Event()

    async def handler(request: web.Request) -> web.StreamResponse:
        async def work(tell: ProgressCallback) -> None:
            tell(status("x" * MORE_THAN_SOCKETS_TAKE))
            await until(request.transport.get_write_buffer_size)
            is_over.set()
            raise UnavailableError("the registry broke off the connection")

        return await respond_with_progress(request, SystemClock(), work)

    async with (
        api_client([web.get("/pull", handler)]) as client,
        client.get("/pull") as answer,
    ):
        await is_over.wait()
        lines = (await answer.read()).splitlines()

    assert json.loads(lines[-1])["error"] == "the registry broke off the connection"
