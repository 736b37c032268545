"""The connections of the API port: whose they are, and their limits."""

import asyncio
import hashlib
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Final

from aiohttp import web

from common.cache import BoundedCache
from common.model.access import Rights
from common.pki.identity import credential_id_in
from manager.cluster.rate_limit import TokenBucket

CONNECTIONS_PER_CREDENTIAL_MAX: Final = 64
CONNECTIONS_PER_ADDRESS_MAX: Final = 16
"""Connections without a valid credential."""
ANONYMOUS_CONNECTIONS_MAX: Final = 256
REFUSED_CONNECTIONS_MAX: Final = 8
"""Connections over a limit that are kept for an error message; further ones are closed at once."""
REQUESTS_BURST: Final = 2000
REQUESTS_PER_SECOND: Final = 200.0
ANONYMOUS_REQUESTS_BURST: Final = 60
ANONYMOUS_REQUESTS_PER_SECOND: Final = 5.0
BUCKETS_MAX: Final = 8192
JSON_BODY_SECONDS_MAX: Final = 30.0
UPLOAD_WINDOW_SECONDS: Final = 120.0
UPLOAD_WINDOW_BYTES_MIN: Final = 64 * 1024
"""Any other body must grow by this in each window, unless the server has stopped reading."""


@dataclass(slots=True, kw_only=True)
class Connection:
    """One connection, and its current request."""

    transport: asyncio.Transport
    address: str
    opened_at: float
    credential_id: str = ""
    """Empty if it has no certificate, or that of a node."""
    fingerprint: bytes = b""
    has_own_limits: bool = False
    """Its credential was valid. Certificates outlive their credentials, and each login leaves one behind."""
    is_over_limit: bool = False
    is_authenticated: bool = False
    """A request of it has been accepted."""
    rights: Rights = field(default_factory=Rights)
    """Those with which its latest request was accepted."""
    request: web.Request | None = None
    window_started_at: float = 0.0
    window_start_bytes: int = 0

    @property
    def holder(self) -> bytes | str:
        """What its limits are counted by."""
        return self.fingerprint if self.has_own_limits else self.address

    def begin(self, request: web.Request, now: float) -> None:
        """Starts to time the body of a request."""
        self.request, self.window_started_at, self.window_start_bytes = request, now, 0

    def is_body_too_slow(self, now: float) -> bool:
        """Whether the client takes too long to send the body of its request."""
        if self.request is None or self.request.content.is_eof():
            return False
        received = self.request.content.total_bytes
        is_json = self.request.content_type == "application/json"
        has_grown = received - self.window_start_bytes >= UPLOAD_WINDOW_BYTES_MIN
        if not self.transport.is_reading() or (has_grown and not is_json):
            self.window_started_at, self.window_start_bytes = now, received
        return now - self.window_started_at > (
            JSON_BODY_SECONDS_MAX if is_json else UPLOAD_WINDOW_SECONDS
        )


class Connections:
    """All connections of the port, by aiohttp's protocol, which drops its transport when the connection ends."""

    def __init__(self, is_valid: Callable[[Connection], bool]) -> None:
        self._is_valid = is_valid
        self._open: dict[web.RequestHandler, Connection] = {}
        self._counts: Counter[bytes | str] = Counter()
        self._anonymous = 0
        self._buckets = BoundedCache[bytes | str, TokenBucket](BUCKETS_MAX)

    def __bool__(self) -> bool:
        return bool(self._open)

    def live(self) -> list[Connection]:
        """The open connections; forgets the closed ones."""
        self._forget_closed()
        return list(self._open.values())

    def _forget_closed(self) -> None:
        for protocol in [one for one in self._open if one.transport is None]:
            self._count(self._open.pop(protocol), -1)

    def closable(self) -> Iterator[Connection]:
        """The connections that are not closing yet: asyncio's TLS transport is unusable after a second ``close``."""
        return (one for one in self.live() if not one.transport.is_closing())

    def of(self, protocol: web.RequestHandler, now: float) -> Connection | None:
        """The connection, which is counted when it is first seen; None if it is closed, or has to be."""
        transport = protocol.transport
        if transport is None or transport.is_closing():
            return None
        if (known := self._open.get(protocol)) is not None:
            return known
        connection = _identified(transport, now)
        connection.has_own_limits = self._is_valid(connection)
        if self._surplus(connection) >= 0:
            self._forget_closed()  # aiohttp does not report them, so they are still counted
        surplus = self._surplus(connection)
        if surplus >= REFUSED_CONNECTIONS_MAX:
            return None
        connection.is_over_limit = surplus >= 0
        self._open[protocol] = connection
        self._count(connection, 1)
        return connection

    def accept(self, connection: Connection) -> None:
        """Notes that a request was authenticated. A follower may not have known the credential before."""
        connection.is_authenticated = True
        if not connection.has_own_limits and any(one is connection for one in self.live()):
            self._count(connection, -1)
            connection.has_own_limits = True
            self._count(connection, 1)

    def _count(self, connection: Connection, step: int) -> None:
        self._anonymous += 0 if connection.has_own_limits else step
        self._counts[connection.holder] += step
        if not self._counts[connection.holder]:
            del self._counts[connection.holder]

    def delay(self, connection: Connection, now: float) -> float:
        """How long a request must wait to keep the rate: Docker's clients do not retry a refused one."""
        holder = connection.holder
        bucket = self._buckets.use(holder)
        if bucket is None:
            bucket = self._buckets[holder] = (
                TokenBucket(REQUESTS_BURST, REQUESTS_PER_SECOND)
                if connection.has_own_limits
                else TokenBucket(ANONYMOUS_REQUESTS_BURST, ANONYMOUS_REQUESTS_PER_SECOND)
            )
        return bucket.reserve(1, now)

    def _surplus(self, new: Connection) -> int:
        """By how many the counted connections exceed the limits of a new one; negative if there is room."""
        own = self._counts[new.holder]
        if new.has_own_limits:
            return own - CONNECTIONS_PER_CREDENTIAL_MAX
        return max(own - CONNECTIONS_PER_ADDRESS_MAX, self._anonymous - ANONYMOUS_CONNECTIONS_MAX)


def _identified(transport: asyncio.Transport, now: float) -> Connection:
    peer = transport.get_extra_info("peername")
    connection = Connection(transport=transport, address=peer[0] if peer else "", opened_at=now)
    tls = transport.get_extra_info("ssl_object")
    if certificate := tls.getpeercert():
        connection.credential_id = credential_id_in(certificate)
        connection.fingerprint = hashlib.sha256(tls.getpeercert(binary_form=True)).digest()
    return connection
