"""Keeps names in DNS that only a wildcard record answers for, while a TXT record exists below them.

A wildcard does not answer for a name that has a name below it, nor for anything below that name (RFC 4592). So
``_acme-challenge.app.X`` would hide ``*.X`` from ``app.X`` and ``*.app.X``. Both get copies of its records meanwhile.

The loop of address records plans as if there were no copies. One with an address that it adds becomes its own.
"""

from collections.abc import Collection, Iterable, Sequence
from itertools import takewhile

from common.model.dns import DnsChallenge, DnsName, WildcardCopy
from common.routes.hosts import WILDCARD
from manager.routes.dns.interfaces import Location, NameServers, Record, address_of
from manager.routes.dns.zone_backoff import domains_of
from manager.routes.dns.zones import Zones
from manager.routes.routers import routing_of
from manager.store.state import State


def records_of(copies: Iterable[WildcardCopy]) -> list[Record]:
    """As the provider takes them."""
    return [Record(one.type, one.name, one.value, one.is_proxied) for one in copies]


async def needed_copies(
    state: State, zones: Zones, name_servers: NameServers, host: str, at: Location
) -> tuple[WildcardCopy, ...]:
    """The copies for a TXT record, in the order in which they are written; raises ``DnsError``."""
    parents = domains_below(at.zone, at.name)[1:]
    if not parents:
        return ()
    # Only the provider can tell a name's own records from the wildcard's.
    found = await zones.read(at.zone, deciding_names(at.zone, parents))
    temporary = copied(state.dns_challenges.values())
    lasting = [one for one in found if one[:3] not in temporary]
    missing, sources = missing_parents(parents, lasting)
    if not sources or await is_hidden(state, name_servers, at.zone, sources[0], missing[-1]):
        return ()
    # The first record hides the wildcard from all other names, so each gets one before any gets its second.
    names = sorted(_with_wildcards(missing), key=lambda name: name != host)
    return tuple(
        WildcardCopy(type=one.type, name=name, value=one.value, is_proxied=one.is_proxied)
        for one in sources
        for name in names
    )


async def is_hidden(
    state: State, name_servers: NameServers, zone: str, source: Record, name: str
) -> bool:
    """Whether the wildcard record does not answer for a name one label below it, challenges aside.

    Only DNS knows of other types and deeper names. It does not show the values of a proxied wildcard.
    """
    temporary = copied(state.dns_challenges.values())
    lacking = await name_servers.lacking(zone, source._replace(name=name))
    if not lacking or await name_servers.lacking(zone, source):
        return False
    temporary |= copied(state.dns_challenges.values())
    return all(one != name for _, one, _ in temporary)


def without_conflicts(state: State, copies: Iterable[WildcardCopy]) -> tuple[WildcardCopy, ...]:
    """No CNAME can stand beside the addresses that a name has got since its copies were chosen."""
    return tuple(
        one
        for one in copies
        if one.type != "CNAME" or (name := state.dns_names.get(one.name)) is None or not name.owned
    )


def awaited_copies(state: State, challenge: DnsChallenge) -> list[Record]:
    """The loop of address records waits while a CNAME copy is stored, so it must exist even if its order has ended."""
    copies = without_conflicts(state, challenge.copies)
    aliases = records_of(one for one in copies if one.type == "CNAME")
    return aliases if routing_of(state).dns.manages_records else []


def unneeded_copies(state: State, challenge: DnsChallenge) -> list[Record]:
    """Those to remove with it, in reverse order. Another challenge, or the loop of address records, may keep some."""
    kept = copied(one for one in state.dns_challenges.values() if one.id != challenge.id)
    return [
        one
        for one in reversed(records_of(challenge.copies))
        if one[:3] not in kept and not is_owned(one, state.dns_names.get(one.name))
    ]


def copied(challenges: Iterable[DnsChallenge]) -> set[tuple[str, str, str]]:
    """The type, name and value of their copies."""
    return {(copy.type, copy.name, copy.value) for one in challenges for copy in one.copies}


def is_owned(record: Record, name: DnsName | None) -> bool:
    """Whether the loop of address records keeps it."""
    return name is not None and address_of(record) in name.owned


def domains_below(zone: str, name: str) -> list[str]:
    """The name without a wildcard's label, and its parents below the zone's apex."""
    return list(takewhile(lambda one: one != zone, domains_of(name.removeprefix(WILDCARD))))


def deciding_names(zone: str, parents: Sequence[str]) -> list[str]:
    """The names whose records ``missing_parents`` needs, the deepest first."""
    return [*_with_wildcards(parents), WILDCARD + zone] if parents else []


def missing_parents(
    parents: Sequence[str], records: Collection[Record]
) -> tuple[Sequence[str], list[Record]]:
    """The parents that do not exist, and the records of the wildcard that answers for them. Pure."""
    names = {one.name for one in records}
    missing = list(takewhile(lambda one: names.isdisjoint(_with_wildcards([one])), parents))
    wildcard = WILDCARD + missing[-1].partition(".")[2] if missing else None
    return missing, sorted(one for one in records if one.name == wildcard and one.type != "TXT")


def _with_wildcards(names: Iterable[str]) -> list[str]:
    return [one for name in names for one in (name, WILDCARD + name)]
