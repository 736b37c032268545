"""Removes the TXT record of every stored challenge that no order of this leader holds."""

import asyncio
import logging
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Final, Never

from common.aio.backoff import backoff_seconds
from common.aio.doorbell import Doorbell
from common.errors import SwarmdError
from common.model.dns import DnsChallenge
from common.model.routes import Routing
from common.system.clock import Clock
from manager.routes.dns.interfaces import DnsError, Record
from manager.routes.dns.wildcard_copies import awaited_copies, unneeded_copies
from manager.routes.dns.zones import Zones
from manager.routes.routers import routing_of
from manager.store.changes import Delete, Update
from manager.store.store import Store
from manager.store.watch import WatchLaggedError

LATE_WRITE_SECONDS: Final = 600.0
"""A write without a response may take effect until then, so its record is removed once more."""
RETRY_SECONDS: Final = (5.0, 3600.0)
FAILURES_MAX: Final = 34
"""They take about a day."""
log = logging.getLogger("swarmd.dns")


def record_of(challenge: DnsChallenge) -> Record:
    """Other values of its name belong to other orders, or to other clients."""
    return Record("TXT", challenge.name, challenge.value)


class Cleanup:
    """The only remover, so the end of an order, a leader change and a restore all take the same path."""

    def __init__(self, store: Store, clock: Clock, zones: Zones) -> None:
        self._store, self._clock, self._zones = store, clock, zones
        self._doorbell = Doorbell(clock)
        self._held: dict[str, Record] = {}
        self._written: set[str] = set()
        """The challenges whose write the provider has confirmed."""
        self._due_at: dict[str, float] = {}
        """In monotonic time. A new leader, or new settings, try at once."""

    @contextmanager
    def held(self, challenge: DnsChallenge) -> Iterator[None]:
        """Keeps its record. Enter before the challenge is stored."""
        self._held[challenge.id] = record_of(challenge)
        try:
            yield
        finally:
            del self._held[challenge.id]
            self._doorbell.ring()

    def note_written(self, challenge: DnsChallenge) -> None:
        """One removal is enough for it."""
        self._written.add(challenge.id)

    async def run(self) -> Never:
        """Runs until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._watch())
            group.create_task(self._work())
        raise AssertionError("they run until they are cancelled")

    async def _watch(self) -> Never:
        state = self._store.state
        async with self._store.watch(Routing, DnsChallenge) as watch:
            while True:
                settings = routing_of(state).dns
                with suppress(WatchLaggedError):
                    await watch.take()
                if routing_of(state).dns != settings:
                    self._due_at.clear()
                self._doorbell.ring()

    async def _work(self) -> Never:
        while True:
            # A CA may repeat a pending challenge, so an order can need the record of an earlier one.
            stored, held = self._store.state.dns_challenges.values(), set(self._held.values())
            free = (one for one in stored if record_of(one) not in held)
            first = min(free, key=lambda one: self._due_at.get(one.id, 0.0), default=None)
            if first is None:
                await self._doorbell.wait()
            elif (seconds := self._due_at.get(first.id, 0.0) - self._clock.monotonic()) > 0:
                await self._doorbell.wait(seconds)
            else:
                try:
                    await self._remove(first)
                except SwarmdError as error:
                    log.warning("the removal of %s will be retried: %s", first.name, error)
                    await self._clock.sleep(RETRY_SECONDS[0])

    async def _remove(self, challenge: DnsChallenge) -> None:
        late_seconds = challenge.written_at + LATE_WRITE_SECONDS - self._clock.now()
        is_last = challenge.id in self._written or late_seconds <= 0
        try:
            if routing_of(self._store.state).dns.provider != challenge.provider:
                reason = f"{challenge.provider} is no longer the DNS provider"
                await self._failed(challenge, reason, 0.0)
                return
            await self._zones.write(challenge.zone, [], [record_of(challenge)])
            if is_last and (copies := unneeded_copies(self._store.state, challenge)):
                await self._zones.write(challenge.zone, [], copies)
            elif not is_last and (copies := awaited_copies(self._store.state, challenge)):
                await self._zones.write(challenge.zone, copies, [])
        except DnsError as error:
            await self._failed(challenge, str(error), error.retry_seconds)
            return
        if is_last:
            await self._forget(challenge)
            return
        self._due_at[challenge.id] = self._clock.monotonic() + min(late_seconds, LATE_WRITE_SECONDS)
        if (removed := replace(challenge, error="", is_removed=True)) != challenge:
            await self._store.propose([Update(object=removed)])

    async def _failed(self, challenge: DnsChallenge, reason: str, retry_seconds: float) -> None:
        if challenge.failures >= FAILURES_MAX:
            if challenge.remains:
                log.warning("giving up on %s, remove it by hand: %r", challenge.remains, reason)
            await self._forget(challenge)
            return
        seconds = max(backoff_seconds(*RETRY_SECONDS, challenge.failures), retry_seconds)
        self._due_at[challenge.id] = self._clock.monotonic() + seconds
        failed = replace(challenge, failures=challenge.failures + 1, error=reason)
        await self._store.propose([Update(object=failed)])

    async def _forget(self, challenge: DnsChallenge) -> None:
        await self._store.propose([Delete(table="dns_challenge", id=challenge.id)])
        self._written.discard(challenge.id)
        self._due_at.pop(challenge.id, None)
