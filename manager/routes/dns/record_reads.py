"""Finds the zones and the records of names, for the leader's loop and for the plan that a user sees."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from enum import Enum, auto
from itertools import groupby
from typing import Final, NamedTuple

from common.aio.gather import gather_all
from common.model.dns import DnsName
from common.routes.hosts import WILDCARD
from common.system.clock import Clock
from manager.routes.dns.interfaces import Account, Cause, DnsError, NameServers, Provider, Record
from manager.routes.dns.record_names import answered_by, observed
from manager.routes.dns.record_plan import NameState, Planner, record_type
from manager.routes.dns.wildcard_copies import (
    copied,
    deciding_names,
    domains_below,
    is_hidden,
    is_owned,
    missing_parents,
)
from manager.routes.dns.zone_backoff import ERROR_CHARACTERS_MAX, blocker, domains_of, is_known
from manager.routes.routers import routing_of
from manager.store.state import State

QUERIES_MAX: Final = 10
"""Concurrent queries to DNS."""
NAMES_PER_READ: Final = 100
Read = Callable[[str, Sequence[str]], Awaitable[list[Record]]]


class Found(NamedTuple):
    """A name as a read has found it."""

    name: DnsName
    records: Sequence[Record] | None = None
    """None: the provider was not asked, so nothing may be written yet."""
    is_unsure: bool = False
    """The name servers could not tell yet whether a wildcard answers for it."""


class _Probe(Enum):
    """Whether a wildcard record answers for a name."""

    SKIPPED = auto()
    UNSURE = auto()
    ANSWERED = auto()
    HIDDEN = auto()


class Reader:
    """It stores nothing."""

    def __init__(self, state: State, clock: Clock, read: Read, name_servers: NameServers) -> None:
        self._state, self._clock, self._read, self._name_servers = state, clock, read, name_servers
        self._queries = asyncio.Semaphore(QUERIES_MAX)

    async def locate(self, names: Iterable[DnsName]) -> list[DnsName]:
        """The names with their zones, or with an error."""
        return await gather_all(map(self._locate, names))

    async def _locate(self, name: DnsName) -> DnsName:
        try:
            async with self._queries:
                domain = name.id.removeprefix(WILDCARD)
                found = await self._name_servers.locate(domain, follows_cname=False)
        except DnsError as error:
            return failed(name, error)
        if found is None:
            return replace(name, zone="", is_outside=True, error="")
        is_outside = name.is_outside and found.zone == name.zone
        return replace(name, zone=found.zone, is_outside=is_outside, error="")

    async def read(self, zone: str, names: Sequence[DnsName], planner: Planner) -> list[Found]:
        """The names of one zone. The provider is not asked about one that a wildcard is seen to answer for."""
        read_at = self._clock.now()
        probes = await gather_all(self._probe(one, planner) for one in names)
        probed = list(zip(names, probes, strict=True))
        unknown = {
            name.id: name for name, probe in probed if self._needs_read(name, probe, planner)
        }
        records = await self._lasting_records(zone, unknown) if unknown else {}
        foreign = await gather_all(self._foreign_wildcard(one, records) for one in names)
        found = []
        for (name, probe), sources in zip(probed, foreign, strict=True):
            hides = probe is _Probe.HIDDEN or (probe is not _Probe.ANSWERED and name.hides_wildcard)
            new = replace(answered_by(name, sources), hides_wildcard=hides)
            if not name.owned:
                new = replace(new, is_proxied=_inherits_proxy(name, records, planner))
            own = records[name.id] if name.id in unknown else None
            new = observed(new, own or (), read_at)
            found.append(Found(new, own, is_unsure=probe is _Probe.UNSURE))
        return found

    async def _foreign_wildcard(
        self, name: DnsName, records: Mapping[str, Sequence[Record]]
    ) -> Sequence[Record]:
        """The records of a user's wildcard that answers for the name."""
        around = _surroundings(name)
        if not all(one in records for one in around):  # a wildcard of swarmd answers
            return ()
        found = [record for one in around for record in records[one]]
        missing, sources = missing_parents(domains_below(name.zone, name.id), found)
        stored = self._state.dns_names
        if not sources or any(is_owned(one, stored.get(one.name)) for one in sources):
            return ()
        try:
            async with self._queries:
                hidden = await is_hidden(
                    self._state, self._name_servers, name.zone, sources[0], missing[-1]
                )
        except DnsError:  # in doubt, the name is left alone until its next read
            return sources
        return () if hidden else sources

    async def _lasting_records(
        self, zone: str, names: Mapping[str, DnsName]
    ) -> dict[str, list[Record]]:
        """Without the wildcard copies of challenges, which may begin or end during the request."""
        temporary = copied(self._state.dns_challenges.values())
        records: dict[str, list[Record]] = {
            one: [] for name in names.values() for one in (name.id, *_surroundings(name))
        }
        found = await self._read(zone, list(records))
        temporary |= copied(self._state.dns_challenges.values())
        stored = self._state.dns_names
        for record in found:
            if record[:3] not in temporary or is_owned(record, stored.get(record.name)):
                records.get(record.name, []).append(record)
        return records

    def _needs_read(self, name: DnsName, probe: _Probe, planner: Planner) -> bool:
        """A name that is older than the wildcard may have a user's records with the same addresses."""
        wildcard, host = planner.wildcard_above(name), self._state.route_hosts.get(name.id)
        if probe is not _Probe.ANSWERED or wildcard is None or host is None:
            return True
        plan = planner.plan(replace(name, hides_wildcard=False))
        return plan.state is not NameState.WILDCARD or host.created_at <= wildcard.created_at

    async def _probe(self, name: DnsName, planner: Planner) -> _Probe:
        """Name servers also know of other record types, and of deeper names."""
        wildcard = planner.wildcard_above(name)
        if wildcard is None or wildcard.is_proxied or name.owned or name.addresses or name.alias:
            return _Probe.SKIPPED
        if not wildcard.addresses or planner.plan(wildcard).has_changes:
            return _Probe.UNSURE
        address = wildcard.addresses[0]
        record = Record(record_type(address), wildcard.id, address)
        try:
            async with self._queries:
                behind = await self._name_servers.lacking(name.zone, record)
                lacking = await self._name_servers.lacking(name.zone, record._replace(name=name.id))
        except DnsError:
            return _Probe.UNSURE
        if set(lacking).difference(behind):
            return _Probe.HIDDEN
        return _Probe.UNSURE if lacking else _Probe.ANSWERED


