"""Validates the webhook's URL and calls it. The URL is a secret: no error quotes more of it than its host."""

import asyncio
import os
from typing import Final

import aiohttp
from yarl import URL

from common.errors import InvalidInputError, UnavailableError
from common.network.http_proxy import proxy_for
from common.pki.web_tls import client_context
from common.version import VERSION
from manager.status.webhook.formats import Message

URL_CHARACTERS_MAX: Final = 2048
CALL_SECONDS_MAX: Final = 10.0


class StatusError(UnavailableError):
    """The receiver has responded, but not with success."""

    def __init__(self, status: int) -> None:
        super().__init__(f"the receiver responded with status {status}")
        self.response_status = status


def checked_url(text: str, name: str = "webhook") -> str:
    """The URL without surrounding whitespace.

    Raises:
        InvalidInputError: it is not an HTTP URL.
    """
    text = text.lstrip("\ufeff").strip()
    try:
        url = URL(text)
        is_valid = url.scheme in ("http", "https") and bool(url.host and url.port)
    except ValueError:
        is_valid = False
    if not is_valid or len(text) > URL_CHARACTERS_MAX or " " in text or not text.isprintable():
        raise InvalidInputError(
            f"invalid {name} URL",
            hint=f"use one http:// or https:// URL of at most {URL_CHARACTERS_MAX} characters",
        )
    return text


def origin_of(url: str) -> str:
    """Scheme, host and port, without user, path and query."""
    return str(URL(url).origin())


async def deliver(url: str, message: Message | None) -> None:
    """Posts the message; without one, sends a GET request. It follows no redirect and reads no response body.

    Raises:
        UnavailableError: the receiver has not accepted it.
    """
    target = URL(url)
    proxy = proxy_for(target)
    is_encrypted = target.scheme == "https" or (proxy or "").lower().startswith("https:")
    try:
        async with asyncio.timeout(CALL_SECONDS_MAX):
            tls = await asyncio.to_thread(client_context) if is_encrypted else True
            async with (
                aiohttp.ClientSession(
                    connector=aiohttp.TCPConnector(ssl=tls),
                    proxy=proxy,
                    headers={"User-Agent": f"swarmd/{VERSION}"},
                ) as session,
                session.request(
                    "GET" if message is None else "POST",
                    target,
                    data=message.body if message else None,
                    headers=message.headers if message else None,
                    allow_redirects=False,
                ) as response,
            ):
                status = response.status
    except (aiohttp.ClientError, OSError, ValueError) as error:
        raise UnavailableError(_reason(error)) from None
    if status // 100 != 2:  # noqa: PLR2004 - success
        raise StatusError(status)


def _reason(error: Exception) -> str:
    match error:
        case TimeoutError():
            return f"no response within {CALL_SECONDS_MAX:g} s"
        case aiohttp.ClientConnectorCertificateError():
            return "certificate verification failed"
        case aiohttp.ClientSSLError():
            return "the TLS handshake failed"
        case aiohttp.ClientConnectorDNSError():
            return "cannot resolve the host name"
        case OSError(errno=int(number)):
            return f"cannot reach the receiver: {os.strerror(number).lower()}"
        case _:
            return f"no valid HTTP response ({type(error).__name__})"
