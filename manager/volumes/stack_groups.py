"""Which services of a protected stack keep their volumes on one node: ``ServiceProtection.group``.

Only constraints and platforms count, whether a node is up or not. Groups merge when that becomes possible, but split
only because of a deploy, or when no node suits them any more.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import count
from typing import Final

from common.model.service import Service
from manager.store.state import State
from manager.volumes.claims import CLAIMS_PER_TASK_MAX, is_node_lost
from manager.volumes.groups import colocated_volumes, suits_all

FAILOVER_NODES_MIN: Final = 2
"""One for the volumes, and one for their standby."""


@dataclass(slots=True)
class _Members:
    """Services that stay together, and the nodes that suit them all."""

    services: list[Service]
    nodes: frozenset[str]
    failover_nodes: frozenset[str]
    """Those that suit the services that a standby's node must be able to run."""
    volumes: frozenset[str]
    is_fixed: bool = False
    """They are a group already, and a node with their data is lost."""

    def add(self, other: "_Members") -> None:
        self.services += other.services
        self.nodes &= other.nodes
        self.failover_nodes &= other.failover_nodes
        self.volumes |= other.volumes
        self.is_fixed |= other.is_fixed

    def can_take(self, other: "_Members") -> bool:
        """Services that cannot fail over anyway may join, if that takes no node from any."""
        own, others = self.failover_nodes, other.failover_nodes
        return (
            bool(self.nodes & other.nodes)
            and (len(own & others) >= FAILOVER_NODES_MIN or own == others)
            and len(self.volumes | other.volumes) <= CLAIMS_PER_TASK_MAX
        )


def stack_groups(state: State, stack: str, services: Iterable[Service]) -> dict[str, str]:
    """The group of each service, by its id; "" for one whose volumes stay spread.

    ``services`` are all that the stack protects or is about to protect, with their present ``protection``.
    """
    ordered = sorted(services, key=lambda one: one.spec.name)
    present: dict[str, list[_Members]] = {}
    for members in _sharing(state, filter(colocated_volumes, ordered)):
        present.setdefault(min(_names(stack, members), default=""), []).append(members)
    free, kept = present.pop("", []), []
    for _, parts in sorted(present.items()):
        whole = _joined(state, parts)
        if whole.is_fixed or not _must_split(state, stack, whole):
            kept.append(whole)
        else:
            free += parts
    groups: list[_Members] = []
    for members in (*kept, *sorted(free, key=lambda one: len(one.nodes))):
        taking = (one for one in groups if one.can_take(members))
        is_grouped = any(_names(stack, members))
        # A merge would make a failover wait for the services of both.
        allowed = (one for one in taking if not (is_grouped and (one.is_fixed or members.is_fixed)))
        if best := max(allowed, key=lambda one: len(one.nodes & members.nodes), default=None):
            best.add(members)
        else:
            groups.append(members)
    return {one.id: "" for one in ordered} | dict(_named(stack, groups))


def _sharing(state: State, services: Iterable[Service]) -> list[_Members]:
    """Services that share a volume use one copy of it, if any node suits them all."""
    found: dict[str, _Members] = {}
    by_volume: dict[str, list[str]] = {}
    for service in services:
        nodes = _nodes(state, (service,))
        names = frozenset(volume.name for volume in colocated_volumes(service))
        found[service.id] = own = _Members([service], nodes, nodes, names)
        for name in sorted(names):
            for key in by_volume.setdefault(name, []):
                if (other := found[key]) is not own and other.nodes & own.nodes:
                    found |= dict.fromkeys((one.id for one in own.services), other)
                    other.add(own)
                    own = other
            by_volume[name].append(service.id)
    parts = list({id(one): one for one in found.values()}.values())
    for part in parts:
        if writers := list(filter(_is_lasting_writer, part.services)):
            part.failover_nodes = _nodes(state, writers)
    return parts


def _nodes(state: State, services: Sequence[Service]) -> frozenset[str]:
    return frozenset(node.id for node in state.nodes.values() if suits_all(services, node))


def _is_lasting_writer(service: Service) -> bool:
    """Readers and jobs follow the writers of their volumes if they can, so their constraints prevent no failover."""
    return service.job_status is None and any(one.writes for one in colocated_volumes(service))


def _names(stack: str, members: _Members) -> Iterator[str]:
    return filter(None, (_present_group(stack, one) for one in members.services))


def _present_group(stack: str, service: Service) -> str:
    protection = service.protection
    return protection.group if protection and protection.stack == stack else ""


def _joined(state: State, parts: Sequence[_Members]) -> _Members:
    services = [service for part in parts for service in part.services]
    copies = (copy for one in services for copy in state.volumes.of_service(one.spec.name))
    return _Members(
        services,
        frozenset.intersection(*(part.nodes for part in parts)),
        frozenset.intersection(*(part.failover_nodes for part in parts)),
        frozenset[str]().union(*(part.volumes for part in parts)),
        is_fixed=any(is_node_lost(state, copy.node_id) for copy in copies),
    )


def _must_split(state: State, stack: str, group: _Members) -> bool:
    """A group that is left with one node by a removal gets its standby when another one joins."""
    if not group.nodes or len(group.volumes) > CLAIMS_PER_TASK_MAX:
        return True
    if len(group.failover_nodes) >= FAILOVER_NODES_MIN:
        return False
    return any(
        not _present_group(stack, one) or _has_new_placement(state, one) for one in group.services
    )


def _has_new_placement(state: State, service: Service) -> bool:
    """Whether its last update has changed it, and no node was removed since: that is recorded in the cluster."""
    before, cluster = service.previous_spec, state.cluster()
    if before is None or before.task_template.placement == service.spec.task_template.placement:
        return False
    return (
        cluster is None or not cluster.removed_node_names or service.spec_version > cluster.version
    )


def _named(stack: str, groups: Sequence[_Members]) -> Iterator[tuple[str, str]]:
    """The largest group keeps its name, so that few services change."""
    used = {name for group in groups for name in _names(stack, group)}
    unused, taken = (name for name in map(str, count(1)) if name not in used), set[str]()
    for group in sorted(groups, key=lambda one: -len(one.services)):
        name = min(set(_names(stack, group)) - taken, default="") or next(unused)
        taken.add(name)
        yield from ((service.id, name) for service in group.services)
