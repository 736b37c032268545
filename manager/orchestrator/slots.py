"""Slots of services. Tasks are replaced within a slot; a service counts slots, never tasks."""

import math
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import count

from common.model.node import Node
from common.model.routes import RouteFailure
from common.model.service import Revision, Service
from common.model.task import Task, TaskSpec, TaskState
from common.services.revisions import last_good_revision, spec_of
from common.services.rollout_labels import update_deadline_seconds
from manager.autoscaling.autoscaler import IDLE, Busyness
from manager.autoscaling.view import Load
from manager.orchestrator.tasks import is_dirty
from manager.volumes.placed_tasks import PlacedTasks

_OWN_ENDS = frozenset({TaskState.COMPLETE, TaskState.FAILED, TaskState.REJECTED})
Standing = tuple[bool, int, str]
"""The sort criteria for removing slots: whether the slot is idle, its number, and its node if there is one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Slot:
    """The tasks of one slot, oldest first, without those to be removed."""

    number: int = 0
    """1, 2, … of a replicated service; 0 of a global one."""
    node_id: str = ""
    """The node id, for a global service."""
    wanted: tuple[Task, ...] = ()
    """Tasks that should run."""
    past: tuple[Task, ...] = ()
    """Tasks that were told to stop, whether they have ended or not."""
    leaving: tuple[Task, ...] = ()
    """Tasks with a lease or a volume that are being removed and still run: the slot waits for them."""

    @property
    def tasks(self) -> tuple[Task, ...]:
        """All tasks, oldest first."""
        return tuple(sorted((*self.past, *self.wanted), key=age)) if self.past else self.wanted

    @property
    def last_tried(self) -> Task | None:
        """The newest stopped task that was assigned to a node: its end decides about a restart.

        A successor that never ran does not count if the task that it was to replace has outlasted it. Release 0.1.0 did
        not mark successors, so neither does a cancelled task that a completed one has outlasted.
        """
        stopped_at = {task.id: task.updated_at for task in self.past}
        completed = (task for task in self.past if task.status.state is TaskState.COMPLETE)
        completed_at = max((task.updated_at for task in completed), default=-1.0)

        def counts(task: Task) -> bool:
            if task.running_at or task.status.state is TaskState.COMPLETE:
                return True
            if task.replacement is None:
                return ended_by_itself(task) or completed_at < task.updated_at
            return stopped_at.get(task.replacement.task_id, -1.0) < task.updated_at

        return max(filter(counts, filter(was_assigned, self.past)), key=age, default=None)

    @property
    def newest(self) -> Task | None:
        """The newest task, which determines the state of the slot."""
        return max(self.wanted or self.past, key=age, default=None)

    @property
    def key(self) -> tuple[int, str]:
        """Identifies the slot within its service."""
        return self.number, self.node_id


def age(task: Task) -> tuple[float, float, str]:
    """The sort key of tasks by age."""
    return task.created_at, task.status.applied_at, task.id


def incumbent_and_successor(tasks: Sequence[Task]) -> tuple[Task, Task | None]:
    """The task that stands for a slot, and the one that is to replace it.

    The successor has the later revision, even if the incumbent was restarted since.
    """
    if len(tasks) == 1:
        return tasks[0], None
    replaced = {task.replacement.task_id for task in tasks if task.replacement is not None}
    *older, newest = sorted(
        tasks, key=lambda task: (task.id not in replaced, task.spec_version, age(task))
    )
    return next(filter(is_running, older), older[0]), newest


def is_unschedulable(task: Task) -> bool:
    """Whether the allocator or the scheduler has found no place for the task."""
    return task.status.state <= TaskState.PENDING and bool(task.status.err)


def is_wanted(task: Task) -> bool:
    """Whether the task should run, now or later."""
    return task.desired_state <= TaskState.COMPLETE


def has_ended(task: Task) -> bool:
    """Whether the task has ended."""
    return task.status.state > TaskState.RUNNING


def ended_by_itself(task: Task) -> bool:
    """Whether the task ended on its own: completed, failed or was rejected."""
    return task.status.state in _OWN_ENDS


def has_failed(task: Task) -> bool:
    """Whether the task failed or was rejected."""
    return task.status.state in (TaskState.FAILED, TaskState.REJECTED)


def was_assigned(task: Task) -> bool:
    """Whether the task was assigned to a node."""
    return task.status.state >= TaskState.ASSIGNED


def was_just_assigned(before: Task, task: Task) -> bool:
    """Whether this change assigned the task: the scheduler may not have seen the latest state of the node."""
    return before.status.state < TaskState.ASSIGNED == task.status.state


def is_running(task: Task) -> bool:
    """Whether the task is running."""
    return task.status.state == TaskState.RUNNING


def by_number(tasks: Iterable[Task]) -> dict[int, Slot]:
    """The slots of a replicated service."""
    lists: dict[int, list[Task]] = {}
    for task in tasks:
        if task.desired_state < TaskState.REMOVE:
            lists.setdefault(task.slot, []).append(task)
    return {number: slot_with(own, number=number) for number, own in lists.items()}


def by_node(tasks: Iterable[Task]) -> dict[str, Slot]:
    """The slots of a global service."""
    lists: dict[str, list[Task]] = {}
    for task in tasks:
        if task.desired_state < TaskState.REMOVE:
            lists.setdefault(task.node_id, []).append(task)
    return {node_id: slot_with(own, node_id=node_id) for node_id, own in lists.items()}


def slot_with(tasks: list[Task], *, number: int = 0, node_id: str = "") -> Slot:
    """Creates a slot from its tasks."""
    if len(tasks) > 1:
        tasks.sort(key=age)
    wanted = tuple(filter(is_wanted, tasks))
    past = () if len(wanted) == len(tasks) else tuple(t for t in tasks if not is_wanted(t))
    return Slot(number=number, node_id=node_id, wanted=wanted, past=past)


def standing(slot: Slot, *, is_broken: bool = False) -> Standing:
    """The sort criteria of a slot. One that a failed revision has broken ranks like one without a node."""
    task = incumbent_and_successor(slot.wanted)[0] if slot.wanted else slot.newest
    node_id = task.node_id if task is not None and not is_broken else ""
    return not _runs(slot), slot.number, node_id


def surplus(
    standings: Iterable[Standing],
    replicas: int,
    busy: Mapping[int, Busyness] | None = None,
    branches: Mapping[str, tuple[str, ...]] | None = None,
    near: Collection[str] = (),
) -> list[int]:
    """The numbers of the slots to remove so that ``replicas`` remain.

    ``branches`` has each node's values of the spread preferences. The fullest branch loses a slot first, level by
    level, which reverses the scheduler's order. Then the least ``busy`` go first. Among equals, those without a node go
    first, then those on nodes with the most replicas, then those that do not run, then those that are not on a node
    ``near`` the data, then higher numbers.
    """

    def idleness(number: int) -> tuple[float, ...]:
        return tuple(-value for value in busy.get(number, IDLE)) if busy else ()

    copies: dict[str, int] = {}
    ranked: list[tuple[tuple[float, ...], float, bool, bool, int, str]] = []
    for idle, is_stopped, number, node_id in sorted((idleness(one[1]), *one) for one in standings):
        nth_copy = float("inf")
        if node_id:
            nth_copy = copies[node_id] = copies.get(node_id, 0) + 1
        ranked.append((idle, nth_copy, is_stopped, node_id not in near, number, node_id))
    slots = [(number, node_id) for *_, number, node_id in sorted(ranked)]
    if branches:
        for depth in range(max(map(len, branches.values())), 0, -1):
            slots = _interleaved(slots, branches, depth)
    return [number for number, _ in slots[replicas:]]


def _interleaved(
    slots: Iterable[tuple[int, str]], branches: Mapping[str, tuple[str, ...]], depth: int
) -> list[tuple[int, str]]:
    """Orders slots round-robin over the branches at this depth. The sort is stable, so deeper levels stay balanced."""
    turns: defaultdict[tuple[str, ...], count[int]] = defaultdict(count)

    def turn(slot: tuple[int, str]) -> float:
        branch = branches.get(slot[1])
        return math.inf if branch is None else next(turns[branch[:depth]])

    return sorted(slots, key=turn)


def _runs(slot: Slot) -> bool:
    return any(map(is_running, slot.wanted))


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceView:
    """A service with its tasks and their nodes: the input of a decision."""

    service: Service
    tasks: Collection[Task]
    nodes: Mapping[str, Node]
    waits_for: str = ""
    """Why new tasks do not start yet (``dependencies``); "" if they may."""
    volumes: PlacedTasks | None = None
    """None if the service has claimed no volume."""
    blocks_restarts: bool = False
    """Tasks of a revision that already serves have to wait, too."""
    waits_for_update: bool = False
    """What it waits for is the update of another service or the rest of a deploy, which have their own limits."""
    waits_until: float | None = None
    """When time alone may end the wait."""
    can_run: Callable[[TaskSpec], bool] = lambda _spec: True
    """Whether the secrets, configs and networks of an earlier revision still exist."""
    leads_since: float = 0.0
    """When this manager became the leader."""
    behind_at: float = -math.inf
    """When the swarm was last behind with its work; the time of the decision if it still is."""
    load: Load | None = None
    """Set during a rollout that is judged by its responses."""
    route_failure: RouteFailure | None = None
    busy: Mapping[str, Busyness] = field(default_factory=dict)
    """Of an autoscaled service, by task id."""
    data_sites: Collection[int] = ()
    blocks_updates: bool = False
    """No further slot is updated now (``error_rate_check``)."""
    keeps_old_tasks: bool = False
    """An update does not stop them yet when their successors run (``overlap``)."""
    interrupting_volumes: tuple[str, ...] = ()
    """Of a migration: the volumes that have gone back in time during its pending run."""
    pulling: frozenset[str] = frozenset()
    """The successors without a node whose image the node of their predecessor is pulling."""
    queries_ports: bool = False
    """The dispatcher asks for the listening ports of old tasks (``readiness``)."""

    @property
    def deadline_seconds(self) -> float:
        """The service's progress deadline."""
        return update_deadline_seconds(self.service.spec.labels)

    def is_dirty(self, task: Task) -> bool:
        """Whether the task must be replaced for the current revision."""
        return is_dirty(task, self.service, self.nodes.get(task.node_id))

    def restorable_revision(self) -> Revision | None:
        """The last good revision, if it can still run."""
        good = last_good_revision(self.service)
        return good if good and self.can_run(spec_of(self.service, good).task_template) else None

    def moved_at(self, now: float) -> float:
        """When one of its volumes last arrived on another node; ``now`` during a move; 0.0 if there was none."""
        return 0.0 if self.volumes is None else self.volumes.moved_at(now)

    def must_stay(self, task: Task) -> bool:
        """Whether the task stays on its node until its volumes have moved."""
        return self.volumes is not None and self.volumes.must_stay(task)

    def eviction(self, task: Task) -> str:
        """Why the task must stop now for the sake of a volume; "" if it need not."""
        return "" if self.volumes is None or has_ended(task) else self.volumes.eviction(task)

    def misplacement(self, task: Task) -> str:
        """Why a volume keeps the task on a node that its constraints exclude; "" if none does."""
        return "" if self.volumes is None or has_ended(task) else self.volumes.misplacement(task)

    def node_of(self, task: Task) -> Node | None:
        """The node of a task; None if it has none or the node was removed."""
        return self.nodes.get(task.node_id)
