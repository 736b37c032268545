"""The nodes and their load, updated by each committed change.

It is never rebuilt: each committed change updates one node. A proposed assignment is counted at once (``expect``), so
that the next decision need not wait for the log; ``forget`` reverts it if it was refused.

Nodes with recent failures of a service version come last for its next tasks; so does a node that rejected one, from
the first time on. Nodes that cannot serve a network of the task come after those.
"""

from collections import deque
from collections.abc import Collection, Mapping, Sequence

from common.cache import BoundedCache
from common.model.node import Node, is_down
from common.model.resources import GenericResource
from common.model.task import ReplaceReason, Task, TaskState, was_refused
from manager.cluster.connectivity import unable_nodes
from manager.scheduler.node_load import NodeLoad
from manager.scheduler.pools import Changelog, Pool, Pools
from manager.scheduler.requirements import Requirement, Requirements
from manager.store.changes import AssignTask
from manager.store.indexes import SUSPECT, networks_of_task
from manager.store.state import State

FAILURES_MAX = 5
"""Failures within the window that make a node rank last (SwarmKit's ``maxFailures``)."""
FAILURE_WINDOW_SECONDS = 300.0
"""SwarmKit's ``monitorFailures``."""
REMEMBERED_MAX = 100_000
"""The most recorded failures; the oldest are dropped."""
NETWORK_SETS_MAX = 64
"""The size of the cache of ``Cluster.unable``."""

ServiceVersion = tuple[str, int]
"""The id of a service and the version of its spec."""

_NONE: Mapping[NodeLoad, int] = {}
ASSIGNED, RUNNING, COMPLETE = TaskState.ASSIGNED, TaskState.RUNNING, TaskState.COMPLETE
_FAILED = frozenset({TaskState.FAILED, TaskState.REJECTED})
_NO_TASKS: Mapping[NodeLoad, int] = {}
Place = tuple[str, bool]
"""The node id of a task, and whether it is to run there (and is not being stopped)."""


class Failures:
    """Recent task failures by service version and node."""

    def __init__(self) -> None:
        self._moments: dict[ServiceVersion, dict[NodeLoad, deque[float]]] = {}
        self._order: deque[tuple[ServiceVersion, NodeLoad]] = deque()

    def add(self, version: ServiceVersion, load: NodeLoad, at: float) -> None:
        """Records a failed task."""
        self._moments.setdefault(version, {}).setdefault(load, deque()).append(at)
        self._order.append((version, load))
        while len(self._order) > REMEMBERED_MAX or self._is_over(self._order[0], at):
            self._forget_first()

    def failing(self, version: ServiceVersion, now: float) -> Mapping[NodeLoad, int]:
        """The nodes with too many failures of that version, with their number."""
        by_node = self._moments.get(version)
        if by_node is None:
            return _NONE
        since = now - FAILURE_WINDOW_SECONDS
        counts = {
            load: sum(at > since for at in moments)
            for load, moments in by_node.items()
            if len(moments) >= FAILURES_MAX
        }
        return {load: count for load, count in counts.items() if count >= FAILURES_MAX}

    def _is_over(self, first: tuple[ServiceVersion, NodeLoad], now: float) -> bool:
        version, load = first
        return self._moments[version][load][0] < now - FAILURE_WINDOW_SECONDS

    def _forget_first(self) -> None:
        version, load = self._order.popleft()
        by_node = self._moments[version]
        by_node[load].popleft()
        if not by_node[load]:
            del by_node[load]
        if not by_node:
            del self._moments[version]


def _place(task: Task | None) -> Place | None:
    """The node on which a task uses resources: from its assignment until it has ended."""
    if task is None or not task.node_id or not ASSIGNED <= task.status.state <= RUNNING:
        return None
    return task.node_id, task.desired_state <= COMPLETE


