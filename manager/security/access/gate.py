"""Authenticates each request on the API port, and closes connections whose credential or grants have ended."""

import asyncio
import math
import re
from collections.abc import Callable, Container
from contextlib import suppress
from typing import Final, Never

from aiohttp import web
from aiohttp.typedefs import Handler, Middleware

from common.access.caller import Caller
from common.access.permissions import CALLER, CLAIMED_NAME, IS_UP_TO_DATE
from common.errors import TooManyRequestsError, UnauthorizedError, UnavailableError
from common.model.access import Credential
from common.model.engine_json import rfc3339
from common.model.shared import cached_by_identity
from common.system.clock import Clock
from manager.security.access.connections import Connection, Connections
from manager.security.access.credentials import CredentialState, credential_state
from manager.security.policy.ownership import with_rehearsals
from manager.security.policy.scope import on_node
from manager.store.store import Store

SWEEP_SECONDS: Final = 0.25
CONFIRM_SECONDS: Final = 0.5
"""How long a leader relies on a confirmation by the quorum; also the pause between confirmations for streams."""
UNCONFIRMED_SECONDS_MAX: Final = 15.0
"""How long streams stay open on a manager that cannot learn of revocations. An election takes less."""
UNAUTHENTICATED_SECONDS_MAX: Final = 20.0
"""The lifetime of a connection on which no credential has been accepted."""
_OF_THE_CLUSTER: Final = re.compile(
    r"(/v\d+\.\d+)?/(_ping|version|services|tasks|nodes|secrets|configs|swarmd/(services|stacks|releases|clones))(/|$)"
)
"""Paths that never need a ``NodeScope``."""


