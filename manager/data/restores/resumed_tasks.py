"""What the tasks that wait for a volume take over from the lost swarm, in the entry that releases them."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from common.model.restore import VolumeRestore
from common.model.task import Task, TaskState, TaskStatus
from manager.store.changes import Change, Update
from manager.store.state import State

COMPLETED_BEFORE: Final = "completed before the backup from which its volume was restored"


def resumed_tasks(state: State, volume: VolumeRestore, now: float) -> Iterator[Change]:
    """Completes the global jobs that have already run on the data, and sends its residents to the volume's node."""
    for task in filter(_is_waiting, state.tasks_of_node(volume.node_id)):
        if not task.slot and volume.completed_jobs.get(task.service_id) == task.run:
            status = TaskStatus(
                timestamp=now, applied_at=now, state=TaskState.COMPLETE, message=COMPLETED_BEFORE
            )
            yield Update(object=replace(task, status=status))
    for resident in volume.residents:
        service = state.service_named(resident.service)
        for task in state.tasks_of_service(service.id) if service else ():
            if task.slot == resident.slot and not task.node_id and _is_waiting(task):
                yield Update(object=replace(task, node_id=volume.node_id))


def _is_waiting(task: Task) -> bool:
    return task.status.state <= TaskState.PENDING and task.desired_state <= TaskState.COMPLETE
