"""Judges a revision that needed no rollout: the first one of a service, or one that its tasks already matched."""

from common.model.node import is_down
from common.model.service import Outcome, Replicated, Service
from common.model.task import Task
from common.services.revisions import current_revision, is_unfinished
from common.services.scaling import wanted_replicas
from manager.orchestrator import transitions
from manager.orchestrator.slot_rollouts import has_completed
from manager.orchestrator.slots import ServiceView, is_running, is_unschedulable, is_wanted
from manager.orchestrator.tasks import configured_monitor_seconds, is_allocated, update_config
from manager.store.changes import Update
from manager.store.decision import Decision

_NOTHING = Decision()


def is_unverified(service: Service) -> bool:
    """Whether the current revision has neither an outcome nor a rollout or a run that will give it one."""
    is_pending = current_revision(service).outcome is Outcome.PENDING
    return is_pending and service.job_status is None and not is_unfinished(service)


def decide(view: ServiceView, now: float) -> Decision:
    """Records the success once each replica that has a node has run for the monitor period, or has completed."""
    service = view.service
    if not is_unverified(service) or not is_allocated(service):
        return _NOTHING
    slots: dict[int | str, Task] = {}
    for task in view.tasks:
        if is_wanted(task) or (has_completed(task) and not view.is_dirty(task)):
            if view.is_dirty(task) or not _is_settled(task, view):
                return _NOTHING
            slots[task.slot or task.node_id] = task
    mode = service.spec.mode
    placed = [
        task
        for task in slots.values()
        if not is_unschedulable(task) and not is_down(view.node_of(task))
    ]
    if not placed or (isinstance(mode, Replicated) and len(slots) < wanted_replicas(service)):
        return _NOTHING
    running = (task.running_at for task in placed if is_running(task))
    watched = max(running, default=0.0) + configured_monitor_seconds(update_config(service))
    if watched > now:
        return Decision(look_again_at=watched)
    return Decision(changes=(Update(object=transitions.succeeded(service)),))


def _is_settled(task: Task, view: ServiceView) -> bool:
    """As in a rollout, an unhealthy task counts against the revision only once it has ended."""
    is_waiting = is_unschedulable(task) or is_down(view.node_of(task))
    return is_running(task) or has_completed(task) or is_waiting
