"""The DNS work of one leader. Loaded once a provider is set, or has left something behind."""

import asyncio
from typing import Never

from common.system.clock import Clock
from manager.routes.dns.challenges import Challenges
from manager.routes.dns.interfaces import NameServers, Provider
from manager.routes.dns.zones import Zones
from manager.store.decision import NewId
from manager.store.store import Store


class Dns:
    """Challenges and address records share ``zones``, and so its backoff."""

    def __init__(
        self,
        store: Store,
        clock: Clock,
        new_id: NewId,
        provider: Provider,
        name_servers: NameServers,
    ) -> None:
        self._store, self._clock = store, clock
        self.zones, self.name_servers = Zones(store, clock, provider), name_servers
        self.challenges = Challenges(store, clock, new_id, self.zones, name_servers)

    async def run(self) -> Never:
        """Runs until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self.zones.run())
            group.create_task(self.challenges.cleanup.run())
        raise AssertionError("they run until they are cancelled")
