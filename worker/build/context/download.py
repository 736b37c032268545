"""Downloads a file by its URL."""

import asyncio
import os
import re
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import cache
from http import HTTPStatus
from pathlib import Path
from typing import TYPE_CHECKING, Final
from urllib.parse import urlsplit

import aiohttp
from yarl import URL

from common.errors import InvalidInputError, UnavailableError
from common.pki.web_tls import client_context
from common.text.connection_errors import reason_of
from common.version import VERSION
from worker.images.registry.trust import proxy_for
from worker.images.spool import spool

if TYPE_CHECKING:
    from worker.images.registry.address_filter import AddressFilter

DOWNLOAD_BYTES_MAX: Final = 16 * 1024**3
CONNECT_SECONDS: Final = 15.0
SILENCE_SECONDS: Final = 60.0
"""Without a byte."""
REDIRECTS_MAX: Final = 10
_READ_BYTES: Final = 1024 * 1024
_REDIRECTS: Final = frozenset({301, 302, 303, 307, 308})
_USER_INFO: Final = re.compile(r"(?<=://)[^/@\s]*@")


@dataclass(frozen=True, slots=True, kw_only=True)
class Downloaded:
    """A file that was downloaded."""

    path: Path
    size: int
    content_type: str = ""
    last_modified: str = ""
    """The header, as the server sent it; "" if it sent none."""


async def download(
    url: str, target: Path, address_filter: "AddressFilter | None" = None
) -> Downloaded:
    """Downloads a file to a new one.

    Raises:
        InvalidInputError: the URL is wrong, or the server has no such file.
        UnavailableError: the server does not answer, or stops in the middle.
        ForbiddenError: the filter refuses the server, or the target of a redirect.
        TooLargeError: more than ``DOWNLOAD_BYTES_MAX``.
        SystemFailureError: the disk failed.
    """
    if urlsplit(url).scheme not in ("http", "https") or not urlsplit(url).hostname:
        raise InvalidInputError(f"invalid URL {without_password(url)!r}", hint="use http or https")
    try:
        async with _get_filtered(url, address_filter) if address_filter else _get(url) as response:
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


@cache
def _tls_context() -> ssl.SSLContext:
    return client_context()


def _session(connector: aiohttp.TCPConnector, *, trust_env: bool) -> aiohttp.ClientSession:
    return aiohttp.ClientSession(
        connector=connector,
        timeout=aiohttp.ClientTimeout(
            total=None, sock_connect=CONNECT_SECONDS, sock_read=SILENCE_SECONDS
        ),
        headers={"User-Agent": f"swarmd/{VERSION}", "Accept-Encoding": "identity"},
        auto_decompress=False,
        trust_env=trust_env,
    )


@asynccontextmanager
async def _get(url: str) -> AsyncIterator[aiohttp.ClientResponse]:
    tls = await asyncio.to_thread(_tls_context)
    async with (
        _session(aiohttp.TCPConnector(ssl=tls), trust_env=True) as session,
        session.get(url, max_redirects=REDIRECTS_MAX) as response,
    ):
        yield response


@asynccontextmanager
async def _get_filtered(
    text: str, address_filter: "AddressFilter"
) -> AsyncIterator[aiohttp.ClientResponse]:
    """Checks each redirect, and does not use the daemon's ``.netrc``."""
    url = http_url(text)
    tls = await asyncio.to_thread(_tls_context)
    for _ in range(REDIRECTS_MAX + 1):
        proxy = proxy_of(url)
        await address_filter.check(url.raw_host or "", is_proxied=bool(proxy))
        factory = None if proxy else address_filter.open_socket
        async with (
            _session(
                aiohttp.TCPConnector(ssl=tls, socket_factory=factory), trust_env=False
            ) as session,
            session.get(url, allow_redirects=False, proxy=proxy or None) as response,
        ):
            location = response.headers.get("Location")
            if response.status not in _REDIRECTS or not location:
                yield response
                return
        url = http_url(location, url)
    raise InvalidInputError(f"cannot download {without_password(text)}: too many redirects")


def http_url(text: str, base: URL | None = None) -> URL:
    """Parses an HTTP or HTTPS URL, or the target of a redirect from ``base``.

    Raises:
        InvalidInputError: it is invalid, or has another scheme.
    """
    try:
        url = base.join(URL(text, encoded=True)) if base else URL(text)
        if url.scheme in ("http", "https") and url.raw_host and url.port:
            return url
    except ValueError:
        pass
    raise InvalidInputError(f"invalid URL {without_password(text)!r}", hint="use http or https")


def proxy_of(url: URL) -> str:
    """The proxy that the daemon's environment sets for a URL, or ""."""
    names = ("http_proxy", "https_proxy", "no_proxy")
    return proxy_for(url, *(os.getenv(name) or os.getenv(name.upper(), "") for name in names))


async def _pieces(response: aiohttp.ClientResponse) -> AsyncIterator[bytes]:
    async for piece in response.content.iter_chunked(_READ_BYTES):
        yield piece


def without_password(text: str) -> str:
    """A text whose URLs have lost user and password."""
    return _USER_INFO.sub("", text)