def _surroundings(name: DnsName) -> list[str]:
    """The names that tell which wildcard answers for a name that swarmd does not keep yet."""
    return [] if name.owned else deciding_names(name.zone, domains_below(name.zone, name.id))


def _inherits_proxy(
    name: DnsName, records: Mapping[str, Sequence[Record]], planner: Planner
) -> bool:
    """Without the flag of the nearest wildcard above it, a new record would reveal the routers."""
    if name.addresses and name.is_proxied:
        return True
    for domain in domains_of(name.id.partition(".")[2]):
        if found := [one for one in records.get(WILDCARD + domain, ()) if one.type != "TXT"]:
            return any(one.is_proxied for one in found)
    return (planner.wildcard_above(name) or name).is_proxied


def failed(name: DnsName, error: DnsError) -> DnsName:
    """The name with the reason of a failure."""
    return replace(name, error=str(error)[:ERROR_CHARACTERS_MAX])


class Preview:
    """Reads names for a user's plan, on any manager. It respects the leader's backoff, and stores nothing."""

    def __init__(
        self,
        state: State,
        clock: Clock,
        account: Account,
        provider: Provider,
        name_servers: NameServers,
    ) -> None:
        self._state, self._clock, self._account, self._provider = state, clock, account, provider
        self._reader = Reader(state, clock, self._read, name_servers)
        self.names = dict(state.dns_names)
        """The stored names, and those that it has read."""
        self.refusals: dict[str, str] = {}
        """The provider's error for each zone that it has refused."""

    async def read(self, names: Sequence[DnsName]) -> None:
        """Raises ``DnsError`` if the provider fails: a plan with gaps would hide changes."""
        located = await self._reader.locate(one for one in names if not one.owned or not one.zone)
        self.names |= {one.id: replace(one, error="") for one in names}
        self.names |= {one.id: one for one in located}
        known = [self.names[one.id] for one in names if self.names[one.id].zone]
        known.sort(key=_group_of)
        for (zone, _), group in groupby(known, _group_of):
            of_zone = list(group)
            for at in range(0, len(of_zone), NAMES_PER_READ):
                await self._read_batch(zone, of_zone[at : at + NAMES_PER_READ])

    async def _read_batch(self, zone: str, names: Sequence[DnsName]) -> None:
        planner = Planner(self._state, self._clock.now(), names=self.names)
        try:
            found = await self._reader.read(zone, names, planner)
        except DnsError as error:
            stored = self._state.dns_zones.get(zone)
            was_accepted = stored is not None and is_known(stored, routing_of(self._state).dns)
            if error.cause is not Cause.REFUSED or was_accepted:
                raise DnsError(f"cannot read zone {zone}: {error}", error.cause) from error
            self.refusals[zone] = str(error)[:ERROR_CHARACTERS_MAX]
            found = [Found(replace(one, is_outside=True)) for one in names]
        self.names |= {one.name.id: one.name for one in found}

    async def _read(self, zone: str, names: Sequence[str]) -> list[Record]:
        settings, now = routing_of(self._state).dns, self._clock.now()
        limited = [one for one in self._state.dns_zones.values() if one.cause == Cause.LIMITED]
        if limited and (waiting := blocker(limited[0], limited, settings, now)):
            raise DnsError(waiting.error, Cause.LIMITED)
        return await self._provider.read(self._account, zone, names)


def _group_of(name: DnsName) -> tuple[str, bool]:
    """The wildcards of a zone are read before the names that depend on them."""
    return name.zone, not name.id.startswith(WILDCARD)
