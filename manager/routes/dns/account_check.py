"""Tries a new account on the zones of the swarm's routes, before it is stored. It only reads."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, TypeVar

from common.routes.hosts import WILDCARD
from manager.routes.dns.interfaces import Account, Cause, DnsError, Location, NameServers, Provider
from manager.routes.dns.zone_backoff import is_failing, is_known, used_zones
from manager.routes.routers import routing_of
from manager.store.state import State

NAMES_MAX: Final = 100
ZONES_MAX: Final = 20
REQUESTS_AT_ONCE: Final = 4
LOOKUP_SECONDS_MAX: Final = 8.0
REQUEST_SECONDS_MAX: Final = 15.0
"""For all zones of one account."""
T = TypeVar("T")


@dataclass(frozen=True, slots=True, kw_only=True)
class AccountCheck:
    """What an account can do for the routes."""

    zones: Sequence[str] = ()
    """Those that it has."""
    errors: Mapping[str, DnsError] = field(default_factory=dict)
    """Of the other zones that were tried."""
    lost: Sequence[str] = ()
    """Those of them that the present account serves."""
    foreign_names: Sequence[str] = ()
    unchecked_names: Sequence[str] = ()


def route_names(state: State) -> list[str]:
    """Wildcards come first: they have no other way to a certificate."""
    return sorted(
        state.services_by_host.keys(), key=lambda name: (not name.startswith(WILDCARD), name)
    )


async def check_account(
    state: State,
    account: Account,
    present: Account | None,
    provider: Provider,
    name_servers: NameServers,
) -> AccountCheck:
    """Failures are part of the result."""
    names, settings = route_names(state), routing_of(state).dns
    stored = (state.dns_zones[name] for name in sorted(used_zones(state)))
    known = {zone.id: zone for zone in stored if is_known(zone, settings)}

    def locate(name: str) -> Awaitable[Location | None]:
        challenge = f"_acme-challenge.{name.removeprefix(WILDCARD)}"
        return name_servers.locate(challenge, follows_cname=True)

    places = await _each(names[:NAMES_MAX], locate, LOOKUP_SECONDS_MAX)
    zone_of = {name: one.zone for name, one in places.items() if isinstance(one, Location)}
    zones = [*dict.fromkeys((*known, *zone_of.values()))][:ZONES_MAX]
    errors = await _errors(provider, account, zones)
    errors_now = errors
    if present is not None and present != account:
        errors_now = await _errors(provider, present, errors)

    def is_served(name: str) -> bool:
        if (error := errors_now.get(name)) is None:
            return True
        if error.cause is Cause.REFUSED or present == account or name not in known:
            return False
        return not is_failing(known[name], settings)  # the provider cannot tell now

    refused = {zone for zone, error in errors.items() if error.cause is Cause.REFUSED}
    accepted = {zone for zone in zones if zone not in errors}
    foreign = {name for name, one in places.items() if one is None or zone_of.get(name) in refused}
    return AccountCheck(
        zones=sorted(accepted),
        errors=errors,
        lost=sorted(filter(is_served, errors)),
        foreign_names=[name for name in names if name in foreign],
        unchecked_names=[
            name for name in names if name not in foreign and zone_of.get(name) not in accepted
        ],
    )


async def _errors(
    provider: Provider, account: Account, zones: Iterable[str]
) -> dict[str, DnsError]:
    answers = await _each(zones, lambda zone: provider.read(account, zone, ()), REQUEST_SECONDS_MAX)
    return {zone: one for zone, one in answers.items() if isinstance(one, DnsError)}


async def _each(
    keys: Iterable[str], ask: Callable[[str], Awaitable[T]], seconds: float
) -> dict[str, T | DnsError]:
    """The answer or the error for each key. After a rate limit, no further request is sent."""
    late = DnsError(f"no response within {seconds:.0f} seconds")
    answers: dict[str, T | DnsError] = dict.fromkeys(keys, late)
    waiting = iter([*answers])

    async def work() -> None:
        for key in waiting:
            try:
                answers[key] = await ask(key)
            except DnsError as error:
                answers[key] = error
                if error.cause is Cause.LIMITED:
                    answers.update(dict.fromkeys(waiting, error))

    with suppress(TimeoutError):  # those keys keep the error ``late``
        async with asyncio.timeout(seconds), asyncio.TaskGroup() as group:
            for _ in range(REQUESTS_AT_ONCE):
                group.create_task(work())
    return answers
