"""HTTP to registries: a connection pool, redirects without credentials, and timeouts."""

import asyncio
import os
import ssl
from collections.abc import AsyncGenerator, Callable, Hashable, Mapping
from contextlib import aclosing, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from http import HTTPStatus
from socket import AddressFamily
from types import SimpleNamespace
from typing import TYPE_CHECKING, Final, Self

import aiohttp
from aiohttp.abc import AbstractResolver, ResolveResult
from multidict import CIMultiDict
from typing_extensions import override
from yarl import URL

from common.cache import ExpiringCache
from common.network.proxy_rules import Address, address_of
from common.system.clock import Clock
from common.version import VERSION
from worker.images.registry.errors import InvalidAnswerError, RegistryUnavailableError
from worker.images.registry.host_files import HostFiles
from worker.images.registry.hosts import Host, Tls
from worker.images.registry.responses import readable
from worker.images.registry.settings import RegistrySettings
from worker.images.registry.trust import (
    is_insecure,
    is_own_address,
    is_own_host,
    may_be_followed,
    may_have_credentials,
    proxy_for,
)

if TYPE_CHECKING:
    from worker.images.registry.address_filter import AddressFilter

REDIRECTS_MAX: Final = 10
"""In a row."""
HEADER_BYTES_MAX: Final = 32 * 1024
"""Of one header: signed addresses are long."""
HEADERS_MAX: Final = 256
READ_BYTES: Final = 1024 * 1024
"""Of a body that are read ahead."""
KEEPALIVE_SECONDS: Final = 60.0
DEAD_SECONDS: Final = 15.0
"""For which a registry that did not answer is not asked again."""
DEAD_MIRROR_SECONDS: Final = 60.0
"""The same of a mirror: there are others to ask."""
DEAD_HOSTS_MAX: Final = 256
SETTLED_SECONDS: Final = 60.0
"""For which it is remembered whether an insecure registry speaks HTTPS."""
ADDRESSES_SECONDS: Final = 60.0
"""For which a name is not looked up again, unless a connection fails: each lookup may take seconds."""
_REDIRECTS: Final = frozenset({301, 302, 303, 307, 308})
_READING: Final = frozenset({"GET", "HEAD"})


