"""Loses one node after another in a copy of the state."""

import logging
import math
from collections.abc import Generator, Iterator, Sequence
from dataclasses import replace
from typing import Any, Final

from common.model.node import Node, NodeState, is_down, node_name
from common.model.task import is_serving
from common.services.jobs import stack_of
from manager.autoscaling.measurements import Measurements
from manager.cluster.control_loop import Loop
from manager.cluster.quorum import why_quorum_is_lost
from manager.cluster.reasons import Code, Reason
from manager.control_loops import control_loops
from manager.dispatcher.fence_times import ELECTION_SECONDS_MAX, silence_until_down, time_to_down
from manager.dispatcher.liveness import MESSAGE_DOWN, MESSAGE_UNKNOWN
from manager.dispatcher.status_reports import node_state
from manager.dispatcher.status_writer import StatusUpdate
from manager.images.catalog import Catalog
from manager.orchestrator.slots import is_wanted
from manager.routes import routers
from manager.status.problems.drill import loss
from manager.status.problems.drill.agents import ModelAgents
from manager.status.problems.drill.effects import Effects, result_of
from manager.status.problems.drill.images import LocalImages
from manager.status.problems.drill.report import Fate, NodeResult, ServiceResult
from manager.status.problems.drill.simulation import Simulation, VirtualClock, Work
from manager.status.problems.drill.state_copy import StateCopy
from manager.status.problems.problem import natural
from manager.store.state import State
from manager.volumes.uncovered import uncovered_data

QUIET_SECONDS: Final = 60.0
"""The swarm has settled once no affected service has made progress for this long, after every lease has expired."""
SECONDS_MAX: Final = 6 * 3600.0
STEPS_MAX: Final = 200_000
"""This and the virtual time are limits for each node."""

log = logging.getLogger(__name__)


class Drill:
    """The state at one moment."""

    def __init__(
        self, state: State, managers: loss.Managers, now: float, catalog: Catalog | None = None
    ) -> None:
        """Without the leader's ``catalog``, every image is assumed to be available."""
        self._copy = StateCopy(state)
        self._state = self._copy.state
        self._managers, self._now, self._catalog = managers, now, catalog
        self._images = LocalImages()
        self._at_rest: set[Work] = set()
        self._uncovered: list[Reason] = []
        self.results: list[NodeResult] = []

    def steps(self, node_ids: Sequence[str]) -> Iterator[None]:
        """Fills ``results``; yields after each small step. It can run once."""
        yield from self._copy.load(self._loops(VirtualClock(self._now)))
        if self._catalog is not None:
            yield from self._images.read(self._state, self._catalog)
        for stack in sorted(self._state.protected_stacks.keys()):
            self._uncovered += uncovered_data(self._state, stack)
            yield
        yield from self._find_rest()
        for node_id in node_ids:
            yield from self._lose(self._state.nodes[node_id])

    def _loops(self, clock: VirtualClock) -> Sequence[Loop[Any]]:
        return control_loops(clock, lambda: math.inf, Measurements(clock.monotonic))

    def _find_rest(self) -> Iterator[None]:
        """Reconciles nodes and running services once, so that each loss costs only what it touches."""
        state, clock = self._state, VirtualClock(self._now)
        calm = {node.id for node in state.nodes.values() if not is_down(node)}
        for service in state.services.values():
            wanted = filter(is_wanted, state.tasks_of_service(service.id))
            if service.job_status is None and all(is_serving(one, state.nodes) for one in wanted):
                calm.add(service.id)
            yield
        simulation = Simulation(self._copy, clock)
        for loop, keys in map(self._copy.started, self._loops(clock)):
            for key in filter(calm.__contains__, keys):
                try:
                    decision = simulation.decide(loop, key)
                    # The timers of a node that is up only repeat checks, as of its standbys' places.
                    is_waiting = decision.look_again_at is not None and key not in state.nodes
                    if not (decision.changes or is_waiting):
                        self._at_rest.add((loop.name, key))
                except Exception:  # the key is not at rest, so each loss meets the error again
                    log.exception("%s failed to reconcile %s in a drill", loop.name, key)
                yield

    def _lose(self, node: Node) -> Iterator[None]:
        state, no_quorum = self._state, why_quorum_is_lost(self._state, self._managers, node.id)
        lost_at = self._now if is_down(node) else loss.worst_moment(state, node.id, self._now)
        effects = Effects(state, node.id, lost_at)
        if no_quorum is None:
            simulation = Simulation(self._copy, VirtualClock(lost_at))
            is_settled = yield from _bounded(self._simulate(simulation, node, effects))
            found = {}
            for one in effects.results(simulation.clock.at, is_settled=is_settled):
                found[one.id] = one
                yield
            yield from simulation.undo()
        else:
            found = {one.id: one for one in effects.results_without_quorum(no_quorum)}
        others = _other_routers(state, node)
        found |= _unrouted(state, found) if others == 0 else {}
        found |= _dependents(state, found)
        fates = list(Fate)
        services = sorted(
            (one for one in found.values() if not _is_expendable(state, one)),
            key=lambda one: (fates.index(one.fate), natural(one.name)),
        )
        self.results.append(
            NodeResult(
                id=node.id,
                name=node_name(node),
                keeps_quorum=no_quorum is None,
                is_only_manager=self._managers.keys() == {node.id},
                notes=tuple(self._notes(node, others, has_quorum=no_quorum is None)),
                services=tuple(services),
            )
        )

    def _leads(self, node: Node) -> bool:
        return node.id in self._managers and self._managers[node.id].leader

    def _simulate(self, simulation: Simulation, node: Node, effects: Effects) -> Iterator[None]:
        """Ends once the swarm has settled."""
        state, clock, down_at = self._state, simulation.clock, simulation.clock.at
        agents = ModelAgents(node.id, lambda task: self._images.why_missing(node.id, task))
        yield from simulation.start([*self._loops(clock), agents], self._at_rest)
        leader_died = self._leads(node)
        if not is_down(node):
            down_at += time_to_down(state.cluster(), leader_died=leader_died).worst
            simulation.commit(loss.worst_case(state, node.id, self._now, down_at))
        if leader_died:
            clock.at += ELECTION_SECONDS_MAX
            _write(simulation, node_state(node.id, NodeState.UNKNOWN, MESSAGE_UNKNOWN))
        while clock.at < down_at:
            yield from simulation.settle()
            clock.at = min(simulation.next_at, down_at)
        seen, fenced_at = len(simulation.log), down_at + effects.longest_wait()
        if not is_down(node):
            silence = silence_until_down(state.cluster(), leader_died=leader_died)
            _write(simulation, node_state(node.id, NodeState.DOWN, MESSAGE_DOWN, silence))
        yield from self._await_rest(simulation, node.id, effects, seen, fenced_at)

    def _await_rest(
        self, simulation: Simulation, node_id: str, effects: Effects, seen: int, fenced_at: float
    ) -> Iterator[None]:
        """From the moment at which the node is down; ``seen`` is the length of the log before that."""
        clock, down_at = simulation.clock, simulation.clock.at
        waits, down = effects.source_waits(), self._state.nodes[node_id]
        silent_since = down.updated_at - down.status.silent_seconds
        while True:
            yield from simulation.settle()
            for changed in simulation.log[seen:]:
                effects.note(clock.at, changed)
            seen, next_at = len(simulation.log), simulation.next_at
            if effects.is_over:
                return
            if next_at > max(fenced_at, effects.progress_at) + QUIET_SECONDS:
                # A failover may wait for hours, in which the loops only repeat their checks.
                ends = [silent_since + wait for wait in waits if silent_since + wait > clock.at]
                if not ends:
                    return
                next_at = fenced_at = min(ends)
            if next_at > down_at + max(waits, default=0.0) + SECONDS_MAX:
                raise _UnsettledError
            clock.at = next_at

    def _notes(self, node: Node, other_routers: int | None, *, has_quorum: bool) -> Iterator[str]:
        if len(self._state.nodes) == 1:
            yield "it is the only node"
        elif is_down(node):
            yield "it is down already, so this is what is still to come"
        elif not has_quorum:
            yield "the swarm would lose its quorum"
        elif self._leads(node):
            yield "it is the leader, so the other managers first elect a new one"
        state = self._state
        here = {task.service_name for task in state.tasks_of_node(node.id) if is_wanted(task)}
        reasons = [reason for reason in self._uncovered if here.intersection(reason.services)]
        reasons += loss.pair_notes(state, state.standbys_by_source.of(node.id))
        yield from (reason.text(state) for reason in reasons)
        if other_routers:
            yield f"requests to a lost router's address would fail; the swarm has {other_routers + 1} routers"


