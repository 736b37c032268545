"""Sends requests to a registry: authenticates them, tries the mirrors in order, and retries temporary failures."""

import logging
import random  # noqa: TID251 - only named as a type
from collections.abc import Awaitable, Callable, Hashable, Sequence
from dataclasses import replace
from http import HTTPStatus
from typing import Final, TypeVar

import aiohttp
from yarl import URL

from common.aio.backoff import delays
from common.cache import BoundedCache
from common.errors import SwarmdError
from common.images.reference import Reference
from common.system.clock import Clock
from worker.images.registry.authorization import Access, Authorization, TokenRefusedError
from worker.images.registry.challenge import Challenge, parse_challenges
from worker.images.registry.errors import RateLimitedError, RegistryError, RegistryUnavailableError
from worker.images.registry.hosts import Host
from worker.images.registry.rate_limits import RateLimits
from worker.images.registry.response_body import read_refusal
from worker.images.registry.responses import (
    RETRY_AFTER_SECONDS_MAX,
    Refusal,
    pull_error,
    warnings_of,
)
from worker.images.registry.transport import Request, Transport
from worker.images.registry.trust import may_have_credentials

T = TypeVar("T")
CHALLENGES_MAX: Final = 3
"""That one request answers: to log in, with a token that ran out, for more scope."""
FIRST_WAIT_SECONDS: Final = 0.5
LONGEST_WAIT_SECONDS: Final = 20.0
SILENCES_MAX: Final = 2
"""Tries that a registry may leave without an answer: each takes long."""
LIMITED_SECONDS_MAX: Final = 90.0
"""That one operation waits for rate limits in all."""
WARNINGS_MAX: Final = 1024
"""Warnings that are remembered, so that each is logged once."""

_log = logging.getLogger(__name__)


class RetryPolicy:
    """Whether and when a failed request is tried again."""

    def __init__(
        self, attempts_max: int, clock: Clock, rng: random.Random, limited_seconds_max: float
    ) -> None:
        self._attempts_max, self._clock, self._rng = attempts_max, clock, rng
        self._limited_seconds_max = limited_seconds_max
        self.renew()

    def renew(self) -> None:
        """Forgets the failures: something went well."""
        self._attempts, self._silences, self._limited_seconds = 1, 0, 0.0
        self._delays = delays(FIRST_WAIT_SECONDS, LONGEST_WAIT_SECONDS, self._rng)

    async def wait(self, error: RegistryUnavailableError) -> None:
        """Waits as the registry asks, or a little longer each time.

        Raises:
            RegistryUnavailableError: this error; it was the last try.
        """
        is_limited = isinstance(error, RateLimitedError)
        self._attempts += not isinstance(error, RateLimitedError) or error.was_sent
        self._silences += error.was_silent
        is_over = self._attempts > self._attempts_max or self._silences >= SILENCES_MAX
        if is_over or not error.is_worth_a_retry:
            raise error
        delay = next(self._delays)
        if error.after_seconds is not None:  # and a little more, so that many do not come at once
            delay = min(error.after_seconds, RETRY_AFTER_SECONDS_MAX) + delay / 4
        self._limited_seconds += delay if is_limited else 0.0
        if self._limited_seconds > self._limited_seconds_max:
            raise error
        await self._clock.sleep(delay)


