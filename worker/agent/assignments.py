"""Pure: the assignment set of this node, built from a manager's messages, and what has to change to match it."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from common.errors import UnavailableError
from common.model.config import Config
from common.model.secret import Secret
from common.model.task import Task, TaskState
from common.protocol.messages import Assignments
from common.protocol.network_records import Record, changed_keys, network_of, record_key
from worker.containers.record import Container


class SequenceGapError(UnavailableError):
    """An incremental message does not follow the last one received: the session must start again with a full set."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PartialSet:
    """Tasks with the secrets and configs that they need. Secrets and configs are kept in memory only."""

    tasks: Mapping[str, Task] = field(default_factory=dict)
    secrets: Mapping[str, Secret] = field(default_factory=dict)
    configs: Mapping[str, Config] = field(default_factory=dict)
    records: Mapping[str, Record] = field(default_factory=dict)
    changed_records: frozenset[str] | None = None
    """Keys of the records that the changes so far have named; None: this is a full set."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AssignmentSet:
    """All assignments as of message ``number``."""

    number: int = 0
    tasks: Mapping[str, Task] = field(default_factory=dict)
    is_complete: bool = False
    """Whether ``tasks`` is the full set, received from a manager in this or an earlier session.

    Then ``secrets`` and ``configs`` are complete, too: a task's dependencies are sent before the task.
    """
    unfinished: PartialSet | None = None
    """The parts received so far of a full set or a change; until the last one all other fields keep their values."""
    secrets: Mapping[str, Secret] = field(default_factory=dict)
    configs: Mapping[str, Config] = field(default_factory=dict)
    records: Mapping[str, Record] = field(default_factory=dict)
    """What there is to know of networks, by ``record_key``."""
    changed_records: frozenset[str] = frozenset()
    """Keys of the records that may differ from the last message, or from the state before the full set that it
    completed."""


def receive(assignments: AssignmentSet, message: Assignments) -> AssignmentSet:
    """Takes one message.

    Raises:
        SequenceGapError: the message is a difference to another one than the last received.
    """
    begins_full_set = message.applies_to == 0
    if not begins_full_set and message.applies_to != assignments.number:
        raise SequenceGapError(
            f"assignment out of sequence: it follows message {message.applies_to}, "
            f"but the last one received was {assignments.number}"
        )
    base = assignments.unfinished or PartialSet(
        tasks=assignments.tasks,
        secrets=assignments.secrets,
        configs=assignments.configs,
        records=assignments.records,
        changed_records=frozenset(),
    )
    if begins_full_set:
        base = PartialSet(records=_kept(assignments.records, message.kept_networks))
    assigned = _after(base, message, assignments.tasks)
    if message.continues:
        return replace(assignments, number=message.results_in, unfinished=assigned)
    if (changed := assigned.changed_records) is None:
        changed = changed_keys(assignments.records, assigned.records)
    return AssignmentSet(
        number=message.results_in,
        tasks=assigned.tasks,
        is_complete=assignments.is_complete or assigned.changed_records is None,
        secrets=assigned.secrets,
        configs=assigned.configs,
        records=assigned.records,
        changed_records=changed,
    )


def _after(base: PartialSet, message: Assignments, known: Mapping[str, Task]) -> PartialSet:
    removed = frozenset(message.removed_task_ids)
    tasks = {task_id: task for task_id, task in base.tasks.items() if task_id not in removed}
    for task in message.tasks:
        # The desired state known before counts, too: it never decreases.
        tasks[task.id] = _grown(known.get(task.id), task)
    secrets = {**base.secrets, **{item.id: item for item in message.secrets}}
    configs = {**base.configs, **{item.id: item for item in message.configs}}
    for secret_id in message.removed_secret_ids:
        secrets.pop(secret_id, None)
    for config_id in message.removed_config_ids:
        configs.pop(config_id, None)
    changed = base.changed_records
    return PartialSet(
        tasks=tasks,
        secrets=secrets,
        configs=configs,
        records=_records_after(base, message),
        changed_records=None if changed is None else changed | _told_of(message),
    )


def _kept(records: Mapping[str, Record], networks: Sequence[str]) -> Mapping[str, Record]:
    """The records of these networks that an earlier session has sent."""
    return {key: record for key, record in records.items() if network_of(record) in networks}


def _records_after(base: PartialSet, message: Assignments) -> Mapping[str, Record]:
    if not message.records and not message.removed_records:
        return base.records
    records = {**base.records, **{record_key(record): record for record in message.records}}
    for key in message.removed_records:
        records.pop(key, None)
    return records


def _told_of(message: Assignments) -> frozenset[str]:
    return frozenset((*map(record_key, message.records), *message.removed_records))


def _grown(before: Task | None, now: Task) -> Task:
    if before is None or now.desired_state >= before.desired_state:
        return now
    return replace(now, desired_state=before.desired_state)


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The tasks to start, change and remove."""

    begin: tuple[Task, ...] = ()
    """Tasks that are new here."""
    change: tuple[Task, ...] = ()
    """Tasks of which something else is wanted now."""
    forget: tuple[str, ...] = ()
    """Tasks that are no longer wanted: stop and remove them."""
    strays: tuple[Container, ...] = ()
    """Containers whose task no manager knows any more: stop and remove them."""


def reconcile(
    wanted: Mapping[str, Task],
    known: Mapping[str, Task | None],
    present: Iterable[Container],
    *,
    is_complete: bool,
) -> Plan:
    """Compares the assigned tasks with the known ones (None: being removed) and the containers present.

    As long as the assignment set is incomplete, a container of an unknown task is left alone.
    """
    return Plan(
        begin=tuple(task for task_id, task in wanted.items() if task_id not in known),
        change=tuple(
            task for task_id, task in wanted.items() if _is_changed(known.get(task_id), task)
        ),
        forget=tuple(
            task_id for task_id, task in known.items() if task is not None and task_id not in wanted
        ),
        strays=tuple(
            container
            for container in present
            if is_complete
            and container.config.task_id
            and container.config.task_id not in wanted
            and container.config.task_id not in known
        ),
    )


def _is_changed(before: Task | None, now: Task) -> bool:
    """Whether something differs that the agent does not itself report."""
    return before is not None and (
        before.desired_state != now.desired_state
        or before.lease != now.lease
        or before.port_query != now.port_query
        or (now.status.state > TaskState.RUNNING) != (before.status.state > TaskState.RUNNING)
    )
