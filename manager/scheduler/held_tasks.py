"""Pending tasks that a backup or a restore keeps away from their volumes."""

from collections.abc import Iterator

from common.model.task import Task
from manager.store.kinds import StoredObject
from manager.store.state import State
from manager.volumes.holds import HOLD_KINDS, changes_holds, may_have_holds, why_held


class HeldTasks:
    """Knows all pending tasks with named volumes, since a hold may begin while they wait for a node."""

    def __init__(self, state: State) -> None:
        self._state = state
        self.tasks: dict[str, Task] = {}
        self.reasons: dict[str, str] = {}
        """Why each held task is held, by id."""
        self.unexplained: dict[str, None] = {}
        """The ids of held tasks whose status may not say so yet."""
        self.is_outdated = False
        """Whether ``recheck`` has work."""

    def add(self, task: Task) -> bool:
        """Adds or updates a task; returns whether it is held."""
        self.tasks[task.id] = task
        if reason := why_held(self._state, task):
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
        if isinstance(item, Task) or not (self.reasons or may_have_holds(self._state)):
            return
        if changes_holds(old, new) if isinstance(item, HOLD_KINDS) else self.reasons:
            self.is_outdated = True

    def recheck(self) -> Iterator[Task]:
        """The tasks that have become held or have been released."""
        self.is_outdated = False
        for task in list(self.tasks.values()):
            was_held = task.id in self.reasons
            if self.add(task) != was_held:
                yield task