@dataclass(frozen=True, slots=True, kw_only=True)
class Timing:
    """Timeouts."""

    connect_seconds: float = 30.0
    """For the name, the connection and its TLS, as in dockerd."""
    fallback_seconds: float = 10.0
    """The same where there is an alternative: the registry after a mirror, HTTP after HTTPS. Longer than the 5 seconds
    that glibc waits for a silent name server."""
    answer_seconds: float = 30.0
    """Until the head of an answer is there; for all of a short one."""
    silence_seconds: float = 30.0
    """Without a byte of a long one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """A request that can be sent again to the target of a redirect."""

    method: str = "GET"
    url: URL
    headers: Mapping[str, str] = field(default_factory=dict)
    private_headers: Mapping[str, str] = field(default_factory=dict, repr=False)
    """For the registry only, not for other hosts that it leads to."""
    body: Callable[[], bytes | AsyncGenerator[bytes, None]] | None = None
    work_seconds: float = 0.0
    """More than usual that the answer may take once all is sent: to store a blob takes long."""
    is_followed: bool = True
    """Whether redirects are; not where the body holds a password."""


class Transport:
    """An async context manager: leaving it closes the connections."""

    def __init__(
        self,
        settings: RegistrySettings,
        clock: Clock,
        timing: Timing,
        address_filter: "AddressFilter | None" = None,
    ) -> None:
        """With ``address_filter`` it acts for a confined client: registries get none of the node's credentials."""
        self._filter = address_filter
        self._settings, self._timing = settings, timing
        self.files = HostFiles(settings, clock)
        self._dead = ExpiringCache[Hashable, str](DEAD_HOSTS_MAX, clock.monotonic)
        self._settled = ExpiringCache[Host, Host](DEAD_HOSTS_MAX, clock.monotonic)
        self._names = _Names(clock)
        self._sessions: dict[bool, aiohttp.ClientSession] = {}
        self._filtered: aiohttp.ClientSession | None = None

    async def __aenter__(self) -> Self:
        self._sessions = {
            refuses: _session(_Resolver(self._names, refuses_own=refuses))
            for refuses in (False, True)
        }
        if self._filter is not None:
            resolver = _Resolver(self._names, refuses_own=False)
            self._filtered = _session(resolver, self._filter.open_socket)
        return self

    async def __aexit__(self, *_exc: object) -> None:
        for session in filter(None, (*self._sessions.values(), self._filtered)):
            await session.close()

    async def hosts(self, registry: str) -> tuple[Host, ...]:
        """The hosts to ask in order, the registry itself last."""
        hosts = await asyncio.to_thread(self.files.hosts, registry)
        if self._filter is None:
            return hosts
        return tuple(
            host
            if host.mirrored
            else replace(host, headers=(), tls=replace(host.tls, certificates=()))
            for host in hosts
        )

    async def settle(self, host: Host) -> Host:
        """A host as it really is: with HTTP or HTTPS, with a certificate that counts or not.

        Raises:
            RegistryUnavailableError: it does not answer.
        """
        known = self._settled.get(host)
        if known is not None:
            return known
        if self._filter is not None and not host.has_scheme:
            registry = _shown(host.url)
            await self._filter.check(
                host.url.raw_host or "",
                is_proxied=bool(self._proxy(host.url)),
                hint=f"it needs the grant --allow-base-image '{registry}/*'",
            )
        addresses = await self._addresses(host)
        name, port = host.url.raw_host or "", host.url.port
        is_own = is_own_host(name) or any(map(is_own_address, addresses))
        explicit_port = port if host.url.explicit_port is not None else None
        listed = self._settings.insecure_registries
        is_free = host.tls.skip_verify or is_insecure(name, explicit_port, addresses, listed)
        found = replace(host, tls=replace(host.tls, skip_verify=is_free), leads_to_node=is_own)
        if is_free and not host.has_scheme:
            found = await self._with_scheme(found)
        return self._settled.put(host, found, SETTLED_SECONDS)

    async def _with_scheme(self, host: Host) -> Host:
        """An insecure registry: HTTPS where it answers, else HTTP."""
        self._refuse_dead(host.url)
        plain = replace(host, url=host.url.with_scheme("http"))
        for candidate in (host, plain):
            try:
                ping = Request(url=candidate.url / "")
                has_fallback = candidate is not plain
                async with await self._once(
                    candidate, ping, ping.url, is_led=False, has_fallback=has_fallback
                ):
                    return candidate
            except (RegistryUnavailableError, InvalidAnswerError):
                if candidate is plain:
                    raise
                # Silence to a TLS greeting may be that of HTTP.
                self._dead.discard(_place(host.url))
        return plain

    async def _addresses(self, host: Host) -> tuple[Address, ...]:
        url, name = host.url, host.url.host or ""
        if literal := address_of(name):
            return (literal,)
        if self._proxy(url):
            return ()  # the proxy looks it up; here the name may mean nothing
        self._refuse_dead(url)
        try:
            async with asyncio.timeout(self._connect_seconds(host)):
                found = await self._names.look_up(url.raw_host or name)
        except TimeoutError:
            raise self._no_answer(url, host) from None
        except OSError as error:
            raise RegistryUnavailableError(
                f"cannot reach registry {_shown(url)}: {error.strerror or 'no such host'}",
                is_worth_a_retry=False,
            ) from None
        return tuple(filter(None, (address_of(item["host"].partition("%")[0]) for item in found)))

    def _connect_seconds(self, host: Host, *, has_fallback: bool = False) -> float:
        timing = self._timing
        if host.mirrored or has_fallback:
            return min(timing.connect_seconds, timing.fallback_seconds)
        return timing.connect_seconds

    async def send(
        self, host: Host, request: Request, *, is_led: bool = False
    ) -> aiohttp.ClientResponse:
        """Sends a request, and follows where the answer leads; to be left with ``async with``.

        ``host`` is a settled one. ``is_led``: the address is not the user's word but some registry's.

        Raises:
            RegistryUnavailableError: it cannot be reached, or does not answer.
            InvalidAnswerError: it leads where it must not, or does not speak HTTP.
        """
        url = request.url
        for _ in range(REDIRECTS_MAX + 1):
            response = await self._once(host, request, url, is_led=is_led)
            location = response.headers.get("Location", "")
            if response.status not in _REDIRECTS or not location or not request.is_followed:
                return response
            if request.method not in _READING and response.status < HTTPStatus.TEMPORARY_REDIRECT:
                return response
            response.release()
            url, is_led = self.target(host, url, location), True
        raise InvalidAnswerError(
            f"registry {_shown(host.url)}: more than {REDIRECTS_MAX} redirects"
        )

    def target(self, host: Host, url: URL, location: str) -> URL:
        """The address that an answer leads to, relative or absolute, with its query as it is.

        Raises:
            InvalidAnswerError: nothing is to be asked there.
        """
        try:
            led = url.join(URL(location, encoded=True))
            is_good = may_be_followed(led, host.leads_to_node)
        except ValueError:
            is_good, led = False, URL()
        if not is_good:
            where = f"{led.scheme}://{led.raw_host}" if led.raw_host else readable(location)[:100]
            raise InvalidAnswerError(
                f"registry {_shown(host.url)} redirected to {where}, which is not allowed",
                hint="a registry must not redirect to addresses of this node",
            )
        return led

    async def _once(
        self, host: Host, request: Request, url: URL, *, is_led: bool, has_fallback: bool = False
    ) -> aiohttp.ClientResponse:
        self._refuse_dead(url)
        proxy = self._proxy(url)
        is_other = url.raw_host != host.url.raw_host
        refuses_own = (is_led or is_other) and not host.leads_to_node and not proxy
        session = self._sessions[refuses_own]
        if self._filtered is not None and not host.has_scheme:  # else the node's files name it
            session = session if proxy else self._filtered
            if proxy and is_other and self._filter is not None:
                await self._filter.check(url.raw_host or "", is_proxied=True)
        headers = CIMultiDict({"Accept-Encoding": "identity", **request.headers})
        if may_have_credentials(host.url, url):
            headers.extend(host.headers)
            headers.update(request.private_headers)
        tls = replace(host.tls, certificates=()) if is_other else host.tls
        if url.scheme != "https":  # the registry's settings do not apply to a proxy
            tls = Tls()
        is_encrypted = url.scheme == "https" or proxy.lower().startswith("https:")
        connect_seconds = self._connect_seconds(host, has_fallback=has_fallback)
        seconds = self._timing.answer_seconds + request.work_seconds
        try:
            async with asyncio.timeout(connect_seconds + seconds) as limit:
                return await session.request(
                    request.method,
                    url,
                    headers=headers,
                    data=self._body(request, limit),
                    allow_redirects=False,
                    trace_request_ctx={"on_sent": partial(_restart, limit, seconds)},
                    proxy=proxy or None,
                    ssl=await self._context(tls) if is_encrypted else True,
                    timeout=aiohttp.ClientTimeout(
                        total=None,
                        connect=connect_seconds,
                        sock_read=self._timing.silence_seconds + request.work_seconds,
                    ),
                )
        except (aiohttp.ClientError, TimeoutError, OSError, ValueError) as error:
            if not has_fallback:
                self._names.forget(url.raw_host or "")
            if isinstance(error, aiohttp.ConnectionTimeoutError) or (
                host.mirrored and isinstance(error, TimeoutError)
            ):
                raise self._no_answer(url, host) from None
            raise _failure(_shown(url), error) from None

    def _body(
        self, request: Request, limit: asyncio.Timeout
    ) -> bytes | AsyncGenerator[bytes, None] | None:
        """The body to send; as long as a long one gets on, the request is not late."""
        body = request.body() if request.body else None
        if body is None or isinstance(body, bytes):
            return body

        async def parts() -> AsyncGenerator[bytes, None]:
            async with aclosing(body):
                async for part in body:
                    _restart(limit, self._timing.silence_seconds)
                    yield part
            _restart(limit, self._timing.answer_seconds + request.work_seconds)

        return parts()

    async def _context(self, tls: Tls) -> ssl.SSLContext:
        return await asyncio.to_thread(self.files.context, tls)

    def _proxy(self, url: URL) -> str:
        settings = self._settings
        return proxy_for(url, settings.http_proxy, settings.https_proxy, settings.no_proxy)

    def _refuse_dead(self, url: URL) -> None:
        if words := self._dead.get(_place(url)):
            raise RegistryUnavailableError(words, is_worth_a_retry=False)

    def _no_answer(self, url: URL, host: Host) -> RegistryUnavailableError:
        words = f"cannot reach registry {_shown(url)}: timed out"
        seconds = DEAD_MIRROR_SECONDS if host.mirrored else DEAD_SECONDS
        self._dead.put(_place(url), words, seconds)
        return RegistryUnavailableError(words, is_worth_a_retry=False)


