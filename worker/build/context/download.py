"""Downloads a file by its URL."""

import re
from collections.abc import AsyncIterator
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import aiohttp

from common.errors import InvalidInputError, UnavailableError
from common.text.connection_errors import reason_of
from common.version import VERSION
from worker.images.spool import spool

DOWNLOAD_BYTES_MAX: Final = 16 * 1024**3
CONNECT_SECONDS: Final = 15.0
SILENCE_SECONDS: Final = 60.0
"""Without a byte."""
REDIRECTS_MAX: Final = 10
_READ_BYTES: Final = 1024 * 1024
_USER_INFO: Final = re.compile(r"(?<=://)[^/@\s]*@")


@dataclass(frozen=True, slots=True, kw_only=True)
class Downloaded:
    """A file that was downloaded."""

    path: Path
    size: int
    content_type: str = ""
    last_modified: str = ""
    """The header, as the server sent it; "" if it sent none."""


async def download(url: str, target: Path) -> Downloaded:
    """Downloads a file to a new one.

    Raises:
        InvalidInputError: the URL is wrong, or the server has no such file.
        UnavailableError: the server does not answer, or stops in the middle.
        TooLargeError: more than ``DOWNLOAD_BYTES_MAX``.
        SystemFailureError: the disk failed.
    """
    if urlsplit(url).scheme not in ("http", "https") or not urlsplit(url).hostname:
        raise InvalidInputError(f"invalid URL {without_password(url)!r}", hint="use http or https")
    timeout = aiohttp.ClientTimeout(
        total=None, sock_connect=CONNECT_SECONDS, sock_read=SILENCE_SECONDS
    )
    headers = {"User-Agent": f"swarmd/{VERSION}", "Accept-Encoding": "identity"}
    try:
        async with (
            aiohttp.ClientSession(
                timeout=timeout, headers=headers, auto_decompress=False, trust_env=True
            ) as session,
            session.get(url, max_redirects=REDIRECTS_MAX) as response,
        ):
            if response.status != HTTPStatus.OK:
                raise InvalidInputError(
                    f"cannot download {without_password(url)}: {response.status} {response.reason}"
                )
            size = await spool(_pieces(response), target, bytes_max=DOWNLOAD_BYTES_MAX)
            return Downloaded(
                path=target,
                size=size,
                content_type=response.content_type,
                last_modified=response.headers.get("Last-Modified", ""),
            )
    except (aiohttp.ClientError, TimeoutError) as error:
        raise UnavailableError(
            f"cannot download {without_password(url)}: {reason_of(error)}"
        ) from error


async def _pieces(response: aiohttp.ClientResponse) -> AsyncIterator[bytes]:
    async for piece in response.content.iter_chunked(_READ_BYTES):
        yield piece


def without_password(text: str) -> str:
    """A text whose URLs have lost user and password."""
    return _USER_INFO.sub("", text)
