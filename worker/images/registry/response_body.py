"""Reads bodies of responses, with limits for size and time."""

import asyncio
from collections.abc import Iterable
from typing import Final

import aiohttp

from common.system.streams import read_up_to
from common.text.retry_after import retry_after
from worker.images.registry.errors import InvalidAnswerError, RegistryUnavailableError
from worker.images.registry.responses import Refusal, refusal

REFUSAL_BYTES_MAX: Final = 64 * 1024
"""That are read of an error; the rest is left."""
ANSWER_SECONDS_MAX: Final = 60.0
"""For the body of a short answer."""


async def read_answer(response: aiohttp.ClientResponse, bytes_max: int) -> bytes:
    """All of a short answer.

    Raises:
        InvalidAnswerError: it is longer.
        RegistryUnavailableError: it broke off, or takes too long.
    """
    body = await _read(response, bytes_max + 1)
    if len(body) > bytes_max:
        raise InvalidAnswerError(
            f"registry {response.url.raw_host}: the response is larger than {bytes_max} bytes"
        )
    return body


async def read_refusal(
    response: aiohttp.ClientResponse, now: float, secrets: Iterable[str] = ()
) -> Refusal:
    """Why a request was refused, as far as it is told."""
    try:
        body = await _read(response, REFUSAL_BYTES_MAX)
    except RegistryUnavailableError:
        body = b""
    wait = retry_after(response.headers.get("Retry-After", ""), now)
    return refusal(response.status, body, wait, secrets)


async def _read(response: aiohttp.ClientResponse, count: int) -> bytes:
    try:
        async with asyncio.timeout(ANSWER_SECONDS_MAX):
            return await read_up_to(response.content, count)
    except (aiohttp.ClientError, TimeoutError, OSError):
        raise RegistryUnavailableError(
            f"registry {response.url.raw_host} sent an incomplete response"
        ) from None
