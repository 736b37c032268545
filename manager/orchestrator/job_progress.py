"""Remembers which slots of a run have completed, so that a decision reads only the tasks that still matter."""

from collections.abc import Collection, Iterable, Mapping

from common.model.service import Run
from common.model.task import Task, TaskState
from common.services.jobs import is_of_run
from manager.orchestrator.slots import has_ended, is_wanted


class JobProgress:
    """A summary of a job's tasks. It can be rebuilt from them at any time.

    While a thread runs ``summarize``, the event loop calls only ``note``.
    """

    def __init__(self, run: Run | None, tasks: Iterable[Task]) -> None:
        self._run = run
        self._open = dict.fromkeys(task.id for task in tasks)
        self._noted: dict[str, None] = {}
        self.done: set[int | str] = set()
        """The slots that have completed: numbers, or node ids."""
        self.first_open = 1
        """All lower slots have completed."""
        self.last_completed: Task | None = None

    def is_of(self, run: Run | None) -> bool:
        """Whether it describes that run."""
        return run == self._run

    def note(self, task_id: str) -> None:
        """A task was created or has changed."""
        self._noted[task_id] = None

    def open_tasks(self, stored: Mapping[str, Task]) -> list[Task]:
        """The tasks that may need a change, and the failed ones of slots that have not completed."""
        self._open.update(self._noted)
        self._noted.clear()
        return [task for task in map(stored.get, self._open) if task is not None]

    def summarize(self, tasks: Collection[Task]) -> None:
        """Records the completed ones of ``open_tasks``, and drops those that no longer matter."""
        for task in tasks:
            if task.status.state is TaskState.COMPLETE and is_of_run(task, self._run):
                self._complete(task)
        while self.first_open in self.done:
            self.first_open += 1
        self._open = {task.id: None for task in tasks if self._matters(task)}

    def _complete(self, task: Task) -> None:
        self.done.add(task.slot or task.node_id)
        last = self.last_completed
        if last is None or task.status.applied_at >= last.status.applied_at:
            self.last_completed = task

    def _matters(self, task: Task) -> bool:
        if is_wanted(task) or not has_ended(task):
            return True
        return is_of_run(task, self._run) and (task.slot or task.node_id) not in self.done