class _UnsettledError(Exception):
    """A limit is reached."""


def _bounded(steps: Iterator[None]) -> Generator[None, None, bool]:
    """Runs the steps; returns whether they have come to their end."""
    try:
        for count, _ in enumerate(steps):
            if count >= STEPS_MAX:
                return False
            yield
    except _UnsettledError:
        return False
    except Exception:  # as on a leader, the error of one loop must not end the others, or `status`
        log.exception("a control loop failed in a drill")
        return False
    return True


def _write(simulation: Simulation, update: StatusUpdate) -> None:
    if change := update.change(simulation.state):
        simulation.commit((change,))


def _is_expendable(state: State, result: ServiceResult) -> bool:
    """A clone can be made again. It counts only if it lasts and has asked for protection."""
    service = state.services.get(result.id)
    clone = state.clone_named(stack_of(service)) if service else None
    return clone is not None and (clone.rehearsal is not None or not result.is_protected)


def _other_routers(state: State, node: Node) -> int | None:
    """How many other nodes serve the routes; None if this one does not."""
    if is_down(node) or not routers.is_router(state, node.id):
        return None
    excluded = {node.id, *routers.withdrawn_routers(state)}
    others = (one for one in routers.selected_nodes(state) if one.id not in excluded)
    return sum(routers.is_serving(state, one) for one in others)


def _unrouted(state: State, found: dict[str, ServiceResult]) -> dict[str, ServiceResult]:
    """Without a router, a service with a route is down for its clients."""
    index = state.services_by_host
    return {
        service.id: replace(
            result_of(state, service, Fate.STAYS_DOWN),
            reason=Reason(Code.NO_ROUTER, services=(service.spec.name,), detail=host),
        )
        for host in sorted(index.keys(), reverse=True)
        for service in index.of(host)
        if service.id not in found or found[service.id].fate not in (Fate.STAYS_DOWN, Fate.UNKNOWN)
    }


def _dependents(state: State, found: dict[str, ServiceResult]) -> dict[str, ServiceResult]:
    """Tasks that run are not stopped for a dependency, but may be of little use."""
    return {
        service.id: replace(
            result_of(state, service, Fate.KEEPS_RUNNING),
            reason=Reason(Code.DEPENDENCY_DOWN, services=(one.name,)),
        )
        for one in found.values()
        if one.fate is Fate.STAYS_DOWN
        for service in state.services_depending_on(one.name)
        if service.id not in found
        and any(is_serving(task, state.nodes) for task in state.tasks_of_service(service.id))
    }
