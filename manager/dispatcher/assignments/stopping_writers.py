"""Names, in a task that is about to start, the stopping tasks of other services that may write to its data. Pure.

The agent cannot know them: their stop request is held back while their endpoints drain, or is in a later message, or
the orchestrator has yet to act on the removal of their service.
"""

from collections.abc import Sequence
from itertools import islice
from typing import Final

from common.model.copy import changed
from common.model.task import Task, TaskState, may_run
from common.services.scaling import wants_no_tasks
from common.services.written_data import may_share, written_data
from manager.store.state import State

STOPPING_WRITERS_MAX: Final = 32
"""Per task. It waits for any others from when their stop request arrives."""


def with_stopping_writers(state: State, node_id: str, tasks: Sequence[Task]) -> Sequence[Task]:
    """The tasks of one node with ``Task.stopping_writers``."""
    if not any(map(_data_to_open, tasks)):
        return tasks
    stopping: dict[tuple[str, frozenset[str]], list[str]] = {}
    for task in state.tasks_of_node(node_id):
        if _is_stopping(state, task) and (data := written_data(task.spec.container_spec)):
            stopping.setdefault((task.service_id, frozenset(data)), []).append(task.id)

    def named(task: Task) -> Task:
        own = _data_to_open(task)
        ids = (
            task_id
            for (service_id, data), task_ids in (stopping.items() if own else ())
            if service_id != task.service_id and may_share(own, data)
            for task_id in task_ids
        )
        found = tuple(islice(ids, STOPPING_WRITERS_MAX))
        return changed(task, stopping_writers=found) if found else task

    return [named(task) for task in tasks] if stopping else tasks


def _data_to_open(task: Task) -> set[str]:
    is_due = task.desired_state < TaskState.SHUTDOWN and task.status.state <= TaskState.READY
    return written_data(task.spec.container_spec) if is_due else set()


def _is_stopping(state: State, task: Task) -> bool:
    service = state.services.get(task.service_id)
    return may_run(task) and (
        service is None or task.desired_state >= TaskState.SHUTDOWN or wants_no_tasks(service)
    )
