"""The effect of nodes that are down, drained or removed on their tasks."""

from collections.abc import Mapping

from common.model.node import Availability, Node, is_down, node_name
from common.model.policies import RestartCondition, UpdateOrder
from common.model.service import Service
from common.model.task import Task, TaskState, TaskStatus
from common.services.disconnect import is_leased, stays_while_down
from common.services.rollout_labels import drain_deadline, drain_started_at
from common.services.service_volumes import volumes_of_task
from common.text.wording import named
from manager.orchestrator.slots import ServiceView, has_ended, is_running, is_wanted, was_assigned
from manager.orchestrator.tasks import satisfies_placement, update_order
from manager.store.changes import ObserveTask

DRAINED = "assigned node was drained"
WENT_DOWN = "assigned node went down"
UNSUITABLE = "assigned node no longer meets constraints"
"""SwarmKit's message, also for insufficient resources."""

CLOCK_SKEW_SECONDS_MAX = 300.0
"""A drain that another manager has dated further ahead counts as overdue."""
NOT_REPLACED = "assigned node is down; the task may still run there and is not replaced yet"


def takes_no_tasks(node: Node | None) -> bool:
    """Whether no task may stay on the node: it is removed, down or drained."""
    return node is None or is_down(node) or node.spec.availability == Availability.DRAIN


def is_lost(task: Task, view: ServiceView) -> bool:
    """Whether the task must be replaced because of its node or its volumes.

    With a lease or a volume it may still run while the node is down: it counts as lost only once it is orphaned.
    """
    if not task.node_id or has_ended(task):
        return False
    if view.eviction(task):
        return True
    node = view.node_of(task)
    if not takes_no_tasks(node) or view.must_stay(task):
        return False
    return not (_is_only_down(node) and stays_while_down(task))


def why_not_replaced(task: Task, node: Node | None) -> str:
    """Why a slot without a running task gets no replacement, as a sentence for users; "" if it does not apply."""
    if not task.slot or has_ended(task) or not is_wanted(task) or node is None:
        return ""
    if not (is_down(node) and _is_only_down(node) and stays_while_down(task)):
        return ""
    local = [one.name for one in volumes_of_task(task) if one.writes and not one.options_digest]
    verb = "is" if len(local) == 1 else "are"
    where = f": {named('volume', local)} {verb} on node {node_name(node)}" if local else ""
    return NOT_REPLACED + where


def is_leaving(task: Task, view: ServiceView, now: float) -> bool:
    """Whether the task keeps running on a drained node until the budget replaces it, or the drain's deadline passes."""
    node = view.node_of(task)
    if node is None or node.spec.availability != Availability.DRAIN or not task.slot:
        return False
    policy = task.spec.restart_policy
    is_final = policy is not None and policy.condition is RestartCondition.NONE
    return (
        not is_down(node)
        and is_running(task)
        and (not is_final or update_order(view.service) is UpdateOrder.START_FIRST)
        and drain_started_at(node) - CLOCK_SKEW_SECONDS_MAX < now < drain_deadline(node)
        and not (view.volumes is not None and view.volumes.has_claim(task))
        and not view.eviction(task)
    )


def will_report_stop(task: Task, nodes: Mapping[str, Node]) -> bool:
    """Whether the end of a stopped task will be reported: it runs, and its agent is connected."""
    if has_ended(task) or not was_assigned(task):
        return False
    node = nodes.get(task.node_id)
    return node is not None and (not is_down(node) or is_leased(task))


def why_stopped(task: Task, service: Service, node: Node | None) -> str:
    """The reason for the stop that lies in the node; "" if there is none."""
    if node is None or has_ended(task):
        return ""
    if node.spec.availability == Availability.DRAIN:
        return DRAINED
    if is_down(node):
        return WENT_DOWN
    return "" if satisfies_placement(service, node) else UNSUITABLE


def _is_only_down(node: Node | None) -> bool:
    return node is not None and node.spec.availability != Availability.DRAIN


def orphaned(task: Task, now: float, why: str) -> ObserveTask:
    """Marks a task as ORPHANED; the status of its container is kept."""
    status = TaskStatus(
        timestamp=now,
        state=TaskState.ORPHANED,
        message=why,
        container_status=task.status.container_status,
    )
    return ObserveTask(task_id=task.id, node_id=task.node_id, status=status)
