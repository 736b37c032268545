"""Decides the next writes of a deploy, a rollback or a clone. Pure.

1. A service is written when its dependencies are met, and when the previous owner of its ports has converged.
2. A service gives up a route when the next owner serves. If that one waits for it, as in a swap, it is first written
   with its old and its new routes.
3. A service is pruned when all others have converged. If it must not run beside its successor, it is removed in the
   step that writes the successor.
4. No step leaves a route without a service: the next owner is written at once, and routers queue its requests.
"""

from collections.abc import Collection, Iterator, Sequence
from collections.abc import Set as AbstractSet

from common.releases.precedence import Precedence, Reason
from common.releases.progress import Progress, ServiceChange, Stage, Writes
from common.services.graph import reachable


def next_writes(changes: Sequence[ServiceChange], progress: Progress) -> Writes:
    """The writes that are due now.

    Raises:
        CycleError: services wait for each other's ports; without the leader, also for routes.
    """
    graph, urgent = Precedence(changes, progress), set[str]()
    while True:
        step = _Step(graph, progress, urgent)
        if urgent.issuperset(stranded := list(step.stranded_takers())):
            return step.result()
        urgent |= reachable(stranded, lambda name: graph.earlier.get(name, ()))


def planned_order(changes: Sequence[ServiceChange], *, is_leader: bool) -> list[str]:
    """The services in the order in which a release writes them if each converges at once; raises as ``next_writes``."""
    names = {change.name for change in changes}
    progress = Progress(is_leader=is_leader, is_detached=True, converged=names)
    return list(next_writes(changes, progress).stages)


