"""Fetches and caches the signing keys (JWKS) of the issuers that trust rules name."""

import asyncio
import json
import logging
import math
import ssl
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Any, Final

import aiohttp
import jwt
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey
from yarl import URL

from common.errors import InvalidInputError, UnauthorizedError, UnavailableError
from common.model.access import TrustSpec
from common.network.http_proxy import proxy_for
from common.pki.web_tls import client_context
from common.system.clock import Clock
from manager.security.access.identity_token import ALGORITHM

FETCH_SECONDS_MAX: Final = 8.0
"""For both documents. The API port closes an anonymous connection after 20 s."""
DOCUMENT_BYTES_MAX: Final = 256 * 1024
KEYS_MAX: Final = 64
KEY_BITS: Final = range(2048, 8193)
RELOAD_PAUSE_SECONDS: Final = 60.0
RETRY_PAUSE_SECONDS: Final = 10.0
"""After a failure."""
FRESH_SECONDS: Final = 600.0
"""Older keys are reloaded before use, so a key that the issuer has withdrawn stops working."""
STALE_SECONDS_MAX: Final = 24 * 3600.0
"""How long keys are used while they cannot be reloaded."""

log = logging.getLogger(__name__)


class _FetchError(Exception):
    """Its text is shown to anonymous clients: it quotes neither a response nor a proxy's address."""


@dataclass(slots=True)
class _KeySet:
    keys: Mapping[str, RSAPublicKey] = field(default_factory=dict)
    loaded_at: float = -math.inf
    next_fetch_at: float = -math.inf
    error: str = ""
    """Of the last fetch."""
    fetching: asyncio.Lock = field(default_factory=asyncio.Lock)


class IssuerKeys:
    """One manager's cache. Rules share keys only if they have the same issuer and the same CA."""

    def __init__(self, clock: Clock, fetch_seconds: float = FETCH_SECONDS_MAX) -> None:
        self._clock, self._fetch_seconds = clock, fetch_seconds
        self._sets: dict[tuple[str, str], _KeySet] = {}

    def retain(self, specs: Iterable[TrustSpec]) -> None:
        """Forgets the issuers that none of these rules names."""
        used = {(spec.issuer, spec.issuer_ca) for spec in specs}
        self._sets = {source: keys for source, keys in self._sets.items() if source in used}

    async def key(self, spec: TrustSpec, key_id: str) -> RSAPublicKey:
        """A key of the rule's issuer.

        Raises:
            UnauthorizedError: the issuer has no such key.
            UnavailableError: its keys cannot be fetched.
        """
        cached = self._sets.setdefault((spec.issuer, spec.issuer_ca), _KeySet())
        if key_id not in cached.keys or self._age(cached) > FRESH_SECONDS:
            # Shielded: a client that disconnects must neither abort a fetch nor escape the pause.
            await asyncio.shield(self._reload(spec, cached))
        if key_id in cached.keys and self._age(cached) <= STALE_SECONDS_MAX:
            return cached.keys[key_id]
        if cached.error:
            raise UnavailableError(
                f"cannot fetch the signing keys of {spec.issuer}: {cached.error}",
                hint="managers must be able to reach the issuer; their log has details",
            )
        raise UnauthorizedError(
            f"the identity token is not signed with a key of {spec.issuer}",
            hint="if the issuer has just rotated its keys, try again in a minute",
        )

    def _age(self, cached: _KeySet) -> float:
        return self._clock.monotonic() - cached.loaded_at

    async def _reload(self, spec: TrustSpec, cached: _KeySet) -> None:
        async with cached.fetching:
            if self._clock.monotonic() < cached.next_fetch_at:
                return
            try:
                async with asyncio.timeout(self._fetch_seconds):
                    cached.keys = await _fetch_keys(spec)
            except (_FetchError, aiohttp.ClientError, OSError, ValueError) as error:
                cached.error, pause = _reason(error), RETRY_PAUSE_SECONDS
                detail = error if isinstance(error, aiohttp.ClientConnectorError) else cached.error
                log.warning("cannot fetch the signing keys of %s: %s", spec.issuer, detail)
            else:
                cached.error, pause = "", RELOAD_PAUSE_SECONDS
                cached.loaded_at = self._clock.monotonic()
            cached.next_fetch_at = self._clock.monotonic() + pause


def tls_context(ca: str) -> ssl.SSLContext:
    """Trusts these PEM certificates, or without any, the system's roots.

    Raises:
        InvalidInputError: they are invalid.
    """
    try:
        return client_context(cadata=ca or None)
    except (ssl.SSLError, ValueError, TypeError):
        raise InvalidInputError("the issuer's CA is not a PEM certificate") from None


async def _fetch_keys(spec: TrustSpec) -> dict[str, RSAPublicKey]:
    issuer = URL(spec.issuer)
    async with aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(ssl=await asyncio.to_thread(tls_context, spec.issuer_ca)),
        proxy=proxy_for(issuer),
        headers={"Accept": "application/json", "Accept-Encoding": "identity"},
        auto_decompress=False,
    ) as session:
        discovery = await _document(session, issuer / ".well-known/openid-configuration")
        if discovery.get("issuer") != spec.issuer:
            raise _FetchError("its discovery document names another issuer")
        location = URL(str(discovery.get("jwks_uri")))
        if _origin(location) != _origin(issuer):
            raise _FetchError("its jwks_uri is not on the issuer's own host and port")
        listed = (await _document(session, location)).get("keys")
    if not isinstance(listed, list) or len(listed) > KEYS_MAX:
        raise _FetchError(f"its key set is not a list of at most {KEYS_MAX} keys")
    return {one["kid"]: key for one in listed if (key := _signing_key(one)) is not None}


def _origin(url: URL) -> tuple[str, str | None, int | None]:
    return url.scheme, url.host, url.port


async def _document(session: aiohttp.ClientSession, url: URL) -> dict[str, Any]:
    body = bytearray()
    async with session.get(url, allow_redirects=False) as response:
        if response.status != HTTPStatus.OK:
            raise _FetchError(f"it responded with status {response.status}")
        async for piece in response.content.iter_any():
            body += piece
            if len(body) > DOCUMENT_BYTES_MAX:
                raise _FetchError("its response is too large")
    try:
        document = json.loads(body)
    except (ValueError, RecursionError):
        document = None
    if not isinstance(document, dict):
        raise _FetchError("its response is not a JSON object")
    return document


def _signing_key(jwk: object) -> RSAPublicKey | None:
    """None for an entry that is malformed, weak, or meant for another use."""
    match jwk:
        case {"kty": "RSA", "kid": str(), "n": str(modulus), "e": str(exponent), **rest} if (
            rest.get("use", "sig") == "sig" and rest.get("alg", ALGORITHM) == ALGORITHM
        ):
            try:
                key = jwt.PyJWK({"kty": "RSA", "n": modulus, "e": exponent}, ALGORITHM).key
            except (jwt.PyJWTError, ValueError):
                return None
            return key if isinstance(key, RSAPublicKey) and key.key_size in KEY_BITS else None
    return None


def _reason(error: Exception) -> str:
    match error:
        case _FetchError():
            return str(error)
        case TimeoutError():
            return "timed out"
        case aiohttp.ClientConnectorCertificateError():
            return "certificate verification failed"
        case aiohttp.ClientHttpProxyError():
            return f"the proxy responded with status {error.status}"
        case OSError():
            return "the connection failed"
        case _:
            return "its response is invalid"
