"""Runs a manager's notifier while the swarm has a webhook; until then nothing of it is loaded."""

import random  # noqa: TID251 - only named as a type
from contextlib import suppress
from typing import Never

from common.ids import id_source
from common.model.webhook import Webhook
from common.system.clock import Clock
from manager.node import Manager
from manager.store.watch import WatchLaggedError


async def follow_webhook(manager: Manager, node_id: str, clock: Clock, rng: random.Random) -> Never:
    """Runs until cancelled."""
    while True:
        async with manager.store.watch(Webhook) as watch:
            while not manager.store.state.webhooks:
                with suppress(WatchLaggedError):
                    await watch.take()
        from manager.status.webhook.delivery import deliver  # noqa: PLC0415 - only with a webhook
        from manager.status.webhook.notifier import Notifier, NotifierDependencies  # noqa: PLC0415

        deps = NotifierDependencies(
            store=manager.store,
            node_id=node_id,
            managers=manager.managers,
            leads=lambda: manager.leads,
            deliver=deliver,
            clock=clock,
            new_id=id_source(rng),
        )
        await Notifier(deps).run()
