"""The HTTP transport to providers: timeouts, short waits, swarmd's CAs and proxy, and the cause of each failure."""

import math
import ssl
import time
import xmlrpc.client
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http import HTTPStatus
from typing import Any, Final

import requests
from lexicon.exceptions import LexiconError
from typing_extensions import override
from yarl import URL

from common.network.http_proxy import proxy_for
from common.pki.web_tls import client_context
from common.system.clock import SystemClock
from common.text.retry_after import retry_after
from manager.routes.dns.interfaces import Cause, DnsError
from manager.routes.dns.provider_list import traits_of
from manager.routes.requests_adapter import ContextAdapter

REQUEST_SECONDS_MAX: Final = 20
RETRY_SECONDS_MAX: Final = 3600.0
PAUSES_SECONDS: Final = (1.0, 2.0, 4.0)
"""The shortest waits before the repetitions of a request."""
PAUSE_SECONDS_MAX: Final = 10.0
WAIT_SECONDS_MAX: Final = 45.0
"""The sum of all waits. Longer ones are left to the zone's backoff, which ``status`` shows."""
_BUSY: Final = (HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE)
_DENIED: Final = (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)


class Abort(BaseException):
    """Passes the handlers of providers, some of which ignore errors or report all as failed authentication."""

    def __init__(self, error: DnsError) -> None:
        super().__init__()
        self.error = error


class RejectedError(requests.RequestException):
    """The provider has rejected a request. The message is its reason, without credentials."""


class Transport(ContextAdapter):
    """Its messages name the provider and not the host, which may be an option."""

    def __init__(self, provider: str) -> None:
        super().__init__(client_context())
        self._provider, self._waited = provider, 0.0
        self._last: requests.Response | None = None
        self._failures: list[requests.Response] = []

    def install(self) -> None:
        """Takes over all sessions of this process: providers create their own."""
        session: Any = requests.Session
        session.get_adapter = lambda *_, **__: self
        session.trust_env = property(lambda _: False, lambda *_: None)  # it would send ~/.netrc
        xml_rpc: Any = xmlrpc.client.SafeTransport
        xml_rpc.request = _call_xml_rpc

    @contextmanager
    def listing(self) -> Iterator[None]:
        """Raises an error that the provider has ignored meanwhile: some return an empty list instead."""
        self._failures.clear()
        yield
        if self._failures:
            self._last = self._failures[0]
            raise requests.HTTPError(response=self._last)

    @override
    def send(self, request: requests.PreparedRequest, *_: Any, **__: Any) -> requests.Response:
        url = URL(request.url or "")
        response = self._send_with_retries(request, url)
        self._last, status = response, response.status_code
        if _lists_nothing(response):
            self._failures.append(response)
        delay = min(_asked_seconds(response) or 0.0, RETRY_SECONDS_MAX)
        if status == HTTPStatus.TOO_MANY_REQUESTS:
            reason = f"{self._provider} limits the rate of requests ({_status(response)})"
            raise Abort(DnsError(reason, Cause.LIMITED, delay))
        if status >= HTTPStatus.INTERNAL_SERVER_ERROR or status == HTTPStatus.REQUEST_TIMEOUT:
            reason = f"{self._provider} is unavailable ({_status(response)})"
            raise Abort(DnsError(reason, Cause.UNAVAILABLE, delay))
        if (
            response.is_redirect
            and url.join(URL(response.headers["Location"])).origin() != url.origin()
        ):
            # requests would send a token in a custom header there.
            raise Abort(DnsError(f"{self._provider} redirects to another server"))
        return response

    def _send_with_retries(self, request: requests.PreparedRequest, url: URL) -> requests.Response:
        proxies = {url.scheme: proxy} if (proxy := proxy_for(url)) else {}
        pauses = iter(PAUSES_SECONDS)
        while True:
            try:
                response = super().send(request, timeout=REQUEST_SECONDS_MAX, proxies=proxies)
                response.content  # noqa: B018 - reads the body, which can fail too
            except requests.RequestException as error:
                raise Abort(unreachable(self._provider, error)) from None
            asked = _asked_seconds(response)
            busy = traits_of(self._provider).busy_statuses + (() if asked is None else _BUSY)
            seconds = max(next(pauses, math.inf), asked or 0.0)
            allowed = min(PAUSE_SECONDS_MAX, WAIT_SECONDS_MAX - self._waited)
            if response.status_code not in busy or seconds > allowed:
                return response
            self._waited += seconds
            time.sleep(seconds)

    def explain(self, error: Exception, zone: str, *, is_open: bool) -> DnsError:
        """What a provider's exception means. ``is_open``: it has accepted the credentials and the zone."""
        name = self._provider
        last = error.response if isinstance(error, RejectedError) else self._last
        details = [_status(last)] if last is not None and not last.ok else []
        details += [str(error)] if isinstance(error, RejectedError) and str(error) else []
        failed = f" ({': '.join(details)})" if details else ""
        if last is not None and last.status_code in _DENIED:
            reason = f"{name} denies access to zone {zone}{failed}"
            return DnsError(f"{reason}: check the DNS secret and its permissions", Cause.REFUSED)
        is_deliberate = isinstance(error, LexiconError | RejectedError) or type(error) is Exception
        if not is_open and (failed or is_deliberate or last is None):
            reason = f"{name} has no zone {zone} for the options of the DNS secret{failed}"
            return DnsError(reason, Cause.REFUSED)
        if failed or is_deliberate:
            return DnsError(f"{name} has rejected a request for zone {zone}{failed}")
        return DnsError(f"unexpected response from {name} ({type(error).__name__})")


def unreachable(provider: str, error: BaseException) -> DnsError:
    """Explains a failed connection by its first cause."""
    while error.__context__ is not None:
        error = error.__context__
    if isinstance(error, ssl.SSLCertVerificationError):
        return DnsError(f"certificate verification failed for {provider}")
    if isinstance(error, TimeoutError):
        return DnsError(f"no response from {provider} within {REQUEST_SECONDS_MAX} s")
    text = error.strerror if isinstance(error, OSError) else None
    return DnsError(f"cannot reach {provider}: {text.lower() if text else type(error).__name__}")


def _asked_seconds(response: requests.Response) -> float | None:
    return retry_after(response.headers.get("Retry-After", ""), SystemClock().now())


def _lists_nothing(response: requests.Response) -> bool:
    """Whether it is an error, whatever its status, or lacks even an empty list."""
    if not (response.ok and response.content):
        return not response.is_redirect
    with suppress(ValueError, AttributeError):
        return bool(response.json().get("error"))
    return False


def _call_xml_rpc(_: object, host: str, path: str, body: bytes, **__: object) -> object:
    """The standard library would open a connection of its own."""
    url, headers = f"https://{host}{path}", {"Content-Type": "text/xml"}
    response = requests.post(url, body, headers=headers, timeout=REQUEST_SECONDS_MAX)
    response.raise_for_status()
    return xmlrpc.client.loads(response.content)[0]


def _status(response: requests.Response) -> str:
    """With the number of the error, if it has one where Cloudflare puts it."""
    with suppress(ValueError, LookupError, TypeError):
        if (code := response.json()["errors"][0]["code"]) in range(100_000):
            return f"status {response.status_code}, error {code}"
    return f"status {response.status_code}"
