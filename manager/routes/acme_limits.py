"""Keeps orders below the rate limits of the CA, by counting the stored ones. Pure.

Each number is below that of Let's Encrypt, which leaves room for other clients of the same domain.
"""

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from common.model.routes import AcmeOrder, OrderOutcome
from common.routes.hosts import WILDCARD
from manager.routes.acme_names import is_lets_encrypt
from manager.store.state import State

_HOUR: Final = 3600.0
KEPT_SECONDS: Final = 7 * 24 * _HOUR


class Limit(NamedTuple):
    """At most ``most`` orders in any ``seconds``."""

    most: int
    seconds: float
    what: str
    wait_seconds_min: float = 0.0
    """Hosts that share a limit would otherwise all try again for each order that leaves it."""


FAILURES: Final = Limit(4, _HOUR, "failed orders for this name in an hour")
PER_NAME: Final = Limit(4, KEPT_SECONDS, "certificates for this name in a week")
PER_DOMAIN: Final = Limit(40, KEPT_SECONDS, "new certificates for this domain in a week", _HOUR)
PER_ACCOUNT: Final = Limit(250, 3 * _HOUR, "orders in three hours", _HOUR)


class Wait(NamedTuple):
    """Why an order cannot be placed yet."""

    until: float
    reason: str


def wait_for(state: State, order: AcmeOrder) -> Wait | None:
    """The limit that a new order would exceed for longest."""
    waits, now = [], order.started_at
    for limit, orders in _counted(state, order):
        starts = (one.started_at for one in orders if one.directory == order.directory)
        recent = sorted(at for at in starts if at + limit.seconds > now)
        if len(recent) >= limit.most:
            until = max(recent[-limit.most] + limit.seconds, now + limit.wait_seconds_min)
            reason = f"waiting to stay below the CA's rate limit, after {limit.most} {limit.what}"
            waits.append(Wait(until, reason))
    return max(waits, default=None)


def kept_until(order: AcmeOrder) -> float:
    """When an order no longer counts against any limit."""
    is_long = is_lets_encrypt(order.directory) and order.outcome is not OrderOutcome.FAILED
    return order.started_at + (KEPT_SECONDS if is_long else PER_ACCOUNT.seconds)


def _counted(state: State, order: AcmeOrder) -> Iterator[tuple[Limit, Iterable[AcmeOrder]]]:
    """``NAME`` and ``*.NAME`` have different certificates, but the CA validates the same name for both."""
    name, by_host = order.host.removeprefix(WILDCARD), state.acme_orders_by_host
    validated = (*by_host.of(name), *by_host.of(WILDCARD + name))
    yield FAILURES, (one for one in validated if one.outcome is not OrderOutcome.ISSUED)
    if not is_lets_encrypt(order.directory):
        return
    yield (
        PER_NAME,
        (one for one in by_host.of(order.host) if one.outcome is not OrderOutcome.FAILED),
    )
    hours = range(order.hour - int(PER_ACCOUNT.seconds / _HOUR), order.hour + 2)
    yield PER_ACCOUNT, (one for hour in hours for one in state.acme_orders_by_hour.of(hour))
    if not order.is_renewal:
        new = (one for one in state.acme_orders_by_domain.of(order.domain) if not one.is_renewal)
        yield PER_DOMAIN, (one for one in new if one.outcome is not OrderOutcome.FAILED)
