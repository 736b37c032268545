"""Authenticates requests: basic authentication, or bearer tokens, cached by scope until they expire."""

import asyncio
import json
from base64 import b64encode
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import Any, Final
from urllib.parse import urlencode

from yarl import URL

from common.cache import BoundedCache
from common.images.registry_auth import ANONYMOUS, Credentials
from common.system.clock import Clock
from worker.images.registry.challenge import Challenge, choose, scopes_for
from worker.images.registry.errors import InvalidAnswerError
from worker.images.registry.hosts import Host
from worker.images.registry.response_body import read_answer, read_refusal
from worker.images.registry.responses import Refusal
from worker.images.registry.transport import Request, Transport
from worker.images.registry.trust import may_be_asked_for_tokens

CLIENT_ID: Final = "swarmd"
TOKEN_ANSWER_BYTES_MAX: Final = 256 * 1024
"""Of a token server's answer."""
TOKEN_CHARACTERS_MAX: Final = 64 * 1024
TOKENS_MAX: Final = 1024
"""Kept at the same time."""
TOKEN_SECONDS_DEFAULT: Final = 60.0
"""That a token counts where its server does not say it, or says less."""
TOKEN_SECONDS_MAX: Final = 24 * 3600.0
RENEW_SHARE: Final = 0.9
"""Of its time after which a token is renewed."""
_NO_POST: Final = frozenset({301, 302, 303, 307, 308, 400, 401, 404, 405})
"""Answers of token servers that only know GET."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Access:
    """Credentials and scopes of a request."""

    credentials: Credentials = ANONYMOUS
    scopes: tuple[str, ...] = ()
    """The first is that of the repository itself."""

    def at(self, host: Host) -> "Access":
        """The same access at one host: mirrors get no credentials of the registry."""
        return replace(self, credentials=ANONYMOUS) if host.mirrored else self

    @property
    def secrets(self) -> tuple[str, ...]:
        """Secrets to remove from messages."""
        given = self.credentials
        return tuple(filter(None, (given.password, given.identity_token, given.registry_token)))


@dataclass(frozen=True, slots=True, kw_only=True)
class Token:
    """A bearer token."""

    token: str = field(repr=False)
    seconds: float
    """That it counts from now."""
    identity_token: str = field(default="", repr=False)


class TokenRefusedError(Exception):
    """The token server refused a token; the caller adds what it was for."""

    def __init__(self, refusal: Refusal) -> None:
        super().__init__(refusal.words)
        self.refusal = refusal


class _Entry:
    """Cached authorization for one registry, scope and user; the lock makes concurrent callers share one request."""

    def __init__(self) -> None:
        self.lock = asyncio.Lock()
        self.header = ""
        self.until = float("inf")
        self.challenge: Challenge | None = None


class Authorization:
    """The ``Authorization`` header for each request."""

    def __init__(self, transport: Transport, clock: Clock) -> None:
        self._transport, self._clock = transport, clock
        self._entries = BoundedCache[tuple[URL, Access], _Entry](TOKENS_MAX)

    async def known(self, host: Host, access: Access) -> str:
        """The cached header for a registry, if there is one; renews a token before it expires."""
        if access.credentials.registry_token:
            return f"Bearer {access.credentials.registry_token}"
        entry = self._entries.get((host.url, access))
        if entry is None:
            return ""
        async with entry.lock:
            if entry.challenge and entry.until <= self._clock.monotonic():
                await self._renew(entry, host, access, entry.challenge)
            return entry.header

    async def answer(
        self, host: Host, access: Access, challenges: Sequence[Challenge], refused: str
    ) -> str:
        """The header that answers a challenge; None if it was refused before.

        Raises:
            TokenRefusedError: the token server does not want to.
        """
        challenge = choose(challenges)
        if challenge is None or access.credentials.registry_token:
            return ""
        key = host.url, access
        entry = self._entries.get(key) or self._entries.put(key, _Entry())
        async with entry.lock:
            if entry.header in ("", refused):
                await self._renew(entry, host, access, challenge)
            return entry.header if entry.header != refused else ""

    async def _renew(self, entry: _Entry, host: Host, access: Access, challenge: Challenge) -> None:
        entry.header, entry.until = "", float("inf")
        if challenge.scheme == "basic":
            entry.header = basic(access.credentials)
            return
        token = await self.token(host, access, challenge)
        entry.header, entry.challenge = f"Bearer {token.token}", challenge
        entry.until = self._clock.monotonic() + token.seconds * RENEW_SHARE

    async def token(
        self, host: Host, access: Access, challenge: Challenge, *, is_login: bool = False
    ) -> Token:
        """Requests a token: with credentials by POST, or by GET if the server refuses that.

        Raises:
            TokenRefusedError: it gives none.
            InvalidAnswerError: it must not be asked, or gives nonsense.
        """
        realm = self._realm(host, challenge)
        server = await self._token_server(host, realm)
        scopes = scopes_for(challenge, access.scopes)
        service = challenge.parameters.get("service", "")
        given = access.credentials
        refused: Refusal | None = None
        if given.identity_token or (given.password and not is_login):
            answer = await self._ask(server, _by_post(realm, given, service, scopes), access)
            if isinstance(answer, Token):
                return answer
            if answer.status not in _NO_POST:
                raise TokenRefusedError(answer)
            refused = answer
        answer = await self._ask(
            server, _by_get(realm, given, service, scopes, is_login=is_login), access
        )
        if isinstance(answer, Token):
            return answer
        raise TokenRefusedError(refused if refused and refused.status == answer.status else answer)

    def _realm(self, host: Host, challenge: Challenge) -> URL:
        realm = self._transport.target(host, host.url, challenge.parameters.get("realm", ""))
        if not may_be_asked_for_tokens(host.url, realm):
            raise InvalidAnswerError(
                f"registry {host.url.raw_host} asked for credentials to be sent to {realm.raw_host} without TLS"
            )
        return realm

    async def _token_server(self, registry: Host, realm: URL) -> Host:
        """The token server as a host, with the registry's certificates."""
        tls = await asyncio.to_thread(
            self._transport.files.tls_of, realm.host_port_subcomponent or ""
        )
        own = registry.tls
        if realm.raw_host == registry.url.raw_host:
            tls = own
        return Host(
            url=realm,
            tls=replace(
                tls, authorities=tls.authorities or own.authorities, skip_verify=own.skip_verify
            ),
            leads_to_node=registry.leads_to_node,
        )

    async def _ask(self, server: Host, request: Request, access: Access) -> Token | Refusal:
        async with await self._transport.send(server, request, is_led=True) as response:
            if response.status != 200:  # noqa: PLR2004 - HTTP's OK
                return await read_refusal(response, self._clock.now(), access.secrets)
            body = await read_answer(response, TOKEN_ANSWER_BYTES_MAX)
        return parse_token(body, self._clock.now())


