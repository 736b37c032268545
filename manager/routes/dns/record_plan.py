"""Plans the address records of route names. The leader's loop, ``route dns`` and ``status`` share it. Pure."""

from collections.abc import Collection, Iterable, Mapping
from enum import StrEnum
from functools import cached_property
from typing import Final, NamedTuple

from common.model.dns import DnsName
from common.model.engine_json import rfc3339_seconds
from common.routes.hosts import WILDCARD, patterns_of
from common.text.wording import and_more
from manager.routes.dns.record_routers import Targets, targets_of
from manager.routes.dns.zone_backoff import domains_of
from manager.store.state import State

ADDRESSES_MAX: Final = 8
"""Of each IP version for one name, so that an answer fits into a plain UDP packet."""
GRACE_SECONDS: Final = 900.0
"""How long records outlast their route. Resolvers would cache the absence of a name that soon returns."""


class NameState(StrEnum):
    """What swarmd does with a name."""

    CURRENT = "current"
    PENDING = "pending"
    WAITING = "waiting"
    """No router is healthy, or a temporary CNAME is in the way. Everything stays."""
    WILDCARD = "wildcard"
    ALIAS = "alias"
    """A CNAME to the name of another route."""
    FOREIGN = "foreign"
    OUTSIDE = "outside"
    UNROUTED = "unrouted"


class Plan(NamedTuple):
    """The addresses to add to a name, and then to remove."""

    state: NameState
    reason: str = ""
    add: tuple[str, ...] = ()
    remove: tuple[str, ...] = ()

    @property
    def has_changes(self) -> bool:
        """Whether something is to be written."""
        return bool(self.add or self.remove)

    @property
    def is_urgent(self) -> bool:
        """Whether clients of a route are sent to an address that does not serve it."""
        return bool(self.remove) and self.state is NameState.PENDING


def record_type(address: str) -> str:
    """A or AAAA."""
    return "AAAA" if ":" in address else "A"


def foreign_addresses(name: DnsName) -> tuple[str, ...]:
    """Those that swarmd has neither created nor adopted."""
    return tuple(one for one in name.addresses if one not in name.owned)


def first_step(name: DnsName, plan: Plan, healthy: Collection[str]) -> Plan:
    """Leaves for later the additions that an urgent removal need not wait for."""
    if not plan.is_urgent:
        return plan
    served = {record_type(one) for one in name.addresses if one in healthy and one in name.owned}
    return plan._replace(add=tuple(one for one in plan.add if record_type(one) not in served))


