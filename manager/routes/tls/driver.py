"""Starts the certificate loops while this manager leads. Until a route exists it loads nothing else."""

from contextlib import suppress
from typing import Never

from common.model.routes import RouteHost
from common.system.clock import Clock
from manager.store.confirmation import Confirmations
from manager.store.decision import NewId
from manager.store.store import Store
from manager.store.watch import WatchLaggedError


async def drive_certificates(
    store: Store, clock: Clock, new_id: NewId, confirmations: Confirmations
) -> Never:
    """Runs until cancelled."""
    async with store.watch(RouteHost) as watch:
        while not (store.state.route_hosts or store.state.acme_orders):
            with suppress(WatchLaggedError):
                await watch.take()
    from manager.routes.tls.loop import run_certificates  # noqa: PLC0415 - only with routes

    await run_certificates(store, clock, new_id, confirmations)
