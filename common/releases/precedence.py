"""The precedence graph of a release: which services are written before which, and why. Pure."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from enum import IntEnum
from itertools import pairwise
from typing import Final

from common.releases.progress import Progress, ServiceChange, Stage
from common.services.graph import CycleError, depth_first
from common.services.written_data import may_share

_ROUTER_PORTS: Final = (("tcp", 80), ("tcp", 443))


class Reason(IntEnum):
    """Why a service comes after another one. A cycle is broken at its weakest reason."""

    PREFERENCE = 0
    """It only orders the writes of one step."""
    PREPARATION = 1
    """The next owner of its route depends on the other one. Stopping earlier would only queue requests for longer."""
    HANDOVER = 2
    """The other one takes over its route, and does not serve yet."""
    AUTH = 3
    """The other one is its new auth service, which routers cannot ask before its handover."""
    PREDECESSOR = 4
    """The other one must first give up a route, or its data."""
    DEPENDENCY = 5
    CONVERGENCE = 6
    """The other one must converge: until then it reserves a port, or a check would be too early."""


class Precedence:
    """Raises ``CycleError`` if the services cannot be written in any order."""

    def __init__(self, changes: Sequence[ServiceChange], progress: Progress) -> None:
        self._progress = progress
        self.changes: Final = {change.name: change for change in changes}
        pending = [change for change in changes if change.stage is not Stage.COMPLETE]
        self._unwritten = [
            change for change in pending if change.new.exists and not change.is_written
        ]
        self._claimants = [
            change
            for change in self._unwritten
            if change.new.ports or _gained_data(change) or change.new.routes - change.old.routes
        ]
        self._names = {change.name.casefold(): change.name for change in self._unwritten}
        self._wanted = {route: change.name for change in changes for route in change.new.routes}
        self._crowding = {name for names in progress.needs_room_of.values() for name in names}
        self.earlier: Final[dict[str, dict[str, Reason]]] = {
            change.name: {} for change in pending if change.new.exists
        }
        self.handovers: Final[dict[str, dict[str, str]]] = {}
        """By service, the routes that it serves until their next owners do."""
        self.successors: Final[dict[str, list[str]]] = {}
        """By service, those that it stops for. A pruned one is removed with the first of them, or at once."""
        for change in pending:
            (self._add_update if change.new.exists else self._add_removal)(change)
        self._add_waits()
        self.groups: Final = _sharing_groups(changes)
        """The services that share volumes, which must run on one node."""
        self.order: Final = self._ordered(_most_constrained_first(self.earlier, self.groups))

    def takers(self, change: ServiceChange) -> dict[str, str]:
        """The routes that a service gives up to another one, each with that service."""
        lost = sorted(change.old.routes - change.new.routes)
        return {route: self._wanted[route] for route in lost if route in self._wanted}

    def _add(self, name: str, other: str, reason: Reason) -> None:
        is_wanted = other in self.changes and self.changes[other].new.exists
        if name in self.earlier and is_wanted and other != name:
            self.earlier[name][other] = max(reason, self.earlier[name].get(other, reason))

    def _can_stay(self, change: ServiceChange) -> bool:
        is_active = change.name in self._progress.active and not change.old.is_job
        return self._progress.is_leader and is_active and change.name not in self._crowding

    def _add_handovers(self, change: ServiceChange) -> None:
        self.handovers[change.name] = {
            route: taker
            for route, taker in self.takers(change).items()
            if self._progress.owners.get(route) == change.name
            and taker not in self._progress.serving
        }

    def _add_update(self, change: ServiceChange) -> None:
        takers, lost = list(self.takers(change).values()), change.old.data - change.new.data
        is_stopped = change.old.is_exclusive and not change.new.has_replicas
        if is_stopped:
            self.successors[change.name] = takers
        gives_data = any(may_share(lost, _gained_data(self.changes[name])) for name in takers)
        if is_stopped or gives_data or not self._progress.is_leader:
            for name in takers:
                self._add(name, change.name, Reason.PREDECESSOR)
                for needed in (
                    item for item in self.changes[name].new.dependencies if item.required
                ):
                    self._add(change.name, needed.service, Reason.PREPARATION)
        elif self._can_stay(change):
            self._add_handovers(change)
            for name in self.handovers[change.name].values():
                self._add(change.name, name, Reason.HANDOVER)
        else:
            for name in takers:
                self._add(name, change.name, Reason.PREFERENCE)

    def _add_removal(self, change: ServiceChange) -> None:
        old, progress, others = change.old, self._progress, self._unwritten
        takers = [name for name in self.takers(change).values() if name in self.earlier]
        # Only the leader sees whether a reservation is in the way.
        if change.name in self._crowding or (old.has_reservation and not progress.is_leader):
            self.successors[change.name] = []
            return
        found = [other.name for other in self._claimants if _displaces(other, change)]
        found += filter(None, [self._names.get(change.name.casefold())])
        if old.is_exclusive or not self._can_stay(change):
            found += takers
        if old.is_exclusive:  # clients must not write to two databases by one name
            found += (other.name for other in others if old.aliases & other.new.aliases)
        if old.is_exclusive and not found:
            found = [other.name for other in others if may_share(old.data, other.new.data)]
            found = found or [other.name for other in others if _begins_exclusive_work(other)]
        if found or old.has_lease or not self._can_stay(change):
            self.successors[change.name] = list(dict.fromkeys(found))
        else:
            self._add_handovers(change)

    def _add_waits(self) -> None:
        released: dict[tuple[str, int], list[tuple[str, bool]]] = {}
        for change in self.changes.values():
            for port in change.old.ports - change.new.ports if change.new.exists else ():
                released.setdefault(port[:2], []).append((change.name, port.is_ingress))
        takers = {name for routes in self.handovers.values() for name in routes.values()}
        for change in self._unwritten:
            for needed in change.new.dependencies:
                reason = Reason.DEPENDENCY if needed.required else Reason.PREFERENCE
                self._add(change.name, needed.service, reason)
            for name in sorted((change.new.auth_services - change.old.auth_services) & takers):
                self._add(change.name, name, Reason.AUTH)
            for name in self._to_converge(change, released):
                self._add(change.name, name, Reason.CONVERGENCE)

    def _to_converge(
        self, change: ServiceChange, released: Mapping[tuple[str, int], Iterable[tuple[str, bool]]]
    ) -> Iterator[str]:
        for other in self.changes.values() if change.is_check else ():
            if other.new.exists and not other.is_check:
                yield other.name
        for port in sorted(change.new.ports - change.old.ports) if released else ():
            for name, is_ingress in released.get(port[:2], ()):
                if is_ingress or port.is_ingress:  # services can share a host port
                    yield name

    def _ordered(self, names: Iterable[str]) -> list[str]:
        order: dict[str, None] = {}

        def unordered(name: str) -> list[str]:
            others = (self.changes[other] for other in self.earlier[name] if other not in order)
            return [other.name for other in others if not other.is_written]

        for name in names:
            while name not in order:
                try:
                    order |= dict.fromkeys(depth_first([name], unordered))
                except CycleError as cycle:
                    self._break(cycle)
        return list(order)

    def _break(self, cycle: CycleError) -> None:
        """The first service of a swap serves its old route with its new spec, so that should change little."""

        def cost(edge: tuple[str, str]) -> tuple[int, ...]:
            change = self.changes[edge[0]]
            reason = self.earlier[change.name][edge[1]]
            return (
                reason,
                not change.can_keep_routes,
                not change.keeps_tasks,
                change.old.has_public_route,
            )

        name, other = min(pairwise(cycle.names), key=cost)
        strongest = Reason.PREDECESSOR if self._progress.is_leader else Reason.PREPARATION
        if self.earlier[name].pop(other) > strongest and not self._progress.is_rollback:
            raise cycle


def _gained_data(change: ServiceChange) -> frozenset[str]:
    return change.new.data - change.old.data


def _begins_exclusive_work(change: ServiceChange) -> bool:
    return change.new.is_exclusive and not (change.new.is_job or change.old.has_replicas)


def _displaces(change: ServiceChange, pruned: ServiceChange) -> bool:
    """Whether a service needs a port or the data of one that is pruned."""
    old = pruned.old
    if change.new.routes - change.old.routes and any(
        port[:2] in _ROUTER_PORTS for port in old.ports
    ):
        return True
    if change.new.ports:
        taken = {*(port[:2] for port in old.ports), *(_ROUTER_PORTS if old.routes else ())}
        if any(port[:2] in taken for port in change.new.ports):
            return True
    return bool(old.data) and may_share(old.data, _gained_data(change))


def _sharing_groups(changes: Sequence[ServiceChange]) -> list[list[ServiceChange]]:
    """The groups of services that are connected by shared volumes, directly or through each other."""
    users: dict[str, list[int]] = {}
    for position, change in enumerate(changes):
        for volume in change.new.volumes:
            users.setdefault(volume, []).append(position)
    groups = []
    while users:
        found, queue = set[int](), users.popitem()[1]
        while queue:
            if (position := queue.pop()) not in found:
                found.add(position)
                for volume in changes[position].new.volumes:
                    queue += users.pop(volume, ())
        groups.append(sorted(found))
    return [[changes[position] for position in group] for group in sorted(groups)]


def _most_constrained_first(
    names: Mapping[str, object], groups: Iterable[Sequence[ServiceChange]]
) -> list[str]:
    """Reorders each group: its first task chooses the node of the volume. Other services keep their positions."""
    replacement: dict[str, str] = {}
    for group in groups:
        members = [change for change in group if change.name in names]
        ranked = sorted(
            members, key=lambda change: (-len(change.new.constraints), -len(change.new.volumes))
        )
        replacement |= {old.name: new.name for old, new in zip(members, ranked, strict=True)}
    return [replacement.get(name, name) for name in names]
