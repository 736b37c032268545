"""Decides when the provider is next asked about a zone, and when a zone is forgotten. Pure."""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Final

from common.aio.backoff import backoff_seconds
from common.model.dns import DnsChallenge, DnsSettings, DnsZone
from manager.routes.dns.interfaces import Cause, DnsError
from manager.store.state import State

BACKOFF_SECONDS: Final = {
    Cause.UNAVAILABLE: (5.0, 30.0),  # short: the removal of a lost router may be waiting
    Cause.REFUSED: (10.0, 600.0),
    Cause.LIMITED: (60.0, 300.0),
}
"""The first and the longest."""
RETRY_AFTER_SECONDS_MAX: Final = 3600.0
FOREIGN_SECONDS: Final = 6 * 3600.0
"""Until the provider is asked again about a zone that it does not have."""
WRITE_FAILURE_SECONDS: Final = 600.0
"""A failed write that is not repeated for this long after its backoff is no longer needed."""
UNUSED_SECONDS: Final = 3600.0
ERROR_CHARACTERS_MAX: Final = 300


def is_known(zone: DnsZone, settings: DnsSettings) -> bool:
    """Whether this provider has accepted the zone once."""
    return bool(settings.provider) and zone.provider == settings.provider


def is_failing(zone: DnsZone, settings: DnsSettings) -> bool:
    """Whether the last request with these settings has failed."""
    return zone.failures > 0 and zone.revision == settings.revision


def is_foreign(zone: DnsZone, settings: DnsSettings) -> bool:
    """Whether the provider does not have the zone."""
    is_refused = is_failing(zone, settings) and zone.cause == Cause.REFUSED
    return is_refused and not is_known(zone, settings)


def backs_off(zone: DnsZone, settings: DnsSettings, now: float) -> bool:
    """Whether the zone's next attempt lies ahead. One beyond every backoff comes from a wrong clock."""
    longest = FOREIGN_SECONDS if is_foreign(zone, settings) else RETRY_AFTER_SECONDS_MAX
    return is_failing(zone, settings) and now < zone.retry_at <= now + longest


def blocker(
    zone: DnsZone, zones: Iterable[DnsZone], settings: DnsSettings, now: float
) -> DnsZone | None:
    """The zone whose backoff a request must wait for: its own, or any with a rate limit, which is the account's."""
    limited = (one for one in zones if one.cause == Cause.LIMITED)
    waiting = (one for one in (zone, *limited) if backs_off(one, settings, now))
    return max(waiting, key=lambda one: one.retry_at, default=None)


def succeeded(zone: DnsZone, settings: DnsSettings, now: float, *, is_write: bool) -> DnsZone:
    """The zone after a request that the provider has accepted."""
    awaits_write = zone.has_failed_write and now < zone.retry_at + WRITE_FAILURE_SECONDS
    if is_failing(zone, settings) and awaits_write and not is_write:
        return replace(zone, provider=settings.provider)
    return DnsZone(
        id=zone.id,
        version=zone.version,
        created_at=zone.created_at,
        updated_at=zone.updated_at,
        provider=settings.provider,
        revision=settings.revision,
        delegating_host=zone.delegating_host,
    )


def failed(
    zone: DnsZone, settings: DnsSettings, error: DnsError, now: float, *, is_write: bool
) -> DnsZone:
    """The zone after a request that has failed."""
    continues = is_failing(zone, settings)
    failures = zone.failures if continues and zone.cause == error.cause else 0
    seconds = backoff_seconds(*BACKOFF_SECONDS[error.cause], failures)
    if error.cause is Cause.REFUSED and not is_known(zone, settings):
        seconds = FOREIGN_SECONDS
    elif error.retry_seconds > 0:
        # The provider knows when its limit ends. The floor stops a hint of a second from causing a busy loop.
        floor = backoff_seconds(*BACKOFF_SECONDS[Cause.UNAVAILABLE], failures)
        seconds = min(max(error.retry_seconds, floor), RETRY_AFTER_SECONDS_MAX)
    return replace(
        zone,
        provider=zone.provider if is_known(zone, settings) else "",
        revision=settings.revision,
        failures=failures + 1,
        error=str(error)[:ERROR_CHARACTERS_MAX],
        failing_since=zone.failing_since if continues and not is_foreign(zone, settings) else now,
        retry_at=now + seconds,
        cause=error.cause.value,
        has_failed_write=is_write or (continues and zone.has_failed_write),
    )


def domains_of(name: str) -> Iterator[str]:
    """The zones that a name may be in, the longest first."""
    while name:
        yield name
        name = name.partition(".")[2]


def with_delegation(zone: DnsZone, challenges: Iterable[DnsChallenge]) -> DnsZone:
    """Notes a name that uses the zone through a CNAME, so that it is still known at the renewal."""
    hosts = (one.host for one in challenges if one.zone == zone.id)
    outside = (host for host in hosts if zone.id not in domains_of(host))
    return replace(zone, delegating_host=min(outside, default=zone.delegating_host))


def reopened(state: State, settings: DnsSettings, host: str) -> list[DnsZone]:
    """The failing zones that a name may use, without their backoff. A rate limit stays."""
    others = used_zones(state) - set(domains_of(host))
    return [
        replace(zone, retry_at=0.0)
        for zone in state.dns_zones.values()
        if is_failing(zone, settings)
        and zone.cause != Cause.LIMITED
        and (zone.id not in others or zone.delegating_host)
    ]


def used_zones(state: State) -> set[str]:
    """The stored zones that contain a route's name, or a record of the swarm."""
    hosts = {one.id for one in state.route_hosts.values() if not one.released_at}
    used = {domain for host in hosts for domain in domains_of(host)}
    used.update(one.zone for one in state.dns_challenges.values())
    used.update(one.zone for one in state.dns_names.values())
    used.update(one.id for one in state.dns_zones.values() if one.delegating_host in hosts)
    return used & state.dns_zones.keys()


def expired(state: State, now: float) -> list[DnsZone]:
    """The zones to forget. The delay keeps the backoff of one that a CNAME leads to, before its first challenge."""
    used = used_zones(state)
    unused = (one for one in state.dns_zones.values() if one.id not in used)
    return [one for one in unused if abs(now - one.updated_at) >= UNUSED_SECONDS]
