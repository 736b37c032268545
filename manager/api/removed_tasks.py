"""The tasks whose log lines this manager has just sent for ``since``, so that removed ones can be inspected.

The docker CLI inspects the task of each line to name it, and gives up if it gets a 404.
"""

from collections import OrderedDict
from typing import TYPE_CHECKING, Final

from common.model.container_spec import ContainerSpec
from common.model.log_holder import slot_of
from common.model.service import Service, ServiceSpec
from common.model.task import Task, TaskSpec, TaskState, TaskStatus
from common.protocol.messages import RemovedTask
from common.system.clock import Clock

if TYPE_CHECKING:
    from manager.store.state import State

TASKS_MAX: Final = 20_000
SECONDS_MAX: Final = 3600.0
"""After a task's last line: a pager may leave lines unread for long."""


class RemovedTaskCache:
    """A least recently used cache. A task is found only by callers that see its service, and by administrators."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._tasks: OrderedDict[str, tuple[float, str, RemovedTask]] = OrderedDict()

    def note(self, task: Task) -> None:
        """A line of this task is about to be sent. A present one may be deleted before the client asks."""
        removed = RemovedTask(slot=slot_of(task), node_id=task.node_id)
        now, tasks = self._clock.monotonic(), self._tasks
        tasks[task.id] = now + SECONDS_MAX, task.service_id, removed
        tasks.move_to_end(task.id)
        while len(tasks) > TASKS_MAX or next(iter(tasks.values()))[0] <= now:
            tasks.popitem(last=False)

    def find(
        self, state: "State", reference: str, *, by_prefix: bool, is_admin: bool
    ) -> list[Task]:
        """The tasks with this id."""
        now = self._clock.monotonic()
        ids = (
            [one for one in self._tasks if one.startswith(reference)] if by_prefix else [reference]
        )
        found = ((task_id, *self._tasks[task_id]) for task_id in ids if task_id in self._tasks)
        return [
            as_task(service_or_stub(state, service_id), task_id, removed)
            for task_id, expires_at, service_id, removed in found
            if expires_at > now and (is_admin or service_id in state.services)
        ]


def service_or_stub(state: "State", service_id: str) -> Service:
    """A removed service is named by its id."""
    return state.services.get(service_id) or Service(
        id=service_id, spec=ServiceSpec(name=service_id)
    )


def as_task(service: Service, task_id: str, removed: RemovedTask) -> Task:
    """Only its slot and node are known. Its service is the one that has the name now."""
    present = service.spec.task_template.container_spec
    counts_from_zero = removed.slot == 0
    return Task(
        id=task_id,
        service_id=service.id,
        service_name=service.spec.name,
        service_labels=service.spec.labels,
        slot=(removed.slot or 0) + counts_from_zero,
        job_iteration=0 if counts_from_zero else None,
        spec=TaskSpec(container_spec=ContainerSpec(tty=bool(present and present.tty))),
        node_id=removed.node_id,
        desired_state=TaskState.REMOVE,
        status=TaskStatus(state=TaskState.REMOVE, message="removed; only its log is kept"),
    )
