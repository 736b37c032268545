"""Restart policy: whether a slot gets a new task after the end of the last one, and when.

A restart is a new task in the same slot. It is made at once, with the desired state READY so that its node prepares
it, and is raised to RUNNING when its delay is over and what ran before has stopped. How often a slot was restarted
is read off the tasks that it still holds (``history`` keeps enough of them), so that it survives a change of leader.

A task that its node refused is no failure of the service: it is replaced at once, on another node. Nor is a stop by
the lease, which the service has not chosen: the task is replaced unless the policy forbids a second start.
"""

from collections.abc import Iterable, Mapping, Sequence

from common.model.cluster import DEFAULT_TASK_HISTORY
from common.model.node import Node, is_open
from common.model.policies import RestartCondition, RestartPolicy
from common.model.task import Task, TaskState, was_cut_off, was_refused
from common.services.disconnect import must_end_first
from manager.orchestrator.node_loss import will_report_stop
from manager.orchestrator.slots import Slot, age, ended_by_itself
from manager.store.decision import NEVER

DEFAULT_DELAY_SECONDS = 5.0
OLD_TASK_TIMEOUT_SECONDS = 60.0
"""How long a new task waits for the old one in its slot to stop."""
REFUSALS_MAX = DEFAULT_TASK_HISTORY - 1
"""The most nodes tried at once after rejections: as many as the task history keeps anyway."""
REFUSED_SECONDS_MAX = 10.0
"""A rejection after a longer time (such as an unresponsive registry) is delayed like a failure."""
RUN_ATTEMPTS_MAX = 3
"""Of a migration or a scheduled run whose restart policy is ``on-failure`` without a limit."""

_DEFAULT_POLICY = RestartPolicy()


def policy_of(task: Task) -> RestartPolicy:
    """The restart policy of the task's spec."""
    return task.spec.restart_policy or _DEFAULT_POLICY


def is_settled(slot: Slot) -> bool:
    """Whether the slot is completed or given up: nothing runs and nothing will be started."""
    last = slot.last_tried
    return not slot.wanted and last is not None and not should_restart(last, slot)


def should_restart(ended: Task, slot: Slot, policy: RestartPolicy | None = None) -> bool:
    """Whether the slot gets a new task after the end or loss of this one; by default by the task's own policy."""
    policy = policy or policy_of(ended)
    if policy.condition == RestartCondition.NONE:
        return was_cut_off_before_start(ended)
    if was_cut_off(ended):
        return True
    if policy.condition == RestartCondition.ON_FAILURE and ended.status.state == TaskState.COMPLETE:
        return False
    if not policy.max_attempts:
        return True
    return _ends(ended, slot.tasks, policy.window_seconds) <= policy.max_attempts


def was_cut_off_before_start(task: Task) -> bool:
    """Whether the lease expired before the task could start. Its node may not have reported the start."""
    reached = task.status.cut_off_in
    return was_cut_off(task) and reached is not None and reached < TaskState.STARTING


def _ends(ended: Task, tasks: Iterable[Task], window_seconds: float | None) -> int:
    """The number of failed attempts with the same spec in the slot, within the window if there is one.

    A lost node, an expired lease and a requested stop do not count as failed attempts.
    """
    since = _end(ended) - window_seconds if window_seconds else 0.0
    return sum(
        task.spec_version == ended.spec_version and ended_by_itself(task) and _end(task) > since
        for task in tasks
    )


def _end(task: Task) -> float:
    return task.status.applied_at or task.status.timestamp


def start_at(task: Task, past: Iterable[Task], nodes: Mapping[str, Node], now: float) -> float:
    """When a task that waits in READY may run, as far as can be said now: an old task's end may make it sooner.

    A task with a lease or a volume waits for its predecessor's end without a time limit, because two of them must
    never run at once. A predecessor with a creation time in the future was created by a leader whose clock is ahead;
    its age is unknown, so the wait counts as over.
    """
    past = tuple(past)
    if any(must_end_first(old) and will_report_stop(old, nodes) for old in past):
        return NEVER
    if task.created_at > now:
        return now
    before = [old for old in past if old.created_at <= task.created_at]
    due = task.created_at + _delay(task, before, nodes)
    if any(will_report_stop(old, nodes) for old in before):
        return due + OLD_TASK_TIMEOUT_SECONDS
    return due


def last_refusals(tasks: Iterable[Task]) -> list[Task]:
    """The latest consecutive rejections in a slot's history, oldest first."""
    refusals: list[Task] = []
    for task in sorted(tasks, key=age, reverse=True):
        if not was_refused(task) or (refusals and task.spec_version != refusals[0].spec_version):
            break
        refusals.append(task)
        if len(refusals) == REFUSALS_MAX:
            break
    return refusals[::-1]


def is_passed_on(refusals: Sequence[Task], nodes: Mapping[str, Node]) -> bool:
    """Whether another node is tried at once after these consecutive rejections."""
    if not refusals or len(refusals) >= REFUSALS_MAX:
        return False
    tried = {task.node_id for task in refusals}
    are_quick = all(_end(task) - task.created_at <= REFUSED_SECONDS_MAX for task in refusals)
    if not refusals[0].slot or not are_quick or len(tried) < len(refusals):
        return False
    return any(node.id not in tried and is_open(node) for node in nodes.values())


def _delay(task: Task, before: list[Task], nodes: Mapping[str, Node]) -> float:
    """The delay of the restart policy after a failure; none after an update or the loss of a node.

    A node whose lease stays expired ends each new task at once, so a task that it never started is delayed too.
    """
    if not before:
        return 0.0
    predecessor = max(before, key=age)
    is_delayed = ended_by_itself(predecessor) or was_cut_off_before_start(predecessor)
    came_after_its_end = is_delayed and _end(predecessor) <= task.created_at
    if not came_after_its_end or (predecessor.spec, predecessor.image_digest) != (
        task.spec,
        task.image_digest,
    ):
        return 0.0
    if was_refused(predecessor) and is_passed_on(last_refusals(before), nodes):
        return 0.0
    delay = policy_of(task).delay_seconds
    return DEFAULT_DELAY_SECONDS if delay is None else delay
