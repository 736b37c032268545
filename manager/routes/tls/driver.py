"""Starts the certificate loops while this manager leads. It loads them with the first route or DNS provider."""

from contextlib import suppress
from typing import Never

from common.model.routes import RouteHost, Routing
from common.system.clock import Clock
from manager.routes.routers import uses_dns
from manager.store.confirmation import Confirmations
from manager.store.decision import NewId
from manager.store.store import Store
from manager.store.watch import WatchLaggedError


async def drive_certificates(
    store: Store, clock: Clock, new_id: NewId, confirmations: Confirmations
) -> Never:
    """Runs until cancelled."""
    state = store.state
    async with store.watch(RouteHost, Routing) as watch:
        while not (state.route_hosts or state.acme_orders or uses_dns(state)):
            with suppress(WatchLaggedError):
                await watch.take()
    from manager.routes.tls.loop import run_certificates  # noqa: PLC0415 - only with routes

    await run_certificates(store, clock, new_id, confirmations)