class Cluster:
    """All nodes with their load, and the indexes that the scheduler needs."""

    def __init__(self, state: State | None = None) -> None:
        """Which nodes cannot serve a network is read from ``state``; without it all can."""
        self._state = state
        self._unable = BoundedCache[tuple[str, ...], Mapping[NodeLoad, int]](NETWORK_SETS_MAX)
        self._loads: dict[str, NodeLoad] = {}
        self._service_tasks: dict[str, dict[NodeLoad, int]] = {}
        self._expected: dict[str, AssignTask] = {}
        self._requirements = Requirements()
        self._pools = Pools(self._loads)
        self._disk_faults: dict[NodeLoad, int] = {}
        """Nodes with a disk fault: they rank last for every service."""
        self.failures = Failures()
        self.gains: Changelog[NodeLoad] = Changelog()
        """Nodes that joined, changed or lost a task: there may be room for waiting tasks."""
        self.stamp = 0
        """Changes with every update: data derived from an older value may be outdated."""

    # ------------------------------------------------------------------------------ questions

    @property
    def nodes(self) -> Sequence[NodeLoad]:
        """All nodes, ready or not."""
        return [load for load in self._loads.values() if load.node is not None]

    def node(self, node_id: str) -> NodeLoad | None:
        """The node with that id."""
        load = self._loads.get(node_id)
        return None if load is None or load.node is None else load

    def requirement_of(self, task: Task) -> Requirement:
        """The requirements of a task."""
        return self._requirements.of(task)

    def pool_of(self, requirement: Requirement) -> Pool:
        """The eligible nodes, ordered by load."""
        return self._pools.of(requirement)

    def service_tasks(self, service_id: str) -> Mapping[NodeLoad, int]:
        """The number of tasks of a service on each node."""
        return self._service_tasks.get(service_id, _NO_TASKS)

    def is_expected(self, task: Task) -> bool:
        """Whether the task's assignment is proposed, and its commit has not been taken in."""
        return task.id in self._expected

    def failing(self, version: ServiceVersion, now: float) -> Mapping[NodeLoad, int]:
        """The nodes that rank last for this version, with their number of failures."""
        failing = self.failures.failing(version, now)
        return {**self._disk_faults, **failing} if self._disk_faults else failing

    def unable(self, task: Task) -> Mapping[NodeLoad, int]:
        """The nodes that cannot serve a network of the task, with a weight above any number of failures."""
        if self._state is None or not self._state.nodes_by_report.of(SUSPECT):
            return _NONE
        networks = tuple(networks_of_task(task))
        if (found := self._unable.get(networks)) is None:
            found = self._unable[networks] = {
                load: REMEMBERED_MAX + impairment.kind
                for node_id, impairment in unable_nodes(self._state, networks).items()
                if (load := self.node(node_id))
            }
        return found

    def data_sites(self, service_id: str) -> Collection[int]:
        """The sites that tasks of the service prefer. Assignments count before they are committed."""
        state = self._state
        if state is None or not state.has_sites() or service_id not in state.services:
            return ()
        from manager.volumes.data_sites import sites_for_tasks  # noqa: PLC0415 - only with sites

        return sites_for_tasks(
            state,
            state.services[service_id],
            lambda service: (load.id for load in self.service_tasks(service.id)),
        )

    # -------------------------------------------------------------------------------- changes

    def node_changed(self, old: Node | None, new: Node | None) -> None:
        """Takes in a committed change of a node."""
        if old is not None and new is not None and _is_same(old, new):
            return
        node_id = (new or old or Node(id="")).id
        load = self._loads.get(node_id)
        if load is None:
            load = self._loads[node_id] = NodeLoad(node_id)
        if is_down(new) and load.occupants and not is_down(load.node):
            # Its tasks go where a drill has said, which knows the state but not its history.
            self._pools.clear()
        load.set_node(new)
        self._unable.clear()
        self._disk_faults.pop(load, None)
        if new is not None and new.description.disk_fault:
            self._disk_faults[load] = FAILURES_MAX
        self._pools.changes.append(load)
        self.gains.append(load)
        self.stamp += 1
        self._drop_if_idle(load)

    def task_changed(self, old: Task | None, new: Task | None) -> None:
        """Takes in a committed change of a task; ``old`` is the ``new`` of the former change."""
        task = new or old
        if task is None:
            return
        change = self._expected.pop(task.id, None)
        before = _place(old) if change is None else (change.node_id, True)
        after = None if new is None else _place(new)
        if before != after:
            if before is not None:
                had = (old or task) if change is None else change
                requirement = self._requirements.of(task)
                self._leave(task.service_id, before, requirement, had.generic_resources)
            if new is not None and after is not None:
                requirement = self._requirements.of(new)
                self._arrive(new.service_id, after, requirement, new.generic_resources)
        if new is not None and new.status.state in _FAILED:
            self._note_failure(old, new)

    def expect(self, task: Task, change: AssignTask, requirement: Requirement) -> None:
        """Counts a proposed assignment."""
        self._expected[task.id] = change
        place = (change.node_id, True)
        self._arrive(task.service_id, place, requirement, change.generic_resources)

    def forget(self, task: Task) -> None:
        """Reverts a refused assignment."""
        change = self._expected.pop(task.id, None)
        if change is not None:
            requirement = self._requirements.of(task)
            self.release(task.service_id, change.node_id, requirement, change.generic_resources)

    def reserve(
        self, service_id: str, node_id: str, needs: Requirement, generic: Sequence[GenericResource]
    ) -> None:
        """Counts a task that is yet to come."""
        self._arrive(service_id, (node_id, True), needs, generic)

    def release(
        self, service_id: str, node_id: str, needs: Requirement, generic: Sequence[GenericResource]
    ) -> None:
        """Reverts ``reserve``."""
        self._leave(service_id, (node_id, True), needs, generic)

    # -------------------------------------------------------------------------------- counting

    def _arrive(
        self,
        service_id: str,
        place: Place,
        requirement: Requirement,
        generic: Sequence[GenericResource],
    ) -> None:
        node_id, wanted = place
        load = self._loads.get(node_id)
        if load is None:
            load = self._loads[node_id] = NodeLoad(node_id)
        load.take(requirement, generic)
        self.stamp += 1
        self._pools.moves.append(load)
        if wanted:
            load.tasks += not requirement.is_clone
            counts = self._service_tasks.get(service_id)
            if counts is None:
                counts = self._service_tasks[service_id] = {}
            counts[load] = counts.get(load, 0) + 1

    def _leave(
        self,
        service_id: str,
        place: Place,
        requirement: Requirement,
        generic: Sequence[GenericResource],
    ) -> None:
        node_id, wanted = place
        load = self._loads[node_id]
        load.give_back(requirement, generic)
        self.stamp += 1
        self.gains.append(load)
        self._pools.moves.append(load)
        if wanted:
            load.tasks -= not requirement.is_clone
            counts = self._service_tasks[service_id]
            counts[load] -= 1
            if not counts[load]:
                del counts[load]
                if is_down(load.node):  # ties follow this order, which a drill must know too
                    ordered = sorted(counts.items(), key=lambda item: item[0].id)
                    self._service_tasks[service_id] = dict(ordered)
            if not counts:
                del self._service_tasks[service_id]
        self._drop_if_idle(load)

    def _drop_if_idle(self, load: NodeLoad) -> None:
        """Drops a removed node once it has no tasks."""
        if load.node is None and not load.occupants:
            self._loads.pop(load.id, None)

    def _note_failure(self, old: Task | None, new: Task) -> None:
        load = self._loads.get(new.node_id)
        if load is None or (old is not None and old.status.state == new.status.state):
            return
        version = new.service_id, new.spec_version
        is_move = new.replacement is not None and new.replacement.reason is ReplaceReason.REBALANCE
        for _ in range(
            FAILURES_MAX if is_move or was_refused(new) else 1
        ):  # these count fully at once
            self.failures.add(version, load, new.status.applied_at)
        self.stamp += 1


def _is_same(old: Node, new: Node) -> bool:
    """Whether nothing changed that affects scheduling."""
    is_alike = old.status == new.status and old.spec == new.spec and old.site == new.site
    return is_alike and old.description == new.description
