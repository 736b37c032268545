"""Computes the difference between a node's tasks and those that its agent was sent. Pure."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from common.encoding.codec import encode
from common.images.reference import is_image_reference, parse_reference
from common.model.config import Config
from common.model.container_spec import LOG_DRIVERS, Driver
from common.model.copy import changed as changed_copy
from common.model.secret import Secret
from common.model.shared import cached_by_identity
from common.model.task import Task, TaskLease, TaskSpec, TaskState, with_registry_auth
from common.protocol.messages import TASKS_PER_MESSAGE_MAX, Assignments
from common.services.disconnect import with_lease_labels
from common.services.task_image import task_image
from manager.dispatcher.assignments.diffs import DependencyDiff, RecordDiff
from manager.store.weights import WEIGHT_MAX, task_weight

ASSIGNMENTS_BYTES_MAX: Final = WEIGHT_MAX
"""The maximum size of the tasks in one message, unless it is a single task."""
TASK_BYTES: Final = 2048
"""The estimated size of a task without its spec and status texts."""
TEXT_BYTES_PER_CHARACTER: Final = 4
_EMPTY: Final = Assignments(applies_to=0, results_in=0)


@dataclass(frozen=True, slots=True)
class SentTask:
    """The fields of a task that can still change for its agent after the assignment."""

    desired_state: TaskState
    is_finished: bool
    lease: TaskLease | None = None
    port_query: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskDiff:
    """Tasks to send, and ids of those to remove."""

    tasks: tuple[Task, ...] = ()
    removed: tuple[str, ...] = ()

    def __bool__(self) -> bool:
        return bool(self.tasks or self.removed)


def is_assigned(task: Task | None, node_id: str) -> bool:
    """Whether a task is assigned to that node.

    It stays assigned after its end until it is deleted, as its container and its log are kept.
    """
    return task is not None and task.node_id == node_id and task.status.state >= TaskState.ASSIGNED


def sent_state_of(task: Task) -> SentTask:
    """The state of a task after it was sent to its agent."""
    return SentTask(
        task.desired_state, task.status.state > TaskState.RUNNING, task.lease, task.port_query
    )


def is_nothing_draining(_: str) -> bool:
    """The default of ``is_draining``: no task is draining."""
    return False


def diff_tasks(
    node_id: str,
    task_ids: Iterable[str],
    tasks: Mapping[str, Task],
    sent: Mapping[str, SentTask],
    is_draining: Callable[[str], bool] = is_nothing_draining,
    with_query: Callable[[Task], Task] = lambda task: task,
) -> TaskDiff:
    """Compares some tasks with what the agent was sent; ``is_draining`` as in ``as_sent``."""
    changed, removed = [], []
    for task_id in task_ids:
        task = tasks.get(task_id)
        if task is None or not is_assigned(task, node_id):
            if task_id in sent:
                removed.append(task_id)
        else:
            shown = with_query(as_sent(task, is_draining))
            if sent.get(task_id) != sent_state_of(shown):
                changed.append(shown)
    return TaskDiff(tasks=tuple(changed), removed=tuple(removed))


def assigned_tasks(
    tasks: Iterable[Task], node_id: str, is_draining: Callable[[str], bool] = is_nothing_draining
) -> list[Task]:
    """All tasks that are assigned to that node."""
    return [as_sent(task, is_draining) for task in tasks if is_assigned(task, node_id)]


def as_sent(task: Task, is_draining: Callable[[str], bool]) -> Task:
    """The task as its agent gets it: the shutdown of a draining task is not sent yet.

    Registry credentials are removed from tasks that have ended or are to stop.
    """
    task = with_lease_labels(task)
    if task.desired_state > TaskState.RUNNING and is_draining(task.id):
        return changed_copy(task, desired_state=TaskState.RUNNING)
    if task.desired_state < TaskState.SHUTDOWN and task.status.state <= TaskState.RUNNING:
        return task
    spec = _without_auth(task.spec)
    return task if spec is task.spec else changed_copy(task, spec=spec)


@cached_by_identity
def _without_auth(spec: TaskSpec) -> TaskSpec:
    return with_registry_auth(spec, "")


@cached_by_identity
def _with_log_driver(spec: TaskSpec, driver: Driver) -> TaskSpec:
    return changed_copy(spec, log_driver=driver)


def with_default_log_driver(task: Task, driver: Driver) -> Task:
    """The task with this log driver unless it has one. An existing container keeps its own.

    An unknown driver is not applied: release 0.1.0 stored any name, and nodes would reject every task.
    """
    if driver.name and driver.name not in LOG_DRIVERS:
        return task
    if task.spec.log_driver is not None and task.spec.log_driver != Driver():
        return task
    return changed_copy(task, spec=_with_log_driver(task.spec, driver))


def by_digest(task: Task) -> Task:
    """The task for an agent of release 0.1.0, which does not read ``image_digest``: its spec names the digest."""
    container, image = task.spec.container_spec, task_image(task)
    if container is None or image == container.image:
        return task
    container = changed_copy(container, image=image)
    return changed_copy(task, spec=changed_copy(task.spec, container_spec=container))


def by_tag(task: Task) -> Task:
    """The task for an agent of the release that knows images by their tags, and not by the digests of manifests.

    Clients add such a digest to the tag: "web:1@sha256:…". An image that is named by a digest alone stays as it is.
    """
    container = task.spec.container_spec
    if container is None or "@" not in container.image or not is_image_reference(container.image):
        return task
    name = parse_reference(container.image)
    if not name.tag:
        return task
    container = changed_copy(container, image=replace(name, digest="").familiar)
    return changed_copy(task, spec=changed_copy(task.spec, container_spec=container))


def complete_messages(
    tasks: Sequence[Task],
    number: int,
    dependency_diff: DependencyDiff | None = None,
    record_diff: RecordDiff | None = None,
) -> Iterator[Assignments]:
    """The messages of complete assignments, the first with that number; dependencies come before tasks."""
    record_diff = record_diff or RecordDiff()
    parts = list(_messages(tasks, dependency_diff or DependencyDiff(), record_diff)) or [_EMPTY]
    for offset, part in enumerate(parts):
        yield replace(
            part,
            kept_networks=record_diff.kept if offset == 0 else (),
            applies_to=0 if offset == 0 else number + offset - 1,
            results_in=number + offset,
            continues=offset < len(parts) - 1,
        )


def incremental_messages(
    what: TaskDiff,
    after: int,
    dependency_diff: DependencyDiff | None = None,
    record_diff: RecordDiff | None = None,
) -> Iterator[Assignments]:
    """The messages of incremental assignments after message ``after``.

    Additions come before tasks, removals after them. Removed records come first: a new one may reuse an address.
    """
    dependency_diff, record_diff = dependency_diff or DependencyDiff(), record_diff or RecordDiff()
    parts = list(_messages(what.tasks, dependency_diff, record_diff)) or [_EMPTY]
    for offset, part in enumerate(parts):
        is_last = offset == len(parts) - 1
        yield replace(
            part,
            applies_to=after + offset,
            results_in=after + offset + 1,
            continues=not is_last,
            removed_task_ids=what.removed if offset == 0 else (),
            removed_secret_ids=dependency_diff.taken_of("secret") if is_last else (),
            removed_config_ids=dependency_diff.taken_of("config") if is_last else (),
            removed_records=record_diff.taken if offset == 0 else (),
        )


def _messages(
    tasks: Sequence[Task], dependency_diff: DependencyDiff, record_diff: RecordDiff
) -> Iterator[Assignments]:
    """The content of messages, without numbers. Dependencies come before the tasks that need them."""
    for records in record_diff.parts:
        yield Assignments(applies_to=0, results_in=0, records=records)
    for part in dependency_diff.parts():
        yield Assignments(
            applies_to=0,
            results_in=0,
            secrets=tuple(item for item in part if isinstance(item, Secret)),
            configs=tuple(item for item in part if isinstance(item, Config)),
        )
    for tasks_part in _parts(tasks):
        yield Assignments(applies_to=0, results_in=0, tasks=tasks_part)


def _parts(tasks: Sequence[Task]) -> Iterator[tuple[Task, ...]]:
    """Splits tasks into parts that each fit a message. A single task always fits."""
    part: list[Task] = []
    size = 0
    for task in tasks:
        cost = _bytes_of(task) if len(tasks) > 1 else 0
        if part and (len(part) >= TASKS_PER_MESSAGE_MAX or size + cost > ASSIGNMENTS_BYTES_MAX):
            yield tuple(part)
            part, size = [], 0
        part.append(task)
        size += cost
    if part:
        yield tuple(part)


def _bytes_of(task: Task) -> int:
    """An upper estimate of the packed size of a task. Its spec is packed once for all its tasks."""
    texts = len(task.status.err) + len(task.status.message) + sum(map(len, task.stopping_writers))
    blocked = len(encode(task.blocked)) if task.blocked else 0
    return task_weight(task) + TEXT_BYTES_PER_CHARACTER * texts + blocked + TASK_BYTES
