"""Pending tasks that a backup or a restore keeps away from their volumes."""

from collections.abc import Iterator

from common.model.task import Task
from manager.store.kinds import StoredObject
from manager.store.state import State
from manager.volumes.locks import LOCK_KINDS, changes_locks, may_have_locks, why_locked_out
from manager.volumes.migrations import why_awaits_migration


class LockedOutTasks:
    """Knows all pending tasks with named volumes, since a lock may begin while they wait for a node."""

    def __init__(self, state: State) -> None:
        self._state = state
        self.tasks: dict[str, Task] = {}
        self.reasons: dict[str, str] = {}
        """Why each task is locked out, by id."""
        self.unexplained: dict[str, None] = {}
        """The ids of locked-out tasks whose status may not say so yet."""
        self.is_outdated = False
        """Whether ``recheck`` has work."""

    def add(self, task: Task) -> bool:
        """Adds or updates a task; returns whether it is locked out."""
        self.tasks[task.id] = task
        if reason := why_locked_out(self._state, task) or why_awaits_migration(self._state, task):
            self.reasons[task.id], self.unexplained[task.id] = reason, None
        else:
            self.reasons.pop(task.id, None)
            self.unexplained.pop(task.id, None)
        return bool(reason)

    def discard(self, task_id: str) -> None:
        """Removes a task."""
        for known in (self.tasks, self.reasons, self.unexplained):
            known.pop(task_id, None)

    def observe(self, old: StoredObject | None, new: StoredObject | None) -> None:
        """Takes in a committed change."""
        item = new or old
        if isinstance(item, Task) or not (self.reasons or may_have_locks(self._state)):
            return
        if changes_locks(old, new) if isinstance(item, LOCK_KINDS) else self.reasons:
            self.is_outdated = True

    def recheck(self) -> Iterator[Task]:
        """The tasks that have become locked out or have been released."""
        self.is_outdated = False
        for task in list(self.tasks.values()):
            was_locked_out = task.id in self.reasons
            if self.add(task) != was_locked_out:
                yield task