class Planner:
    """The plans for one moment. ``names`` replaces the stored ones, for a plan of what is not stored."""

    def __init__(
        self,
        state: State,
        now: float,
        damped: Collection[str] = (),
        names: Mapping[str, DnsName] | None = None,
    ) -> None:
        self._state, self._now = state, now
        self._names = state.dns_names if names is None else names
        self._exact = targets_of(state, damped)
        self._wildcard = targets_of(state, damped, is_wildcard=True)

    def names(self) -> list[DnsName]:
        """The names of routes, and those that have had one. Wildcards come first, as others depend on them."""
        hosts = {*filter(self.is_routed, self._state.route_hosts), *self._names}
        return [self._names.get(host) or DnsName(id=host) for host in sorted(hosts)]

    def is_routed(self, host: str) -> bool:
        """Whether a route has the name."""
        stored = self._state.route_hosts.get(host)
        return stored is not None and not stored.released_at

    def has_expired(self, name: DnsName) -> bool:
        """Whether its route has been gone for the grace period."""
        is_over = 0 < name.unrouted_at <= self._now - GRACE_SECONDS
        return is_over and not self.is_routed(name.id)

    def targets(self, name: DnsName) -> Targets:
        """The routers that can serve the name."""
        return self._wildcard if name.id.startswith(WILDCARD) else self._exact

    def wildcard_above(self, name: DnsName) -> DnsName | None:
        """The wildcard record one label up in the same zone, if swarmd keeps it or is about to."""
        wildcard = self._names.get(patterns_of(name.id)[1])
        if wildcard is None or wildcard.id == name.id or wildcard.zone != name.zone:
            return None
        is_coming = bool(self._wildcard.healthy) and not wildcard.error
        is_own = not (wildcard.alias or foreign_addresses(wildcard))
        return wildcard if is_own and (wildcard.addresses or is_coming) else None

    def plan(self, name: DnsName) -> Plan:
        """What to do with a name, given the records that it is known to have."""
        if name.is_outside:
            refusal = f"the provider has no zone {name.zone}, or refuses the credentials"
            return Plan(NameState.OUTSIDE, refusal if name.zone else "it is in no zone")
        if not name.zone:
            return Plan(NameState.PENDING, "its zone is not known yet")
        own = tuple(one for one in name.addresses if one in name.owned)
        if self.has_expired(name):
            return Plan(NameState.UNROUTED, "its route is gone", (), () if name.is_adopted else own)
        if name.alias or (name.addresses and not own):
            return self._left_alone(name)
        if not name.addresses and (wildcard := self._answering(name)):
            return Plan(NameState.WILDCARD, f"{wildcard.id} answers for it")
        return self._managed(name, own)

    def _left_alone(self, name: DnsName) -> Plan:
        if not name.alias:
            return Plan(NameState.FOREIGN, "it has records that swarmd has not created")
        is_own = self.is_routed(name.alias) and name.alias != name.id
        return Plan(
            NameState.ALIAS if is_own else NameState.FOREIGN, f"it is a CNAME to {name.alias}"
        )

    def _answering(self, name: DnsName) -> DnsName | None:
        """RFC 4592: a wildcard does not answer for a name that exists, or that has a name below it."""
        wildcard = self.wildcard_above(name)
        if wildcard is None or not self.is_routed(wildcard.id) or name.hides_wildcard:
            return None
        return None if name.id in self._parents else wildcard

    @cached_property
    def _parents(self) -> set[str]:
        challenges = (one.name for one in self._state.dns_challenges.values())
        names = (*(one.id for one in self.names()), *challenges)
        return {domain for one in names for domain in domains_of(one.partition(".")[2])}

    @cached_property
    def _temporary_aliases(self) -> set[str]:
        challenges = self._state.dns_challenges.values()
        return {copy.name for one in challenges for copy in one.copies if copy.type == "CNAME"}

    def _managed(self, name: DnsName, own: Collection[str]) -> Plan:
        targets = self.targets(name)
        add, remove = _changes(name.addresses, own, targets) if targets.healthy else ((), ())
        foreign = foreign_addresses(name)
        reason = f"swarmd has not created {and_more(foreign)}" if foreign else ""
        if not self.is_routed(name.id):
            until = rfc3339_seconds((name.unrouted_at or self._now) + GRACE_SECONDS)
            fate = "stay, and are updated" if name.is_adopted else "are kept"
            reason = f"its route is gone; its records {fate} until {until}"
            return Plan(NameState.UNROUTED, reason, add if own else (), remove)
        if not name.addresses and name.id in self._temporary_aliases:
            return Plan(NameState.WAITING, "it has a temporary CNAME for a certificate's order")
        if not targets.healthy:
            return Plan(NameState.WAITING, "no router with a public address is ready for it")
        return Plan(NameState.PENDING if add or remove else NameState.CURRENT, reason, add, remove)


def _changes(
    present: Collection[str], own: Iterable[str], targets: Targets
) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Addresses that are there stay, so that a new or returning router does not displace one."""
    add: list[str] = []
    for kind in ("A", "AAAA"):
        kept = [one for one in present if one in targets.kept and record_type(one) == kind]
        missing = (one for one in targets.healthy if one not in kept and record_type(one) == kind)
        add += [one for _, one in zip(range(ADDRESSES_MAX - len(kept)), missing, strict=False)]
    return tuple(add), tuple(one for one in own if one not in targets.kept)