class Gate:
    """The middleware of the API port. ``run`` must run while the port is open."""

    def __init__(self, store: Store, leads: Callable[[], bool], node_id: str, clock: Clock) -> None:
        self._store, self._leads, self._node_id, self._clock = store, leads, node_id, clock
        self._connections = Connections(self._is_valid)
        self._confirmed_at = -math.inf
        """The state holds everything that was committed before this time."""
        self._has_connections = asyncio.Event()

    def admit(self, transport: asyncio.Transport) -> bool:
        """Counts a connection after its handshake; False if it is to be closed."""
        protocol = None if transport.is_closing() else transport.get_protocol()
        if not isinstance(protocol, web.RequestHandler):
            return protocol is not None  # its first request has hijacked it, and has been counted
        return self._connection(protocol) is not None

    def middleware(self, anonymous: Container[tuple[str, str]]) -> Middleware:
        """``anonymous`` are method and path of the endpoints that need no credential."""

        @web.middleware
        async def gate(request: web.Request, handler: Handler) -> web.StreamResponse:
            connection = self._connection(request.protocol)
            if connection is None or connection.is_over_limit:
                raise TooManyRequestsError(
                    "too many open connections from this client", hint="close some and try again"
                )
            now = self._clock.monotonic()
            connection.begin(request, now)
            try:
                if delay := self._connections.delay(connection, now):
                    await self._clock.sleep(delay)
                resource = request.match_info.route.resource
                if resource is None or (request.method, resource.canonical) not in anonymous:
                    request[CALLER] = await self._authenticate(request, connection)
                return await handler(request)
            finally:
                connection.request = None

        return gate

    async def run(self) -> Never:
        """Checks the open connections until cancelled, and then closes them."""
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._confirm_for_streams())
                while True:
                    await self._has_connections.wait()
                    await self._clock.sleep(SWEEP_SECONDS)
                    self._sweep()
        finally:
            for connection in self._connections.closable():
                connection.transport.abort()
        raise AssertionError("it runs until it is cancelled")

    def _connection(self, protocol: web.RequestHandler) -> Connection | None:
        self._has_connections.set()
        return self._connections.of(protocol, self._clock.monotonic())

    async def _authenticate(self, request: web.Request, connection: Connection) -> Caller:
        if not connection.credential_id:
            raise UnauthorizedError(
                "a node's certificate is not a credential"
                if connection.fingerprint
                else "this request needs a credential",
                hint="ask an administrator to create one with `swarmctl access create`",
            )
        is_recent = self._clock.monotonic() - self._confirmed_at < CONFIRM_SECONDS
        if not (is_recent and self._leads()):
            await self._confirm()
            request[IS_UP_TO_DATE] = True
        state = self._store.state
        if (known := state.credentials.get(connection.credential_id)) is not None:
            request[CLAIMED_NAME] = known.name
        credential = self._valid_credential(connection)
        self._connections.accept(connection)
        connection.rights = credential.rights
        caller = _caller(credential)
        if not caller.is_confined:
            return caller
        if _OF_THE_CLUSTER.match(request.path):
            return with_rehearsals(state, caller)
        return on_node(state, caller, self._node_id)

    def _is_valid(self, connection: Connection) -> bool:
        try:
            self._valid_credential(connection)
        except UnauthorizedError:
            return False
        return True

    def _valid_credential(self, connection: Connection) -> Credential:
        state = self._store.state
        credential, cluster = state.credentials.get(connection.credential_id), state.cluster()
        if credential is None or cluster is None:
            raise UnauthorizedError("this credential has expired or was revoked")
        name = credential.name
        if credential.fingerprint != connection.fingerprint:
            raise UnauthorizedError(f"credential {name} was renewed", hint="use its new file")
        found = credential_state(credential, cluster.root_ca, self._clock.now())
        if found is CredentialState.ACTIVE:
            return credential
        renew = f"ask an administrator to renew it with `swarmctl access renew {name}`"
        hint = "log in again" if credential.trust_rule_id else renew
        match found:
            case CredentialState.REVOKED:
                raise UnauthorizedError(f"credential {name} was revoked")
            case CredentialState.EXPIRED:
                expiry = rfc3339(int(credential.expires_at))
                raise UnauthorizedError(f"credential {name} expired at {expiry}", hint=hint)
            case CredentialState.UNTRUSTED:
                raise UnauthorizedError(
                    f"credential {name} was issued before the root CA was rotated", hint=hint
                )

    async def _confirm(self) -> None:
        started_at = self._clock.monotonic()
        await self._store.up_to_date()
        self._confirmed_at = max(self._confirmed_at, started_at)

    async def _confirm_for_streams(self) -> Never:
        while True:
            await self._has_connections.wait()
            await self._clock.sleep(CONFIRM_SECONDS)
            if any(one.is_authenticated and one.request for one in self._connections.live()):
                with suppress(UnavailableError):  # the sweep closes the streams if this lasts
                    await self._confirm()

    def _sweep(self) -> None:
        now = self._clock.monotonic()
        for connection in self._connections.closable():
            if self._must_close(connection, now):
                connection.transport.abort()
        if not self._connections:
            self._has_connections.clear()

    def _has_lost_a_grant(self, connection: Connection) -> bool:
        """A stream is authorized only when it starts, and it is not known which grants it relies on."""
        held = self._store.state.credentials[connection.credential_id].rights
        if held is (used := connection.rights):
            return False
        return not set(used.stacks).issubset(held.stacks) or any(
            not set(values).issubset(held.grants.get(kind, ()))
            for kind, values in used.grants.items()
        )

    def _must_close(self, connection: Connection, now: float) -> bool:
        if not connection.is_authenticated:
            return now - connection.opened_at > UNAUTHENTICATED_SECONDS_MAX
        if not self._is_valid(connection) or self._has_lost_a_grant(connection):
            return True
        request = connection.request
        is_accepted = request is not None and CALLER in request
        if is_accepted and now - self._confirmed_at > UNCONFIRMED_SECONDS_MAX:
            return True
        return connection.is_body_too_slow(now)


@cached_by_identity
def _caller(credential: Credential) -> Caller:
    return Caller(
        rights=credential.rights,
        name=credential.name,
        credential_id=credential.id,
        claims=credential.claims,
    )
