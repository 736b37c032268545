"""Routers with public addresses, and a leader that keeps their records at a provider in memory."""

import asyncio
import random
from contextlib import asynccontextmanager, suppress
from dataclasses import replace

from common.features import SUPPORTED
from common.model.cluster import Cluster
from common.model.dns import DnsName
from common.model.routes import RouteHost
from manager.routes.dns.interfaces import Cause, DnsError, Record
from manager.routes.dns.record_loop import run_records
from manager.routes.dns.record_plan import record_type
from manager.routes.dns.zone_backoff import domains_of
from manager.routes.dns.zones import Zones
from manager.store.changes import Create, Delete, Update
from manager.store.store import MAX_CHANGES_PER_ENTRY, memory_store
from tests.support.dns_world import FakeDns, set_provider
from tests.support.routes import router
from tests.support.virtual_time import VirtualClock

ZONE, OTHER_ZONE = "shop.test", "blog.test"
A1, A2, A3 = ALL = ("192.0.2.1", "192.0.2.2", "192.0.2.3")
STRANGER = "198.51.100.9"


def public(name, addresses, **more):
    return router(name, labels={"swarmd.public-address": addresses}, **more)


def kept(host, *addresses, **more):
    """A name whose records are swarmd's."""
    fields = {"zone": ZONE, "owned": addresses, "addresses": addresses, **more}
    return DnsName(id=host, **fields)


def address_record(host, address, **more):
    return Record(record_type(address), host, address, **more)


class AddressDns(FakeDns):
    """Its name servers apply wildcards, and its writes stop at a refused name or arrive late."""

    def __init__(self, clock):
        super().__init__(clock, ZONE, OTHER_ZONE, foreign=["other.test"])
        self.refused, self.hanging, self.late = set(), set(), None
        """Names; zones; and a list that takes the writes, each of which then times out."""
        self.read_names = []
        self.on_write = lambda add, remove: None

    async def read(self, account, zone, names):
        self.read_names += names
        if zone in self.hanging:
            await self.clock.sleep(90)
            raise DnsError("timed out")
        found = await super().read(account, zone, set(names))
        return [one for one in found if one.type != "MX"]

    async def write(self, account, zone, add, remove):
        if self.late is not None:
            self.late.append((zone, add, remove))
            raise DnsError("timed out")
        both = [*add, *remove]
        if bad := [at for at, one in enumerate(both) if one.name in self.refused]:
            self._apply(zone, add[: bad[0]], both[len(add) : bad[0]])
            raise DnsError(f"{both[bad[0]].name} is refused", Cause.REFUSED)
        await super().write(account, zone, add, remove)

    def land(self):
        late, self.late = self.late or (), None
        for write in late:
            self._apply(*write)

    def _apply(self, zone, add, remove):
        self.on_write(add, remove)
        for record in add:
            if record._replace(is_proxied=not record.is_proxied) not in self.records[zone]:
                self.records[zone].add(record)
        self.records[zone] -= set(remove)
        self.writes.append((self.clock.now(), zone, tuple(add), tuple(remove)))

    async def lacking(self, zone, record):
        if self.writes and self.clock.now() < self.writes[-1][0] + self.propagation_seconds:
            return [f"ns1.{zone}"]
        if not any(record.name in domains_of(one.name) for one in self.records[zone]):
            record = record._replace(name="*." + record.name.partition(".")[2])
        return [] if record in self.records[zone] else [f"ns1.{zone}"]


class Site:
    """Three routers. Nothing but the records' loop runs, so the tests write nodes and host names."""

    def __init__(self):
        self.clock = VirtualClock()
        self.store = memory_store(self.clock, random.Random(1))
        self.state, self.dns = self.store.state, AddressDns(self.clock)
        self._leader = None

    async def elect(self):
        await self.stop()
        store = await self.store.begin_epoch()
        zones = Zones(store, self.clock, self.dns)
        self._leader = asyncio.get_running_loop().create_task(
            run_records(store, self.clock, zones, self.dns)
        )

    async def stop(self):
        if self._leader is not None:
            self._leader.cancel()
            with suppress(asyncio.CancelledError):
                await self._leader

    async def add(self, *objects):
        for at in range(0, len(objects), MAX_CHANGES_PER_ENTRY):
            await self.store.propose(
                [Create(object=one) for one in objects[at : at + MAX_CHANGES_PER_ENTRY]]
            )

    async def route(self, *hosts, seconds=10):
        await self.add(*(RouteHost(id=one) for one in hosts))
        await asyncio.sleep(seconds)

    async def unroute(self, host):
        await self.store.propose([Delete(table="route_host", id=host)])

    async def set_state(self, node_id, state, seconds=0):
        node = self.state.nodes[node_id]
        await self.update(replace(node, status=replace(node.status, state=state)))
        await asyncio.sleep(seconds)

    async def update(self, item):
        await self.store.propose([Update(object=item)])

    def addresses(self, host):
        return tuple(self.dns.values(host, "A", "AAAA"))


@asynccontextmanager
async def site():
    made = Site()
    routers = (public(f"n{number}", one) for number, one in enumerate(ALL, 1))
    await made.add(Cluster(id="c", features=SUPPORTED), *routers)
    await set_provider(made.store, manages_records=True)
    await made.elect()
    try:
        yield made
    finally:
        await made.stop()