def basic(credentials: Credentials) -> str:
    """The header for basic authentication."""
    if not credentials.username and not credentials.password:
        return ""
    pair = f"{credentials.username}:{credentials.password}"
    return f"Basic {b64encode(pair.encode()).decode()}"


def _by_post(realm: URL, given: Credentials, service: str, scopes: Sequence[str]) -> Request:
    fields = {"service": service, "client_id": CLIENT_ID, "scope": " ".join(scopes)}
    if given.identity_token:
        fields |= {"grant_type": "refresh_token", "refresh_token": given.identity_token}
    else:
        fields |= {
            "grant_type": "password",
            "username": given.username,
            "password": given.password,
        }
    body = urlencode(fields).encode()
    headers = {"Content-Type": "application/x-www-form-urlencoded"}
    return Request(method="POST", url=realm, headers=headers, body=lambda: body, is_followed=False)


def _by_get(
    realm: URL, given: Credentials, service: str, scopes: Sequence[str], *, is_login: bool
) -> Request:
    query = [("service", service)] if service else []
    query += [("scope", scope) for scope in scopes]
    if given.username:
        query.append(("account", given.username))
    if is_login:
        query += [("client_id", CLIENT_ID), ("offline_token", "true")]
    secret = replace(given, password=given.password or given.identity_token)
    header = basic(secret) if given else ""
    return Request(
        url=realm.extend_query(query),
        private_headers={"Authorization": header} if header else {},
    )


def parse_token(body: bytes, now: float) -> Token:
    """Parses a token server's response.

    Raises:
        InvalidAnswerError: it holds no token.
    """
    try:
        raw = json.loads(body)
    except (ValueError, RecursionError):
        raw = None
    if not isinstance(raw, dict):
        raise InvalidAnswerError("invalid token server response: not a JSON object")
    token = raw.get("token") or raw.get("access_token")
    identity = raw.get("refresh_token") or ""
    if not _is_token(token):
        raise InvalidAnswerError("invalid token server response: no token")
    return Token(
        token=str(token),
        seconds=_seconds(raw, now),
        identity_token=identity if _is_token(identity) else "",
    )


def _is_token(text: object) -> bool:
    return (
        isinstance(text, str)
        and 0 < len(text) <= TOKEN_CHARACTERS_MAX
        and text.isascii()
        and text.isprintable()
        and " " not in text
    )


def _seconds(raw: dict[str, Any], now: float) -> float:
    """The remaining lifetime of a token."""
    reported = raw.get("expires_in")
    seconds = (
        float(reported)
        if isinstance(reported, (int, float)) and 0 < reported < TOKEN_SECONDS_MAX
        else 0.0
    )
    seconds = max(seconds, TOKEN_SECONDS_DEFAULT)
    try:
        issued = datetime.fromisoformat(str(raw.get("issued_at"))).timestamp()
    except (ValueError, OverflowError):
        return seconds
    age = now - issued
    return seconds - age if 0 < age < seconds else seconds
