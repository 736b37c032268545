"""Chooses between DNS-01 and HTTP-01 before an order is spent. Pure.

DNS-01 comes first where it is possible and needs only a TXT record. A provider must never stop the renewal of a name
that HTTP-01 has served, and its failure must cost no order for a name that the CA cannot reach.
"""

from enum import Enum, auto
from typing import Final, NamedTuple

from common.model.routes import AcmeSettings, RouteHost
from common.routes.hosts import is_wildcard
from manager.routes.acme_steps import Reach, backoff_of, has_passed_http, is_unanswered, may_order

DNS_ORDERS_BEFORE_GUESS: Final = 2
"""After so many failures HTTP-01 has a turn although its check proves nothing, as behind NAT."""


class Zone(Enum):
    """What is known of the zone in which the TXT record of a name belongs."""

    USABLE = auto()
    BELOW_WILDCARD = auto()
    """It is usable, but the TXT record would hide a wildcard record, which must be copied meanwhile."""
    FAILING = auto()
    """The provider or DNS has failed."""
    FOREIGN = auto()
    """It is not the provider's, or there is none."""


class DnsCheck(NamedTuple):
    """The result of asking DNS and the provider."""

    zone: Zone
    reason: str = ""


def considers_http(host: RouteHost, settings: AcmeSettings, zone: Zone) -> bool:
    """Whether to check HTTP-01. The two alternate while orders fail: a token may read but not write."""
    if is_wildcard(host.id):
        return False
    if zone in (Zone.FAILING, Zone.FOREIGN):
        return True
    backoff = backoff_of(host, settings)
    if backoff.orders and not is_unanswered(backoff):
        return host.uses_dns
    return zone is Zone.BELOW_WILDCARD and not host.is_dns_only


def skips_check(host: RouteHost, settings: AcmeSettings, zone: Zone) -> bool:
    """Whether a user's retry overrules the check of HTTP-01."""
    is_likely = zone is Zone.FOREIGN or (zone is Zone.FAILING and has_passed_http(host))
    return is_likely and backoff_of(host, settings).skips_check


def takes_http(host: RouteHost, settings: AcmeSettings, zone: Zone, reach: Reach) -> bool:
    """Whether to order by HTTP-01 after its check."""
    is_reached = reach in (Reach.SWARM, Reach.PARTLY)
    match zone:
        case Zone.FOREIGN:
            return may_order(host, settings, reach)
        case Zone.FAILING:
            return (is_reached or has_passed_http(host)) and may_order(host, settings, reach)
        case Zone.BELOW_WILDCARD if not backoff_of(host, settings).orders:
            return is_reached or (reach is Reach.NO_RESPONSE and has_passed_http(host))
        case Zone.USABLE | Zone.BELOW_WILDCARD:
            keeps_failing = backoff_of(host, settings).orders >= DNS_ORDERS_BEFORE_GUESS
            may_guess = keeps_failing and has_passed_http(host) and reach is not Reach.NO_ROUTER
            return is_reached or may_guess
