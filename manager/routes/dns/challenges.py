"""DNS-01 challenges (RFC 8555, section 8.4): finds where the TXT record of a name belongs, and writes it."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final, NamedTuple

from common.aio.backoff import doubling
from common.model.dns import DnsChallenge, WildcardCopy
from common.routes.hosts import WILDCARD
from common.system.clock import Clock
from common.text.wording import and_more
from manager.routes.acme_choice import DnsCheck, Zone
from manager.routes.dns.challenge_cleanup import Cleanup, record_of
from manager.routes.dns.interfaces import (
    Cause,
    DnsError,
    Location,
    NameServers,
    publication_seconds,
)
from manager.routes.dns.provider_list import traits_of
from manager.routes.dns.wildcard_copies import needed_copies, records_of, without_conflicts
from manager.routes.dns.zones import Zones
from manager.routes.routers import routing_of
from manager.store.changes import Create
from manager.store.decision import NewId
from manager.store.store import Store

PROPAGATION_SECONDS_MAX: Final = 3600.0
"""Some providers publish changes only every 10 to 30 minutes."""
POLL_SECONDS: Final = (0.5, 20.0)
"""The first and the longest pause between two queries to the name servers."""
CHALLENGES_MAX: Final = 1000
LOOKUPS_AT_ONCE: Final = 8


class Target(NamedTuple):
    """Where a TXT record belongs, and the records that must come with it."""

    at: Location
    copies: tuple[WildcardCopy, ...]


class Challenges:
    """One for each leader."""

    def __init__(
        self, store: Store, clock: Clock, new_id: NewId, zones: Zones, name_servers: NameServers
    ) -> None:
        self._store, self._clock, self._new_id = store, clock, new_id
        self._zones, self._name_servers = zones, name_servers
        self.cleanup = Cleanup(store, clock, zones)
        self._lookups = asyncio.Semaphore(LOOKUPS_AT_ONCE)

    async def locate(self, host: str) -> tuple[Target | None, DnsCheck]:
        """Where the record of a name can be written, or why it cannot. That costs nothing at the CA."""
        if len(self._store.state.dns_challenges) >= CHALLENGES_MAX:
            reason = f"cannot use DNS-01: {CHALLENGES_MAX} TXT records are waiting already"
            return None, DnsCheck(Zone.FAILING, reason)
        at, check = await self.find_zone(host)
        try:
            return (None, check) if at is None else await self._target(host, at)
        except DnsError as error:
            return None, _failure(error)

    async def find_zone(self, host: str) -> tuple[Location | None, DnsCheck]:
        """The part of ``locate`` that usually costs no request to the provider."""
        name = f"_acme-challenge.{host.removeprefix(WILDCARD)}"
        try:
            at = found = await self._name_servers.locate(name, follows_cname=True)
            if found is None or not await self._zones.has(found.zone):
                at = None if found and found.name == name else await self._unaliased(name)
        except DnsError as error:
            return None, _failure(error)
        if at is not None:
            return at, DnsCheck(Zone.USABLE)
        if found is None:
            return None, DnsCheck(Zone.FOREIGN, f"no DNS zone contains {name}")
        reason = f"the DNS provider has no zone {found.zone}, or refuses the credentials"
        if (zone := self._store.state.dns_zones.get(found.zone)) and zone.error:
            reason += f": {zone.error}"
        return None, DnsCheck(Zone.FOREIGN, reason)

    async def lacks_address(self, host: str) -> bool:
        """Whether the authoritative servers say so. A resolver would remember that answer."""
        try:
            at = await self._name_servers.locate(host, follows_cname=False)
            return at is not None and not await self._name_servers.resolves(at.zone, host)
        except DnsError:
            return False  # a firewall may allow only the resolver

    async def _target(self, host: str, at: Location) -> tuple[Target, DnsCheck]:
        state = self._store.state
        copies = await needed_copies(state, self._zones, self._name_servers, host, at)
        alias = next((one for one in copies if one.type == "CNAME"), None)
        if alias and not traits_of(routing_of(state).dns.provider).writes_cnames:
            raise DnsError(
                f"a TXT record would hide the wildcard CNAME record that answers for {alias.name}: "
                f"give {alias.name} a record of its own"
            )
        return Target(at, copies), DnsCheck(Zone.USABLE)

    async def _unaliased(self, name: str) -> Location | None:
        """The name itself, if its CNAME comes from a wildcard record: a record of its own overrides that."""
        own = await self._name_servers.locate(name, follows_cname=False)
        if own is None or not await self._zones.has(own.zone):
            return None
        records = await self._zones.read(own.zone, [name])
        return None if any(one.type == "CNAME" for one in records) else own

    @asynccontextmanager
    async def published(
        self, host: str, target: Target, value: str, on_written: Callable[[], None] = lambda: None
    ) -> AsyncIterator[None]:
        """Enters once all authoritative servers have the record, or raises ``DnsError``. ``Cleanup`` removes it."""
        at, copies = target.at, without_conflicts(self._store.state, target.copies)
        challenge = DnsChallenge(
            id=self._new_id(),
            host=host,
            zone=at.zone,
            name=at.name,
            value=value,
            written_at=self._clock.now(),
            provider=routing_of(self._store.state).dns.provider,
            copies=copies,
        )
        with self.cleanup.held(challenge):
            await self._store.propose([Create(object=challenge)])
            try:
                if copies:  # a write of its own, so that they are read back first
                    await self._zones.write(at.zone, records_of(copies), [])
                await self._zones.write(at.zone, [record_of(challenge)], [])
            except DnsError as error:
                reason = f"cannot write the TXT record {at.name}: {error}"
                raise DnsError(reason, error.cause) from error
            self.cleanup.note_written(challenge)
            on_written()
            await self._propagated(challenge)
            yield

    async def _propagated(self, challenge: DnsChallenge) -> None:
        """A first attempt ends once the record is overdue, if HTTP-01 may then have a turn."""
        seconds = publication_seconds(challenge.provider)
        host = self._store.state.route_hosts.get(challenge.host)
        if host and (host.id.startswith(WILDCARD) or host.is_dns_only or host.backoff.error):
            seconds = PROPAGATION_SECONDS_MAX
        ends = self._clock.monotonic() + seconds
        account = self._account()
        for pause in doubling(*POLL_SECONDS):
            if not (fault := await self._fault_of(challenge)):
                return
            reason = f"the TXT record {challenge.name} {fault}"
            if host and self._account() != account:  # a probe has no host, and no CA
                raise DnsError(f"the settings have changed, and {reason}")
            if self._clock.monotonic() + pause > ends:
                raise DnsError(f"after {seconds / 60:g} minutes, {reason}", fault.cause)
            await self._clock.sleep(pause)

    def _account(self) -> tuple[str, str, str]:
        """A user who corrects one of these must not wait for the rest of the hour."""
        routing = routing_of(self._store.state)
        return routing.dns.provider, routing.dns.secret_id, routing.acme.directory

    async def _fault_of(self, challenge: DnsChallenge) -> DnsError | None:
        try:
            async with self._lookups:
                servers = await self._name_servers.lacking(challenge.zone, record_of(challenge))
        except DnsError as error:
            return DnsError(f"cannot be looked up: {error}", Cause.LOOKUP)
        advice = f"are these the provider's name servers for {challenge.zone}?"
        return DnsError(f"is missing on {and_more(servers)}: {advice}") if servers else None


def _failure(error: DnsError) -> DnsCheck:
    return DnsCheck(Zone.FAILING, f"cannot use DNS-01: {error}")