class Requests:
    """Sends the requests of all operations."""

    def __init__(
        self, transport: Transport, clock: Clock, rng: random.Random, attempts_max: int
    ) -> None:
        self.transport, self.clock = transport, clock
        self.authorization = Authorization(transport, clock)
        self._rng, self._attempts_max = rng, attempts_max
        self._limits = RateLimits(clock, rng)
        self._reported = BoundedCache[tuple[str | None, str], bool](WARNINGS_MAX)

    def retry_policy(self, limited_seconds_max: float = LIMITED_SECONDS_MAX) -> RetryPolicy:
        """For one operation."""
        return RetryPolicy(self._attempts_max, self.clock, self._rng, limited_seconds_max)

    async def ask(self, host: Host, access: Access, request: Request) -> aiohttp.ClientResponse:
        """The answer of one settled host; a challenge is answered as far as it can be.

        Raises:
            TokenRefusedError: its token server refuses.
            RateLimitedError: it answers 429, or did so recently.
            RegistryError: no answer, or one that is not valid.
        """
        access = access.at(host)
        key, registry = _limit_of(host, access, request)
        self._limits.admit(key, registry)
        sent_at = self.clock.monotonic()
        try:
            response = await self._authorized(host, access, request)
        except TokenRefusedError as error:
            if error.refusal.status != HTTPStatus.TOO_MANY_REQUESTS:
                raise
            raise self._limits.refused(key, registry, error.refusal, sent_at) from None
        if response.status != HTTPStatus.TOO_MANY_REQUESTS:
            self._limits.accepted(key, sent_at)
            return response
        async with response:
            raise self._limits.refused(key, registry, await self.refusal(response, access), sent_at)

    def check_limit(self, host: Host, access: Access, request: Request) -> None:
        """Checks that a request could be sent now, without sending it.

        Raises:
            RateLimitedError: it would be held back.
        """
        self._limits.check(*_limit_of(host, access.at(host), request))

    async def _authorized(
        self, host: Host, access: Access, request: Request
    ) -> aiohttp.ClientResponse:
        header = await self.authorization.known(host, access)
        for left in reversed(range(CHALLENGES_MAX + 1)):
            private = {"Authorization": header} if header else {}
            response = await self.transport.send(host, replace(request, private_headers=private))
            self._tell(response)
            if response.status != HTTPStatus.UNAUTHORIZED or not left:
                return response
            try:
                challenges = await self._challenges(host, response)
                header = await self.authorization.answer(host, access, challenges, header)
            except BaseException:
                response.release()
                raise
            if not header:
                return response
            response.release()
        raise AssertionError  # the last turn returns

    async def _challenges(
        self, host: Host, response: aiohttp.ClientResponse
    ) -> Sequence[Challenge]:
        """Those of a refused request; some registries have them only where their API begins.

        Another host that the registry led to gets no answer: its token server would learn the password.
        """
        if not may_have_credentials(host.url, response.url):
            return ()
        if found := parse_challenges(response.headers.getall("WWW-Authenticate", ())):
            return found
        async with await self.transport.send(host, Request(url=host.url / "")) as ping:
            return parse_challenges(ping.headers.getall("WWW-Authenticate", ()))

    def _tell(self, response: aiohttp.ClientResponse) -> None:
        for text in warnings_of(response.headers.getall("Warning", ())):
            key = response.url.raw_host, text
            if not self._reported.get(key):
                self._reported.put(key, value=True)
                _log.warning("warning from a registry", extra={"registry": key[0], "warning": text})

    async def refusal(self, response: aiohttp.ClientResponse, access: Access) -> Refusal:
        """Why a request was refused."""
        return await read_refusal(response, self.clock.now(), access.secrets)

    async def at_hosts(
        self,
        name: Reference,
        capability: str,
        ask: Callable[[Host], Awaitable[T]],
        *,
        mirrors: bool = True,
        limited_seconds_max: float = LIMITED_SECONDS_MAX,
    ) -> T:
        """The answer of the first host that has one; only the last is asked again after a failure.

        Raises:
            RegistryError: that of the last one.
        """
        hosts = await self.hosts(name, capability, mirrors=mirrors)
        for host in hosts[:-1]:
            try:
                return await self.at(host, name, ask)
            except SwarmdError as error:
                note_next(name, error)
        return await self.with_retries(lambda: self.at(hosts[-1], name, ask), limited_seconds_max)

    async def with_retries(
        self, ask: Callable[[], Awaitable[T]], limited_seconds_max: float = LIMITED_SECONDS_MAX
    ) -> T:
        """Asks again after passing failures, a few times."""
        retry_policy = self.retry_policy(limited_seconds_max)
        while True:
            try:
                return await ask()
            except RegistryUnavailableError as error:
                await retry_policy.wait(error)

    async def at(
        self,
        host: Host,
        name: Reference,
        ask: Callable[[Host], Awaitable[T]],
        error_of: Callable[[Refusal, Reference], RegistryError] = pull_error,
    ) -> T:
        """One host's answer, with a refusal of its token server as an error like others."""
        try:
            return await ask(await self.transport.settle(host))
        except TokenRefusedError as error:
            raise error_of(error.refusal, name) from None

    async def hosts(self, name: Reference, capability: str, *, mirrors: bool) -> Sequence[Host]:
        """Those to ask, the registry itself last; it is asked whatever a file says of it where there is no other."""
        *others, own = await self.transport.hosts(name.domain)
        listed = [host for host in others if capability in host.capabilities and mirrors]
        return [*listed, own] if capability in own.capabilities or not listed else listed


def _limit_of(host: Host, access: Access, request: Request) -> tuple[Hashable, str]:
    """The key of a request's rate limit, and the host's name. Docker Hub limits only GETs of manifests, by user."""
    key = host.url, access.credentials, request.method, "/manifests/" in request.url.path
    return key, host.url.host_port_subcomponent or ""


def note_next(name: Reference, error: SwarmdError) -> None:
    """Logs why the next host is asked."""
    _log.info(
        "trying the next registry host",
        extra={"repository": name.familiar_name, "reason": error.message},
    )


def api_url(host: Host, name: Reference, *parts: str) -> URL:
    """A URL below a repository; for a mirror, ``ns`` names the registry."""
    url = host.url.joinpath(name.path, *parts)
    return url.with_query(ns=host.mirrored) if host.mirrored else url


def manifest_url(host: Host, name: Reference) -> URL:
    """Of a manifest: by its digest where there is one, whatever the tag."""
    return api_url(host, name, "manifests", name.digest or name.tag)


def blob_url(host: Host, name: Reference, digest: str) -> URL:
    """Of a blob."""
    return api_url(host, name, "blobs", digest)
