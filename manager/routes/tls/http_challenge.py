"""Solves HTTP-01 challenges: the token is stored in its host while the order runs, and routers answer it."""

import logging
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from common.errors import StaleVersionError, SwarmdError
from common.features import PROTECTION, is_enabled
from common.model.routes import RouteHost
from manager.routes.tls.challenges import Challenge, Solver
from manager.routes.tls.errors import AcmeError
from manager.store.changes import Update
from manager.store.confirmation import Confirmations
from manager.store.decision import Decision, NewId
from manager.store.state import State
from manager.store.store import Store
from manager.store.watch import Changed

CONFIRM_SECONDS_MAX: Final = 10.0
"""Then the order continues: the name may not lead to the node that is silent."""
STORE_ATTEMPTS_MAX: Final = 10
IN_USE_SECONDS: Final = 5.0
"""How often a stored token is compared with those in use."""
log = logging.getLogger("swarmd.certificates")


@dataclass(frozen=True, slots=True)
class _HttpSolver:
    published: Callable[[Challenge], AbstractAsyncContextManager[None]]
    type: str = "http-01"


class HttpChallenges:
    """The tokens of one leader. As a control loop it removes all others, whichever way their order has ended."""

    name = "HTTP-01 tokens"
    settle_seconds = 0.0
    kinds = (RouteHost,)

    def __init__(self, store: Store, confirmations: Confirmations) -> None:
        self._store, self._confirmations = store, confirmations
        self._in_use: dict[str, str] = {}
        """By host name."""

    def solver(self, name: str) -> Solver:
        """For an order of this host name."""
        return _HttpSolver(partial(self._published, name))

    @asynccontextmanager
    async def _published(self, name: str, challenge: Challenge) -> AsyncIterator[None]:
        self._in_use[name] = challenge.token
        try:
            # Without the feature, routers answer every token.
            if is_enabled(self._store.state.cluster(), PROTECTION):
                await self._send(name, challenge.token)
            yield
        finally:
            del self._in_use[name]

    async def _send(self, name: str, token: str) -> None:
        state = self._store.state
        try:
            await self._save(name, token)
            services = [one.id for one in state.services_with_host(name)]
            silent = await self._confirmations.unconfirmed(
                services, state.index, seconds=CONFIRM_SECONDS_MAX
            )
        except SwarmdError as error:
            raise AcmeError(f"cannot send the challenge to the routers: {error.message}") from None
        if silent:
            names = ", ".join(silent.names)
            log.warning("the challenge of %s may not have reached these nodes: %s", name, names)

    async def _save(self, name: str, token: str) -> None:
        for left in reversed(range(STORE_ATTEMPTS_MAX)):
            host = self._store.state.route_hosts.get(name)
            if host is None or host.released_at:
                raise AcmeError("its route was removed during the order")
            try:
                await self._store.propose([Update(object=replace(host, acme_token=token))])
            except StaleVersionError:
                if not left:
                    raise
            else:
                return

    def keys(self, state: State) -> Iterable[str]:
        """The names with a token."""
        return [name for name, host in state.route_hosts.items() if host.acme_token]

    def touched(self, state: State, changed: Changed) -> Iterable[str]:  # noqa: ARG002 - a Loop's
        """The host itself, if it has a token."""
        host = changed.new
        return (host.id,) if isinstance(host, RouteHost) and host.acme_token else ()

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:  # noqa: ARG002 - a Loop's
        """Removes the token of one host, unless an order of this leader uses it."""
        host = state.route_hosts.get(key)
        if host is None or not host.acme_token:
            return Decision()
        if host.acme_token == self._in_use.get(key):
            return Decision(look_again_at=now + IN_USE_SECONDS)
        return Decision(changes=(Update(object=replace(host, acme_token="")),))
