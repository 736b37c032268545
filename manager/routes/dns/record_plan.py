"""Plans the address records of route names. The leader's loop, ``route dns`` and ``status`` share it. Pure."""

from collections.abc import Collection, Iterable, Iterator, Mapping
from enum import StrEnum
from functools import cached_property
from itertools import takewhile
from typing import Final, NamedTuple

from common.model.dns import DnsName
from common.routes.hosts import WILDCARD, patterns_of
from common.text.wording import and_more
from manager.cluster.clock.display import shown_date_seconds
from manager.routes.dns.record_routers import Targets, public_addresses, routers_of, targets_of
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


def _parents_of(host: str) -> Iterable[str]:
    return domains_of(host.partition(".")[2])


def _covered(name: DnsName) -> list[str]:
    """The name and its parents, as far as its foreign wildcard answers for them."""
    apex = name.wildcard.removeprefix(WILDCARD)
    return list(takewhile(lambda one: one != apex, domains_of(name.id)))


def _hiding_note(name: DnsName) -> str:
    between = _covered(name)[1:]
    return f"; a record of its own takes {and_more(between)} out of DNS" if between else ""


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
        """The names that are needed, or have been. Wildcards come first, as others depend on them."""
        return [self._name(host) for host in sorted({*self._hosts, *self._between})]

    def _name(self, host: str) -> DnsName:
        return self._names.get(host) or DnsName(id=host)

    @cached_property
    def _hosts(self) -> set[str]:
        return {*filter(self.is_routed, self._state.route_hosts), *self._names}

    @cached_property
    def _between(self) -> set[str]:
        """The names of wildcard routes that a deeper record of swarmd hides, or is about to (RFC 4592)."""
        return {
            parent
            for name in map(self._name, self._hosts)
            if name.owned or self.is_routed(name.id)
            for parent in self._hidden_by(name)
        }

    def _hidden_by(self, name: DnsName) -> Iterator[str]:
        """A name that has not been read yet counts, so that a user's plan lists its parents."""
        for parent in () if name.is_outside else _parents_of(name.id):
            if self.is_routed(host := patterns_of(parent)[1]):
                wildcard = self._name(host)
                is_apart = name.zone and wildcard.zone and name.zone != wildcard.zone
                if not (is_apart or wildcard.is_outside or self._is_users(wildcard)):
                    yield parent

    def _is_users(self, name: DnsName) -> bool:
        is_foreign = bool(name.addresses) and set(name.owned).isdisjoint(name.addresses)
        return bool(name.alias) or is_foreign or self.is_below_foreign_wildcard(name)

    def is_below_foreign_wildcard(self, name: DnsName) -> bool:
        """Whether it is left to a user's wildcard record. Adoptions since its last read can end that."""
        if not name.wildcard or name.is_adopted:
            return False
        wildcard = self._name(name.wildcard)
        is_handed_over = wildcard.is_adopted and bool(wildcard.owned)
        return not is_handed_over and _covered(name)[-1] not in self._written

    @cached_property
    def _written(self) -> set[str]:
        """The names that exist because of swarmd's records."""
        names = (one for one in self._names.values() if set(one.owned) & set(one.addresses))
        return {domain for one in names for domain in domains_of(one.id)}

    def wildcard_reaches_routers(self, name: DnsName) -> bool:
        """Whether its foreign wildcard has only addresses of routers."""
        return self._router_addresses.issuperset(name.wildcard_values)

    @cached_property
    def _router_addresses(self) -> set[str]:
        return {one for node in routers_of(self._state) for one in public_addresses(node)}

    def is_needed(self, host: str) -> bool:
        """Whether a route has the name, or a wildcard route needs a record for it."""
        return self.is_routed(host) or host in self._between

    def is_routed(self, host: str) -> bool:
        """Whether a route has the name."""
        stored = self._state.route_hosts.get(host)
        return stored is not None and not stored.released_at

    def has_expired(self, name: DnsName) -> bool:
        """Whether its route has been gone for the grace period."""
        is_over = 0 < name.unrouted_at <= self._now - GRACE_SECONDS
        return is_over and not self.is_needed(name.id)

    def targets(self, name: DnsName) -> Targets:
        """The routers that can serve the name."""
        is_between = name.id in self._between and not self.is_routed(name.id)
        return self._wildcard if is_between or name.id.startswith(WILDCARD) else self._exact

    def wildcard_above(self, name: DnsName) -> DnsName | None:
        """The wildcard record one label up in the same zone, if swarmd keeps it or is about to."""
        wildcard = self._names.get(patterns_of(name.id)[1])
        if wildcard is None or wildcard.id == name.id or wildcard.zone != name.zone:
            return None
        is_coming = bool(self._wildcard.healthy) and not wildcard.error
        is_own = not (self._is_users(wildcard) or foreign_addresses(wildcard))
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
        if self._is_users(name):
            return self._left_alone(name)
        if not name.addresses and (wildcard := self._answering(name)):
            return Plan(NameState.WILDCARD, f"{wildcard.id} answers for it")
        return self._managed(name, own)

    def due_plan(self, name: DnsName) -> Plan:
        """The plan, unless the name's first record must wait for the records of a parent that it hides."""
        plan = self.plan(name)
        return Plan(NameState.WAITING) if plan.add and self._awaited(name) else plan

    def _awaited(self, name: DnsName) -> list[str]:
        parents = () if name.addresses else map(self._name, self._hidden_by(name))
        return [
            one.id
            for one in parents
            if self._name(patterns_of(one.id)[1]).owned and not (one.addresses or one.alias)
        ]

    def _left_to_wildcard(self, name: DnsName) -> Plan:
        reason = f"the foreign record {name.wildcard} answers for it"
        if all(map(self.is_routed, name.wildcard_values)):
            return Plan(NameState.ALIAS, f"{reason} with a CNAME to {name.wildcard_values[0]}")
        if self.wildcard_reaches_routers(name):
            return Plan(NameState.FOREIGN, f"{reason}: it works, but will not follow the routers")
        return Plan(NameState.FOREIGN, f"{reason} with {and_more(name.wildcard_values)}")

    def _left_alone(self, name: DnsName) -> Plan:
        if not (name.alias or name.addresses):
            return self._left_to_wildcard(name)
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
        return {domain for one in names for domain in _parents_of(one)}

    @cached_property
    def _temporary_aliases(self) -> set[str]:
        challenges = self._state.dns_challenges.values()
        return {copy.name for one in challenges for copy in one.copies if copy.type == "CNAME"}

    def _managed(self, name: DnsName, own: Collection[str]) -> Plan:
        targets = self.targets(name)
        add, remove = _changes(name.addresses, own, targets) if targets.healthy else ((), ())
        if not (name.owned or self.is_routed(name.id) or self._is_hidden_in_its_zone(name)):
            return Plan(NameState.UNROUTED, "it needs no record")
        if not self.is_needed(name.id):
            until = shown_date_seconds((name.unrouted_at or self._now) + GRACE_SECONDS)
            fate = "stay, and are updated" if name.is_adopted else "are kept"
            reason = f"its route is gone; its records {fate} until {until}"
            return Plan(NameState.UNROUTED, reason, add if own else (), remove)
        if not name.addresses and name.id in self._temporary_aliases:
            return Plan(NameState.WAITING, "it has a temporary CNAME for a certificate's order")
        if not targets.healthy:
            return Plan(NameState.WAITING, "no router with a public address is ready for it")
        state = NameState.PENDING if add or remove else NameState.CURRENT
        return Plan(state, self._remark(name), add, remove)

    def _is_hidden_in_its_zone(self, name: DnsName) -> bool:
        return name.id in self._between and self._name(patterns_of(name.id)[1]).zone == name.zone

    def _remark(self, name: DnsName) -> str:
        if foreign := foreign_addresses(name):
            return f"swarmd has not created {and_more(foreign)}"
        if awaited := self._awaited(name):
            return f"{and_more(awaited)} must get records first"
        if name.wildcard and name.is_adopted and not name.addresses:
            was = f"{name.wildcard} ({and_more(name.wildcard_values)})"
            return f"{was} will no longer answer for it{_hiding_note(name)}"
        if not self.is_routed(name.id):
            return f"{patterns_of(name.id)[1]} does not match it, because a name below it exists"
        return ""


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
