"""The state of the scheduler and its next decisions, without I/O: ``loop`` does that."""

from collections import OrderedDict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from common.model.node import Node
from common.model.recovery import Recovery
from common.model.task import Task, TaskState
from common.services.service_volumes import mounts_volumes
from manager.scheduler.cluster import Cluster
from manager.scheduler.decide import decide, decide_preassigned, decide_preferred
from manager.scheduler.explain import Explanation, explain, explain_preassigned
from manager.scheduler.filters import all_filters
from manager.scheduler.locked_out_tasks import LockedOutTasks
from manager.scheduler.node_load import NodeLoad
from manager.scheduler.pending import Group, GroupKey, PreassignedTasks, UnassignedTasks
from manager.scheduler.requirements import Requirement, located
from manager.scheduler.successors import Successors
from manager.scheduler.volume_tasks import VolumeTasks
from manager.store.changes import AssignTask, ClaimVolume, ExplainTask
from manager.store.kinds import StoredObject
from manager.store.state import State

if TYPE_CHECKING:
    from manager.scheduler.failover_room import FailoverRoom

GROUP_MAX = 1000
"""The most tasks of a group per decision."""
EXPLANATIONS_MAX = 200
"""Explanations per turn."""
EXAMINED_MAX = 2000
"""Tasks per turn whose explanation is checked."""
SCANS_MAX = 2
"""New explanations per turn: each one evaluates every node."""
REFRESH_SECONDS = 5.0
"""The maximum age of an explanation while the cluster changes."""
DETAILS_SECONDS = 60.0
"""The same for its details: each change of them is a write for each task that waits."""
NEEDS_STOP = "needs the old task's place, once its node has the image: "

PENDING, COMPLETE = TaskState.PENDING, TaskState.COMPLETE


@dataclass(frozen=True, slots=True)
class Decision:
    """A task and its assignment."""

    task: Task
    change: AssignTask
    claims: tuple[ClaimVolume, ...] = ()
    """Must be in the same entry as the assignment."""