def _restart(limit: asyncio.Timeout, seconds: float) -> None:
    with suppress(RuntimeError):  # the answer came before all was sent
        limit.reschedule(asyncio.get_running_loop().time() + seconds)


async def _on_headers_sent(_session: object, context: SimpleNamespace, _sent: object) -> None:
    """The time for the answer starts once there is a connection."""
    context.trace_request_ctx["on_sent"]()


def _failure(where: str, error: Exception) -> RegistryUnavailableError | InvalidAnswerError:
    """What a failed request means; never in the library's words, which may hold a signed address."""
    match error:
        case TimeoutError():
            return RegistryUnavailableError(f"registry {where} is not responding", was_silent=True)
        case aiohttp.ClientConnectorError():
            return _no_connection(where, error)
        case aiohttp.ClientConnectionError() | aiohttp.ClientPayloadError():
            return RegistryUnavailableError(f"registry {where} closed the connection unexpectedly")
        case aiohttp.ClientHttpProxyError():
            return RegistryUnavailableError(
                f"cannot reach registry {where}: the proxy returned {error.status}"
            )
        case _:
            return InvalidAnswerError(f"registry {where}: the response is not valid HTTP")


def _no_connection(
    where: str, error: aiohttp.ClientConnectorError
) -> RegistryUnavailableError | InvalidAnswerError:
    match error:
        case aiohttp.ClientConnectorCertificateError():
            reason = str(getattr(error.certificate_error, "verify_message", ""))
            return InvalidAnswerError(
                f"registry {where}: certificate verification failed: {readable(reason)}",
                hint=(
                    f"save its CA certificate as /etc/docker/certs.d/{where}/ca.crt, "
                    "or add the registry to insecure-registries"
                ),
            )
        case aiohttp.ClientConnectorSSLError():
            return RegistryUnavailableError(
                f"registry {where}: HTTPS connection failed: {readable(str(error.os_error.strerror or ''))}",
                hint="add it to insecure-registries if it only supports HTTP",
                is_worth_a_retry=False,
            )
        case aiohttp.ClientConnectorDNSError(os_error=OwnAddressError()):
            return InvalidAnswerError(f"a registry redirected to {where}, an address of this node")
        case _:
            number = error.os_error.errno or 0
            reason = (
                os.strerror(number)
                if number > 0
                else error.os_error.strerror or "connection failed"
            )
            return RegistryUnavailableError(
                f"cannot reach registry {where}: {readable(reason)}", is_worth_a_retry=False
            )


