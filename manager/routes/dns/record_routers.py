"""Decides at which addresses the names of routes should point. Pure."""

from collections.abc import Collection
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Final, NamedTuple

from common.aio.backoff import backoff_seconds
from common.features import PROTECTION, supports
from common.labels.table import PUBLIC_ADDRESS
from common.model.node import Availability, Node, NodeState, is_overdue, is_shutting_down
from manager.routes.routers import is_serving, may_get_requests, selected_nodes, withdrawn_routers
from manager.store.state import State

DAMPING_SECONDS: Final = (30.0, 960.0)
"""How long a router that has failed must be back before it is added again: the first time, and at most."""
FAILURE_SECONDS: Final = 3600.0
"""Each further failure within this time doubles the flap damping."""


class Targets(NamedTuple):
    """The public addresses of the routers."""

    healthy: tuple[str, ...]
    """These are added. Those of the oldest node come first."""
    kept: frozenset[str]
    """These are not removed. Among them are those of routers that restart, or have yet to find a new leader."""


def public_addresses(node: Node) -> tuple[str, ...]:
    """Its label, or else the address that it has connected from, if that is global."""
    if PUBLIC_ADDRESS.name in node.spec.labels:
        return PUBLIC_ADDRESS.value_in(node.spec.labels) or ()
    try:
        addresses: tuple[str, ...] = PUBLIC_ADDRESS.type.parse(node.status.addr) or ()
    except ValueError:
        return ()
    return tuple(one for one in addresses if ip_address(one).is_global)


def routers_of(state: State) -> list[Node]:
    """The routers that belong in DNS, the oldest first. Pacing protects tasks; clients must not wait for it."""
    heard = (one for one in selected_nodes(state) if not is_overdue(one))
    nodes = (one for one in heard if may_get_requests(state, one))
    staying = (
        node
        for node in nodes
        if node.spec.availability is not Availability.DRAIN and not is_shutting_down(node)
        if not node.is_outgoing_only or PUBLIC_ADDRESS.name in node.spec.labels
    )
    routers = sorted(staying, key=lambda one: (one.created_at, one.id))
    withdrawn = withdrawn_routers(state)
    others = [node for node in routers if node.id not in withdrawn]
    return others if any(map(public_addresses, others)) else routers


def targets_of(state: State, damped: Collection[str] = (), *, is_wildcard: bool = False) -> Targets:
    """A router that is ``damped`` is added only if no other is healthy."""
    routers = [one for one in routers_of(state) if not is_wildcard or supports(one, PROTECTION)]
    ready = [
        node for node in routers if node.status.state is NodeState.READY and is_serving(state, node)
    ]
    steady = _addresses([one for one in ready if one.id not in damped])
    return Targets(steady or _addresses(ready), frozenset(_addresses(routers)))


def _addresses(nodes: Collection[Node]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(one for node in nodes for one in public_addresses(node)))


@dataclass(frozen=True, slots=True, kw_only=True)
class Damping:
    """The recent failures of a node, as one leader knows them."""

    failures: int = 0
    is_failed: bool = False
    back_at: float = 0.0

    @property
    def until(self) -> float:
        """When the node may be added again."""
        seconds = backoff_seconds(*DAMPING_SECONDS, self.failures - 1)
        return self.back_at + seconds if self.failures else 0.0


def damping_of(before: Damping | None, node: Node, now: float) -> Damping:
    """The flap damping after a look at the node. A new leader starts from the stored losses."""
    is_failed = is_overdue(node) or node.description.router.is_stopped
    if before is None:
        losses = [one for one in node.losses if 0 <= now - one < FAILURE_SECONDS]
        failures = max(len(losses), is_failed)
        return Damping(failures=failures, is_failed=is_failed, back_at=max(losses, default=0.0))
    if is_failed == before.is_failed:
        return before
    if not is_failed:
        return Damping(failures=before.failures, back_at=now)
    is_recent = now - before.back_at < FAILURE_SECONDS
    return Damping(failures=before.failures + 1 if is_recent else 1, is_failed=True)