class _Step:
    """One pass over the services. The ``urgent`` ones wait for nothing that the orchestrator can wait for."""

    def __init__(self, graph: Precedence, progress: Progress, urgent: AbstractSet[str]) -> None:
        self._graph, self._progress, self._urgent = graph, progress, urgent
        self._stages: dict[str, Stage] = {}
        self._waiting: dict[str, Sequence[str]] = {}
        self._is_submitted = True
        self._displaced: dict[str, list[str]] = {}
        pruned = [
            name
            for name, change in graph.changes.items()
            if not change.new.exists and change.stage is Stage.NONE
        ]
        for name in filter(graph.successors.__contains__, pruned):
            self._remove(name, graph.successors[name])
            for successor in graph.successors[name]:
                self._displaced.setdefault(successor, []).append(name)
        for name in graph.order:
            self._write(graph.changes[name])
        self._move_together()
        unsettled = self._unsettled()
        for name in filter(graph.handovers.__contains__, pruned):
            self._remove(name, self._awaited_takers(name) or unsettled)

    def _remove(self, name: str, awaited: Sequence[str]) -> None:
        if awaited or not self._progress.may_remove:
            self._waiting[name] = awaited if self._progress.may_remove else ()
        else:
            self._stages[name] = Stage.COMPLETE
            self._waiting.pop(name, None)

    def _write(self, change: ServiceChange) -> None:
        name, displaced = change.name, self._displaced.get(change.name, [])
        if (
            change.is_written and name in self._progress.failed
        ):  # its last write would retry the update
            self._waiting[name] = ()
            return
        earlier = self._graph.earlier[name].items()
        awaited = [other for other, reason in earlier if self._waits(change, other, reason)]
        if awaited := awaited or ([] if self._progress.may_remove else displaced):
            self._waiting[name] = awaited
            return
        for other in displaced:
            self._remove(other, ())
        if change.can_keep_routes and (takers := self._awaited_takers(name)):
            self._waiting[name] = takers
            if not change.is_written:
                self._stages[name] = Stage.WITH_OLD_ROUTES
        else:
            self._stages[name] = Stage.COMPLETE

    def _waits(self, change: ServiceChange, other: str, reason: Reason) -> bool:
        progress, is_urgent = self._progress, change.name in self._urgent
        if reason is Reason.PREFERENCE:
            return False
        if reason in (Reason.HANDOVER, Reason.AUTH):
            return not is_urgent
        is_late = False
        if reason is Reason.CONVERGENCE and not progress.is_rollback:
            is_late = other not in progress.converged and not (is_urgent and progress.is_leader)
            self._is_submitted &= not is_late
        elif reason is not Reason.PREDECESSOR and self._awaits_dependencies(change):
            is_late = not self._is_met(change, other)
            self._is_submitted &= progress.is_detached or not is_late
        return is_late or not self._is_written(other)

    def _awaits_dependencies(self, change: ServiceChange) -> bool:
        """Even a detached deploy keeps the old owner of a route until the migration of the next one has succeeded."""
        progress, graph = self._progress, self._graph
        if progress.is_rollback or change.name in self._urgent:
            return False
        outgoing = (change.name, *self._displaced.get(change.name, ()))
        return not progress.is_detached or (
            progress.is_leader
            and any(
                name in progress.active and graph.takers(graph.changes[name]) for name in outgoing
            )
        )

    def _is_met(self, change: ServiceChange, dependency: str) -> bool:
        graph, progress = self._graph, self._progress
        if not graph.changes[dependency].is_written or dependency in progress.failed:
            return False
        dependents = (change, *(graph.changes[name] for name in graph.takers(change).values()))
        needed = (item for dependent in dependents for item in dependent.new.dependencies)
        return not any(item.service == dependency and item in progress.unmet for item in needed)

    def _is_written(self, name: str) -> bool:
        stage = self._stages.get(name)
        return self._graph.changes[name].is_written or stage not in (None, Stage.CONSTRAINTS)

    def _awaited_takers(self, name: str) -> list[str]:
        return sorted({*self._graph.handovers.get(name, {}).values()})

    def _move_together(self) -> None:
        """Services that share a volume get their new constraints together, or each would get its own copy."""
        for group in self._graph.groups:
            moving = [
                change
                for change in group
                if change.old.exists and change.old.constraints != change.new.constraints
                if change.stage is Stage.NONE
            ]
            if any(change.name in self._stages for change in moving):
                for change in (change for change in moving if change.can_move_early):
                    self._stages.setdefault(change.name, Stage.CONSTRAINTS)

    def _unsettled(self) -> list[str]:
        """The services whose old tasks may still use a pruned one."""
        progress = self._progress
        if progress.is_detached or (progress.is_rollback and progress.failed):
            return []
        return [
            name
            for name, change in self._graph.changes.items()
            if change.new.exists and not change.is_check
            if change.stage is not Stage.COMPLETE or name not in progress.converged
        ]

    def stranded_takers(self) -> Iterator[str]:
        """The services that this step does not write, although it takes their route from its old owner."""
        for name, stage in self._stages.items():
            if stage is Stage.COMPLETE and name in self._progress.active:
                takers = self._graph.takers(self._graph.changes[name]).values()
                yield from (taker for taker in takers if not self._is_written(taker))

    def result(self) -> Writes:
        """The writes of this step."""
        predecessors = {name: [*names] for name, names in self._progress.needs_room_of.items()}
        for name in self._stages:
            old = self._graph.changes[name].old
            stops_first = old.is_exclusive or any(not port.is_ingress for port in old.ports)
            for successor in self._graph.successors.get(name, ()) if stops_first else ():
                predecessors.setdefault(successor, []).append(name)
        return Writes(
            stages=self._stages,
            waiting=self._waiting,
            owners=self._owners(),
            predecessors=predecessors,
            is_submitted=self._is_submitted,
            is_stuck=bool(self._progress.failed) and not self._stages and self._is_stuck(),
        )

    def _owners(self) -> dict[str, str]:
        """Routers can ask an auth service only while it has a route, so it keeps that as long as it is asked."""
        graph, owners, kept = self._graph, dict[str, str](), dict[str, str]()
        unwritten = (graph.changes[name] for name in graph.order if not self._is_written(name))
        asked = {
            name
            for change in unwritten
            for name in change.old.auth_services - change.new.auth_services
        }
        for name in self._waiting:
            for route, taker in graph.takers(graph.changes[name]).items():
                owners[route] = taker
                is_needed = route in graph.handovers.get(name, ()) or name in asked
                if is_needed and self._progress.owners.get(route) == name:
                    kept[route] = name
        return owners | kept

    def _is_stuck(self) -> bool:
        waiters: dict[str, list[str]] = {}
        for name, change in self._graph.changes.items():
            awaited: Collection[str] = self._waiting.get(name, ())
            if change.is_written and name not in self._progress.converged:
                needed = (item.service for item in change.new.dependencies if item.required)
                awaited = [*awaited, *needed]
            for other in awaited:
                waiters.setdefault(other, []).append(name)
        blocked = reachable(self._progress.failed, lambda name: waiters.get(name, ()))
        return self._waiting.keys() <= blocked