class OwnAddressError(OSError):
    """A redirect or token URL resolves to an address of this node."""


class _Names:
    """The system's resolver with a cache, shared by the check of a host and the connections to it."""

    def __init__(self, clock: Clock) -> None:
        self._found = ExpiringCache[str, list[ResolveResult]](DEAD_HOSTS_MAX, clock.monotonic)

    async def look_up(self, name: str) -> list[ResolveResult]:
        """The addresses of a name, with port 0."""
        found = self._found.get(name)
        if found is None:
            found = await aiohttp.ThreadedResolver().resolve(name, 0, AddressFamily.AF_UNSPEC)
            self._found.put(name, found, ADDRESSES_SECONDS)
        return found

    def forget(self, name: str) -> None:
        """The name is looked up again the next time."""
        self._found.discard(name)


class _Resolver(AbstractResolver):
    """Resolves names for connections; for redirects and token servers it refuses addresses of this node."""

    def __init__(self, names: _Names, *, refuses_own: bool) -> None:
        self._names, self._refuses_own = names, refuses_own

    @override
    async def resolve(
        self, host: str, port: int = 0, family: AddressFamily = AddressFamily.AF_UNSPEC
    ) -> list[ResolveResult]:
        found = await self._names.look_up(host)
        for item in found if self._refuses_own else ():
            address = address_of(item["host"].partition("%")[0])
            if address is None or is_own_address(address):
                raise OwnAddressError
        return [{**item, "port": port} for item in found]

    @override
    async def close(self) -> None:
        """It holds no resources."""


def _session(
    resolver: _Resolver, open_socket: aiohttp.SocketFactoryType | None = None
) -> aiohttp.ClientSession:
    connector = aiohttp.TCPConnector(
        limit=0,  # the transfers have a limit of their own
        keepalive_timeout=KEEPALIVE_SECONDS,
        resolver=resolver,
        socket_factory=open_socket,
    )
    trace = aiohttp.TraceConfig()
    trace.on_request_headers_sent.append(_on_headers_sent)
    return aiohttp.ClientSession(
        connector=connector,
        trace_configs=[trace],
        cookie_jar=aiohttp.DummyCookieJar(),
        headers={"User-Agent": f"swarmd/{VERSION}"},
        auto_decompress=False,
        read_bufsize=READ_BYTES,
        max_line_size=HEADER_BYTES_MAX,
        max_field_size=HEADER_BYTES_MAX,
        max_headers=HEADERS_MAX,
        requote_redirect_url=False,
    )


def _place(url: URL) -> tuple[str | None, int | None]:
    return url.raw_host, url.port


def _shown(url: URL) -> str:
    """A host as messages name it, without anything that could be secret."""
    return url.host_port_subcomponent or ""