class Scheduler:
    """The cluster and the tasks that are not assigned yet."""

    def __init__(self, state: State | None = None, cluster: Cluster | None = None) -> None:
        """Volumes and the tasks that are being replaced are read from ``state``; without it they are ignored."""
        self.cluster = cluster or Cluster(state)
        self._state = state = state or State()
        self._room: FailoverRoom | None = None
        self._with_volumes = VolumeTasks(state, self.cluster)
        self._locked_out = LockedOutTasks(state)
        self._successors = Successors(state, self.cluster)
        self.awaits_commit = False
        """The last decisions affect where other tasks may run: commit them before deciding again."""
        self._unassigned = UnassignedTasks()
        self._preassigned = PreassignedTasks()
        self._seen_gains = 0
        self._full: dict[Requirement, int] = {}
        """Requirements without room on any node, with the end of ``gains`` at that time."""
        self._unexplained: OrderedDict[GroupKey, None] = OrderedDict()
        self._explaining: tuple[GroupKey, list[str]] | None = None
        """The group that is being explained, and the ids of its remaining tasks, the next one last."""
        self._unconfirmed: dict[str, Task] = {}
        self._texts: dict[tuple[str, Requirement], Explanation] = {}
        self._texts_stamp = 0
        self._refreshed_at = 0.0
        self._refreshed_stamp = 0

    # ------------------------------------------------------------------------------ what happens

    def ignores(self, item: StoredObject | None) -> bool:
        """Whether ``observe`` would do nothing: other objects matter only to failovers and to tasks with volumes."""
        if self._locked_out.tasks or (self._room is not None and self._room.is_active):
            return False
        return not isinstance(item, (Task, Node, Recovery))

    def observe(self, old: StoredObject | None, new: StoredObject | None) -> None:
        """Takes in a committed object; ``old`` is its former version."""
        present = new or old
        if isinstance(present, Task):
            self._task_changed(_task(old), _task(new))
        elif isinstance(present, Node):
            self.cluster.node_changed(
                old if isinstance(old, Node) else None, new if isinstance(new, Node) else None
            )
        if self._with_volumes.tasks:
            self._with_volumes.observe(old, new)
        if self._locked_out.tasks:
            self._locked_out.observe(old, new)
        if self._room is not None:
            self._room.observe(present)

    def refused(self, decision: Decision, stored: Task | None) -> None:
        """Reverts a decision that was not committed, and retries the task as it is stored now."""
        self.cluster.forget(decision.task)
        self._classify(decision.task, stored)
        if self._room is not None:
            self._room.is_outdated = True

    def close(self) -> None:
        """Leaves only stored tasks in the cluster, so that another scheduler can take it over."""
        if self._room is not None:
            self._room.release_all()

    def _task_changed(self, old: Task | None, new: Task | None) -> None:
        self.cluster.task_changed(old, new)
        self._classify(old, new)
        task = new or old
        if task is not None and task.replacement is not None:
            self._successors.note(task, is_gone=new is None)

    def _classify(self, old: Task | None, new: Task | None) -> None:
        if new is not None and new.status.state == PENDING and new.desired_state <= COMPLETE:
            has_volumes = mounts_volumes(new.spec) or self._with_volumes.needs_host(new)
            if has_volumes and self._locked_out.add(new):
                self._dequeue(new)
            elif new.node_id:
                self._preassigned.add(new)
            elif has_volumes:
                self._with_volumes.add(new)
            else:
                self._unassigned.add(new, self.cluster.requirement_of(new))
        elif old is not None and old.status.state == PENDING:
            self._dequeue(old)
            if self._locked_out.tasks:
                self._locked_out.discard(old.id)

    def _dequeue(self, task: Task) -> None:
        self._unassigned.discard(task.id)
        self._preassigned.discard(task)
        if self._with_volumes.tasks:
            self._with_volumes.discard(task.id)

    # ------------------------------------------------------------------------------ what to do next

    @property
    def has_work(self) -> bool:
        """Whether there is anything to decide or to explain."""
        return bool(
            self.is_deciding
            or self._unexplained
            or self._explaining
            or self._unconfirmed
            or self._locked_out.unexplained
            or self._seen_gains != self.cluster.gains.end
        )

    @property
    def is_deciding(self) -> bool:
        """Whether there is anything to decide."""
        return (
            self._unassigned.has_ready
            or self._preassigned.has_ready
            or self._with_volumes.has_unlocated
            or self._locked_out.is_outdated
            or (self._room is not None and self._room.is_outdated)
        )

    def look_again_at(self) -> float | None:
        """When explanations are outdated, if there are any."""
        waits_in_vain = len(self._unassigned) or len(self._preassigned) or self._locked_out.reasons
        is_old = self.cluster.stamp != self._refreshed_stamp
        return self._refreshed_at + REFRESH_SECONDS if waits_in_vain and is_old else None

    def next_decisions(self, now: float) -> list[Decision]:
        """Decides about the first ready group, or about a node's tasks of global services.

        The decisions count as made: propose them, and call ``refused`` for those that were not committed.
        """
        self.awaits_commit = False
        self._follow_locks()
        self._follow_failovers()
        self._wake_fitting()
        if self._with_volumes.tasks:
            self._locate()
            if self._room is not None and (redeemed := self._room.redeem(self._unassigned)):
                return self._expect_all(redeemed, decide(redeemed, self.cluster, now))
        return self._decide_next(now)

    def _decide_next(self, now: float) -> list[Decision]:
        if self._preassigned.has_ready:
            return self._decide_preassigned()
        group = self._unassigned.next_group(GROUP_MAX)
        if group is None:
            return []
        if self._with_volumes.tasks and self._with_volumes.goes_first(group.tasks[0]):
            group = replace(group, tasks=group.tasks[:1])
        if self._successors.has(group.service_id):
            group = replace(group, outgoing=self._successors.outgoing(group.service_id))
            if staying := self._successors.staying(group, now):
                return self._expect_all(*staying)
        if waking := self._successors.waking(group, now):
            return self._expect_all(*waking)
        preferred = group.key[2].site.volumes.preferred
        if preferred and (changes := decide_preferred(group, self.cluster, now)):
            return self._expect_all(group, changes)
        is_full = self._full.get(group.requirement) == self.cluster.gains.end
        changes = [] if is_full else decide(group, self.cluster, now)
        if len(changes) < len(group.tasks):
            self._park(group.key)
        return self._expect_all(group, changes)

    def next_explanations(self, now: float) -> list[ExplainTask]:
        """Explains tasks that cannot be scheduled, if their explanation changed."""
        self._refresh(now)
        changes = self._explain_locked_out()
        while self._unconfirmed and len(changes) < EXPLANATIONS_MAX:
            _, task = self._unconfirmed.popitem()
            why = explain_preassigned(task, self.cluster)
            self._append(changes, task, why, self.cluster.requirement_of(task), now)
        scans = examined = 0
        while (self._explaining or self._unexplained) and scans < SCANS_MAX:
            if self._explaining is None:
                key, _ = self._unexplained.popitem(last=False)
                self._explaining = key, self._unassigned.ids_of(key)[::-1]
            key, task_ids = self._explaining
            text, is_scanned = self._text(key)
            scans += is_scanned
            while task_ids:
                if len(changes) >= EXPLANATIONS_MAX or examined >= EXAMINED_MAX:
                    if changes:  # they may be refused: the group is checked once more
                        self._unexplained[key] = None
                    return changes
                examined += 1
                if (waiting := self._unassigned.task_in(key, task_ids.pop())) is not None:
                    self._append(changes, waiting, text, key[2], now)
            self._explaining = None
            if key in self._unexplained:
                break  # these changes are committed first
        return changes

    # ------------------------------------------------------------------------------------- inside

    def _follow_locks(self) -> None:
        for task in self._locked_out.recheck() if self._locked_out.is_outdated else ():
            self._classify(task, task)

    def _follow_failovers(self) -> None:
        if self._room is None and (self._state.standbys or self._state.recoveries):
            from manager.scheduler.failover_room import FailoverRoom  # noqa: PLC0415 - only with standbys

            self._room = FailoverRoom(self._state, self.cluster)
        if self._room is not None:
            self._room.update()

    def _explain_locked_out(self) -> list[ExplainTask]:
        locked_out, changes = self._locked_out, list[ExplainTask]()
        while locked_out.unexplained and len(changes) < EXPLANATIONS_MAX:
            task = locked_out.tasks[locked_out.unexplained.popitem()[0]]
            self._unconfirmed.pop(task.id, None)
            if task.status.err != (reason := locked_out.reasons[task.id]):
                changes.append(ExplainTask(task_id=task.id, basis=task.version, err=reason))
        return changes

    def _expect_all(self, group: Group, changes: Sequence[AssignTask]) -> list[Decision]:
        decisions = []
        for task, change in zip(group.tasks, changes, strict=False):
            self.cluster.expect(task, change, group.requirement)
            self._unassigned.discard(task.id)
            found = self._with_volumes.discard(task.id) if self._with_volumes.tasks else None
            if found is None:
                decisions.append(Decision(task, change))
                continue
            self._locked_out.discard(task.id)
            self.awaits_commit |= found.affects_others
            claims = tuple(replace(claim, node_id=change.node_id) for claim in found.claims)
            decisions.append(Decision(task, change, claims))
        return decisions

    def _locate(self) -> None:
        """Queues the tasks with volumes whose location is new or may have changed."""
        for task, location in self._with_volumes.locate():
            self._unassigned.add(task, located(self.cluster.requirement_of(task), location))

    def _park(self, key: GroupKey) -> None:
        requirement = key[2]
        if not requirement.max_replicas:
            self._full[requirement] = self.cluster.gains.end
        self._unassigned.park(key)
        self._unexplained[key] = None

    def _decide_preassigned(self) -> list[Decision]:
        decisions = []
        for task in self._preassigned.next_tasks():
            change = decide_preassigned(task, self.cluster)
            if change is None:
                self._unconfirmed[task.id] = task
                continue
            self.cluster.expect(task, change, self.cluster.requirement_of(task))
            self._preassigned.discard(task)
            self._locked_out.discard(task.id)
            decisions.append(Decision(task, change))
        return decisions

    def _wake_fitting(self) -> None:
        gains = self.cluster.gains
        if self._seen_gains == gains.end:
            return
        gained = gains.since(self._seen_gains)
        loads = self.cluster.nodes if gained is None else list(dict.fromkeys(gained))
        self._seen_gains = gains.end
        self._full.clear()
        self._preassigned.wake(load.id for load in loads)
        for requirement in self._unassigned.parked_requirements:
            if _fits_somewhere(requirement, loads):
                self._unassigned.wake(requirement)

    def _refresh(self, now: float) -> None:
        due = self.look_again_at()
        if due is None or now < due:
            return
        self._refreshed_at, self._refreshed_stamp = now, self.cluster.stamp
        self._unexplained.update(dict.fromkeys(self._unassigned.parked()))
        self._unconfirmed.update((task.id, task) for task in self._preassigned.all())
        self._locked_out.unexplained.update(dict.fromkeys(self._locked_out.reasons))

    def _append(
        self,
        changes: list[ExplainTask],
        task: Task,
        why: Explanation,
        requirement: Requirement,
        now: float,
    ) -> None:
        needs_stop = self._successors.needs_predecessor_stopped(task, requirement)
        if needs_stop:
            why = Explanation(NEEDS_STOP + why.reasons, why.details)
        status, text = task.status, str(why)
        if status.err == text:
            return
        if why.has_reasons_of(status.err) and now < status.applied_at + DETAILS_SECONDS:
            self._refreshed_stamp = -1  # look again later, even if nothing else changes
            return
        changes.append(
            ExplainTask(
                task_id=task.id, basis=task.version, err=text, needs_predecessor_stopped=needs_stop
            )
        )

    def _text(self, key: GroupKey) -> tuple[Explanation, bool]:
        """The explanation of a group, and whether it had to be computed."""
        if self._texts_stamp != self.cluster.stamp:
            self._texts.clear()
            self._texts_stamp = self.cluster.stamp
        service_id, _, requirement = key
        known = (service_id if requirement.max_replicas else "", requirement)
        if known in self._texts:
            return self._texts[known], False
        reserved = "" if self._room is None else self._room.explain(requirement, service_id)
        text = self._texts[known] = explain(requirement, service_id, self.cluster, reserved)
        return text, True


def _fits_somewhere(requirement: Requirement, loads: Iterable[NodeLoad]) -> bool:
    filters = all_filters(requirement, {})
    return any(all(one.room(load) for one in filters) for load in loads)


def _task(item: object) -> Task | None:
    return item if isinstance(item, Task) else None
