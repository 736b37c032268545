"""The problems of the DNS provider. They are warnings of the swarm: no route stops, and no deploy fails."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from common.model.dns import DnsSettings, DnsZone
from common.model.routes import ROUTING_ID
from common.routes.hosts import WILDCARD
from manager.cluster.clock.display import shown_date
from manager.cluster.reasons import swarmctl
from manager.routes.dns import zone_backoff as backoff
from manager.routes.dns.interfaces import Cause
from manager.routes.routers import routing_of
from manager.status.problems.problem import ObjectType, Problem, Severity
from manager.store.state import State

OUTAGE_SECONDS_MIN: Final = 60.0
"""A shorter outage or rate limit needs no attention."""
LISTED_MAX: Final = 7
_WHOLE_ZONE_KEYS: Final = ("cloudflare", "digitalocean", "hetzner")
_ADVICE: Final = {
    Cause.REFUSED: "check that the token or key is valid and may edit the zone; "
    "`swarmctl swarm update --dns-secret NAME` sets it and tries again now",
    Cause.LIMITED: "requests for all zones wait for the rate limit; check what else uses the account",
    Cause.UNAVAILABLE: "check the provider's status, and that the managers can reach its API",
}


def dns_problems(state: State, now: float) -> Iterator[Problem]:
    """At most one of each kind: a revoked token fails for all zones at once."""
    settings = routing_of(state).dns
    if zones := failing_zones(state, settings, now):
        reasons = [_reason(state, one, settings, now) for one in zones[:LISTED_MAX]]
        advice = [
            text for cause, text in _ADVICE.items() if any(one.cause == cause for one in zones)
        ]
        yield _problem("dns-provider", "failing", [*_listed(reasons, len(zones)), *advice])
    if settings.probe_revision and not settings.is_paused:
        yield from _failed_probes(state, settings, zones)
    if left := [one for one in state.dns_challenges.values() if one.error and one.remains]:
        left.sort(key=lambda one: (one.name, one.value))
        reasons = [f"{one.remains}: {one.error}" for one in left]
        advice = ["the removal is retried for about a day; after that, remove it at the provider"]
        yield _problem("dns-challenge", "record not removed", _listed(reasons, len(left)) + advice)


def _has_zone(state: State, settings: DnsSettings) -> bool:
    """A refusal is normal for a zone at another provider, unless the account has no zone at all."""
    return any(backoff.is_known(zone, settings) for zone in state.dns_zones.values())


def _failed_probes(state: State, settings: DnsSettings, shown: list[DnsZone]) -> Iterator[Problem]:
    has_zone = _has_zone(state, settings)
    faults, notes = list[str](), list[str]()
    for name in sorted(backoff.used_zones(state) - {zone.id for zone in shown}):
        if backoff.is_known(zone := state.dns_zones[name], settings) and zone.probe.error:
            (notes if _is_inconclusive(state, zone) else faults).append(zone.probe.error)
        elif not has_zone and backoff.is_failing(zone, settings):
            faults.append(f"zone {name} at {settings.provider}: {zone.error}")
    if reasons := faults or notes:
        again = f"`swarmctl swarm update --dns-provider {settings.provider}` tries again now"
        problem = _problem("dns-probe", "probe failed", [*_listed(reasons, len(reasons)), again])
        yield replace(problem, is_note=not faults)


def _is_inconclusive(state: State, zone: DnsZone) -> bool:
    """Whether the leader cannot see the public zone, or the key may be limited to names that it has served."""
    names = [name for name in state.dns_names.values() if name.zone == zone.id]
    if zone.probe.cause != Cause.REFUSED:
        is_unseen = any(name.mismatch and name.served is None for name in names)
        return is_unseen or zone.probe.cause == Cause.LOOKUP
    issued = (host for host in state.route_hosts.values() if host.acme_certificate)
    hosts = [host.id for host in issued if host.uses_dns]
    hosts += [name.id for name in names if set(name.owned) & set(name.addresses)]
    is_used = any(zone.id in backoff.domains_of(host) for host in hosts)
    return (is_used or zone.delegating_host in hosts) and zone.provider not in _WHOLE_ZONE_KEYS


def failing_zones(state: State, settings: DnsSettings, now: float) -> list[DnsZone]:
    """Those whose errors the problem ``dns-provider`` shows."""
    failing = [
        zone
        for zone in state.dns_zones.values()
        if backoff.is_failing(zone, settings)
        and (zone.cause == Cause.REFUSED or now - zone.failing_since >= OUTAGE_SECONDS_MIN)
    ]
    if not (failing and settings.provider):
        return []
    used = backoff.used_zones(state)
    needed = {one.id for one in failing if one.id in used and backoff.is_known(one, settings)}
    # Other names fall back to HTTP-01. A wildcard without an error has a CNAME to another zone, or needs no order.
    for host in state.route_hosts.values():
        if host.id.startswith(WILDCARD) and host.backoff.error and not host.released_at:
            needed.add(next(filter(state.dns_zones.__contains__, backoff.domains_of(host.id)), ""))
    if needed & {zone.id for zone in failing} and not _has_zone(state, settings):
        needed |= used
    return sorted((one for one in failing if one.id in needed), key=lambda one: one.id)


def _reason(state: State, zone: DnsZone, settings: DnsSettings, now: float) -> str:
    waiting = backoff.blocker(zone, state.dns_zones.values(), settings, now)
    attempt = f"at {shown_date(waiting.retry_at)[:16].replace('T', ' ')} UTC" if waiting else "now"
    return f"zone {zone.id} at {settings.provider}: {zone.error}; next attempt {attempt}"


def _listed(reasons: Sequence[str], count: int) -> list[str]:
    more = [f"and {count - LISTED_MAX} more"] if count > LISTED_MAX else []
    return [*reasons[:LISTED_MAX], *more]


def _problem(kind: str, state: str, reasons: Sequence[str]) -> Problem:
    return Problem(
        type=ObjectType.SWARM,
        id=ROUTING_ID,
        name="DNS provider",
        kind=kind,
        state=state,
        severity=Severity.WARNING,
        command=swarmctl("route settings"),
        reasons=tuple(reasons),
    )
