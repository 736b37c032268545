"""What volumes mean for tasks that have a node: some stay although they should leave, some must stop."""

from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace
from functools import cached_property

from common.model.service import Service
from common.model.task import Task, TaskState
from common.model.volume import VolumeCopy, VolumeMove, VolumeUser
from common.services.service_volumes import volumes_of_service, volumes_on_node
from manager.store.state import State
from manager.store.watch import Changed
from manager.volumes.claims import (
    claimed_slots,
    clone_of,
    has_options,
    host_of,
    is_evacuated,
    pinned_volume,
    pinned_volumes,
    suits,
    user_of,
    why_unusable,
)
from manager.volumes.location import why_misplaced
from manager.volumes.locks import VolumeLocks, locks_of

MOUNT_WORK = 4
"""A decision spends as long on each mount of a task as on this many tasks without volumes."""


@dataclass(frozen=True)
class PlacedTasks:
    """Answers for the tasks of one service, during one decision."""

    state: State
    service: Service
    locks: VolumeLocks | None = None
    spared: Collection[str] = ()
    """The ids of the tasks that keep running until others have stopped."""
    is_rehearsed: bool = False
    """The service is in a rehearsal, for which no drain waits."""

    def detached(self) -> "PlacedTasks":
        """The same answers from a copy of the state, for a thread."""
        return replace(self, state=self.state.excerpt(self.service))

    def first_slot(self) -> int:
        """The lowest slot number to fill. Scaling down removes the highest, so none goes below the oldest data."""
        volumes = volumes_of_service(self.service, 1)
        if any(volume.is_per_slot for volume in volumes):
            return 1
        slots = (claimed_slots(self.state, self.service, volume.name) for volume in volumes)
        return min((slot for found in slots for slot in found), default=1)

    def must_stay(self, task: Task) -> bool:
        """Whether the task stays on its node, even if that is drained or unsuitable, until its volumes move."""
        node = self.state.nodes.get(task.node_id)
        is_usable = node is not None and not why_unusable(node)
        if self.is_rehearsed and node is not None and is_evacuated(node):
            return False
        return task.id in self.spared or (is_usable and self.has_claim(task))

    def has_claim(self, task: Task) -> bool:
        """Whether the task's node has a volume that its slot follows, also one that only its own revision mounts."""
        return any(self._copies(task))

    def misplacement(self, task: Task) -> str:
        """Why the task stays on a node that the service's constraints exclude; "" if it is not."""
        node = self.state.nodes.get(task.node_id)
        copy = next((one for one in self._copies(task) if self._is_mounted(one, task)), None)
        if node is None or copy is None or suits(self.service.spec.task_template, node):
            return ""
        return why_misplaced(self.state, copy)

    def eviction(self, task: Task) -> str:
        """Why the task must stop now for the sake of a volume; "" if it need not."""
        if task.id in self.spared:
            return ""
        state = self.state
        if self.locks is not None and self.locks.stops and task.status.state >= TaskState.ASSIGNED:
            for volume in volumes_on_node(task, state.nodes.get(task.node_id)):
                if reason := self.locks.stops.get((volume.name, task.node_id)):
                    return reason
        for volume in pinned_volumes(self.service, task) if task.node_id else ():
            here = state.volumes.copy(volume.name, task.node_id)
            claimed = state.volumes.claimed(volume.name, user_of(task, volume))
            if claimed is not None and claimed is not here and not has_options(claimed):
                return f"volume {volume.name} is on node {host_of(state, claimed)}"
        return ""

    def moved_at(self, now: float) -> float:
        """When the last move or lock of one of its volumes ended; ``now`` during one; 0.0 if there was none."""
        locks = self.locks
        locked_at = 0.0 if locks is None else now if locks.stops else locks.ended_at
        moves = (move for move in self._moves if not move.error)
        return max((locked_at, *(now if move.is_active else move.ended_at for move in moves)))

    def is_moving(self) -> bool:
        """Whether one of its volumes is being moved."""
        return any(move.is_active for move in self._moves)

    @cached_property
    def _moves(self) -> list[VolumeMove]:
        state = self.state
        copies = state.volumes.of_service(self.service.spec.name) if state.moves else ()
        names = {copy.name for copy in copies}
        return [move for move in state.moves.values() if not names.isdisjoint(move.volumes)]

    def _copies(self, task: Task) -> Iterator[VolumeCopy]:
        """The copies on the task's node that its slot has claimed."""
        for volume in pinned_volumes(self.service, task):
            copy = self.state.volumes.claimed(volume.name, user_of(task, volume))
            if copy is not None and copy.node_id == task.node_id and not has_options(copy):
                yield copy

    def _is_mounted(self, copy: VolumeCopy, task: Task) -> bool:
        """Whether the current revision mounts the volume, too."""
        is_current = task.spec is self.service.spec.task_template
        return is_current or pinned_volume(self.service, task.slot, copy.name) is not None


def placed_tasks(state: State, service: Service) -> PlacedTasks | None:
    """The answers for a service; None if it has neither claims nor locks, which is the common case."""
    locks = locks_of(state, service)
    if locks is None and not state.volumes.of_service(service.spec.name):
        return None
    clone = clone_of(state, service)
    return PlacedTasks(state, service, locks, is_rehearsed=bool(clone and clone.rehearsal))


def work_per_task(service: Service) -> int:
    """The cost of checking the volumes of one task, in tasks without volumes."""
    container = service.spec.task_template.container_spec
    return 1 + MOUNT_WORK * len(container.mounts if container else ())


def affected_users(state: State, changed: Changed) -> Collection[VolumeUser]:
    """The slots for which a change of a copy or a move may change an answer."""
    match changed.old, changed.new:
        case VolumeCopy() as old, VolumeCopy() as new:
            if (old.blocked, old.move_id) != (new.blocked, new.move_id):
                return (*old.users, *new.users)
            return () if old.users is new.users else sorted(set(old.users) ^ set(new.users))
        case (VolumeCopy() as copy, None) | (None, VolumeCopy() as copy):
            return copy.users
        case VolumeMove() as before, VolumeMove() as move if before.phase is not move.phase:
            copies = (state.volumes.copy(name, move.source_id) for name in move.volumes)
            return [user for copy in copies if copy is not None for user in copy.users]
        case _:
            return ()
