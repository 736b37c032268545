"""The records of the overview. They contain no environment values or options, so the role ``view`` may read them."""

from collections.abc import Container, Iterator, Sequence
from typing import Any, Final

from common.labels.table import SCHEDULE
from common.model.clone import Clone
from common.model.engine_json import render, shown_time
from common.model.node import (
    Availability,
    ManagerStatus,
    Node,
    is_down,
    is_down_or_removed,
    node_name,
)
from common.model.service import Outcome, Replicated, Service
from common.model.task import Task, TaskState, shown_slot
from common.model.webhook import ReleaseSummary
from common.releases.latest import latest_release
from common.routes.labels import plain_routes
from common.services import revisions
from common.services.jobs import is_per_node, is_suspended, pending_run, stack_of
from common.services.scaling import autoscale_of, is_asleep, wants_no_tasks
from common.services.service_volumes import mounts_volumes
from manager.api.render.jobs import render_job
from manager.api.render.scaling import render_scaling
from manager.api.services import service_status
from manager.orchestrator.node_loss import why_not_replaced
from manager.orchestrator.slots import has_ended, has_failed, is_running, is_wanted
from manager.orchestrator.spec_changes import image_of
from manager.services.stacks import summary
from manager.status.problems.services import STARTING_KINDS
from manager.status.problems.slots import why_unreachable
from manager.store.state import State

RECENT_REVISIONS: Final = 3
TEXT_CHARACTERS_MAX: Final = 1000
"""Of a task's error."""
WAITS_FOR_SLOT: Final = (
    "it starts once the previous task has stopped and any restart delay has passed"
)
Json = dict[str, Any]


def node_record(node: Node, manager: ManagerStatus | None) -> Json:
    """A node, with its capacity."""
    description = node.description
    return {
        "ID": node.id,
        "Name": node_name(node),
        "Role": "leader" if manager is not None and manager.leader else node.spec.role.value,
        "State": node.status.state.value,
        "Availability": node.spec.availability.value,
        "DrainedAt": shown_time(node.drained_at),
        "Address": node.status.addr,
        "Version": description.engine.engine_version,
        "CPUs": description.resources.nano_cpus / 1e9,
        "MemoryBytes": description.resources.memory_bytes,
        "Actions": [*_node_actions(node)],
    }


def _node_actions(node: Node) -> Iterator[str]:
    if node.spec.availability is not Availability.DRAIN:
        yield "drain"
    if node.spec.availability is not Availability.ACTIVE:
        yield "activate"


def task_record(task: Task, node: Node | None, waits_for: str) -> Json:
    """A task; ``waits_for`` is why new tasks of its service do not start yet."""
    reason = (
        task.status.err
        or task.why_stopped
        or why_not_replaced(task, node)
        or why_unreachable(task, node)
        or ((waits_for or WAITS_FOR_SLOT) if task.desired_state is TaskState.READY else "")
    )
    record: Json = {
        "ID": task.id,
        "Service": task.service_id,
        "Node": task.node_id,
        "Revision": task.revision,
        "Condition": task_condition(task, node),
        "Since": int(shown_time(task.status.applied_at or task.created_at)),
    }
    if task.slot:
        record["Slot"] = shown_slot(task)
    if is_gone(task, node):
        record["Ended"] = True
    if reason:
        record["Reason"] = reason[:TEXT_CHARACTERS_MAX]
    return record


def task_condition(task: Task, node: Node | None) -> str:
    """One word for the observed and the desired state together."""
    if has_ended(task):
        is_complete = task.status.state is TaskState.COMPLETE
        return "failed" if has_failed(task) else "complete" if is_complete else "stopped"
    if is_down(node):
        return "unknown"
    if not is_wanted(task):
        return "stopping"
    if is_running(task):
        return "unhealthy" if task.status.err else "running"
    is_waiting = task.status.state <= TaskState.PENDING or task.desired_state is TaskState.READY
    return "waiting" if is_waiting else "starting"


def is_gone(task: Task, node: Node | None) -> bool:
    """Whether the task is history: it has ended, or was given up together with its node."""
    is_lost = is_down_or_removed(node)
    return has_ended(task) or (is_lost and not is_wanted(task))


def service_record(
    state: State,
    service: Service,
    problem_kinds: Sequence[str],
    released: Container[tuple[str, int]],
) -> Json:
    """A service or a job, with the actions that are possible now. Its stack's releases created ``released``."""
    spec, status = service.spec, service_status(state, service)
    target = revisions.last_good_revision(service)
    is_short = status.running < status.desired
    record: Json = {
        "ID": service.id,
        "Name": spec.name,
        "Stack": stack_of(service),
        "Version": service.version,
        "Image": image_of(spec).partition("@")[0],
        "Global": is_per_node(spec.mode),
        "Running": status.running,
        "Desired": status.desired,
        "Condition": _condition(service, problem_kinds, is_short=is_short),
        "Ports": [render(port) for port in service.endpoint.ports],
        "Routes": [route.name for route in plain_routes(spec.labels)],
        "Revision": revisions.current_revision(service).number,
        "Revisions": [
            release_record(summary.of_revision(service, one))
            | {"InRelease": (service.id, one.number) in released}
            for one in revisions.revisions_of(service)[-RECENT_REVISIONS:]
        ],
        "RollbackTo": target.number if target is not None else 0,
        "Actions": [*_actions(service, can_roll_back=target is not None)],
    }
    if mounts_volumes(spec.task_template):
        record["HasVolumes"] = True
    if scaling := render_scaling(service, float):
        record["Scaling"] = scaling
    if service.job_status is not None:
        record["Job"] = render_job(service, service.job_status)["SwarmdJob"] | {
            "Schedule": spec.labels.get(SCHEDULE.name, ""),
            "Suspended": is_suspended(spec.labels),
        }
    elif service.update_status is not None and revisions.is_unfinished(service):
        record["Rollout"] = {
            "Message": service.update_status.message,
            "StartedAt": shown_time(service.update_status.started_at),
            "WaitsFor": service.rollout.waits_for,
            "Canaries": service.rollout.canaries if revisions.awaits_promotion(service) else 0,
        }
    return record


def clone_record(clone: Clone) -> Json:
    """What marks a stack as a clone."""
    return {
        "Name": clone.name,
        "Source": clone.source,
        "DataAt": shown_time(clone.data_at),
        "IsRehearsal": clone.rehearsal is not None,
    }


def release_record(release: ReleaseSummary) -> Json:
    """A release of a stack, or a revision of a service."""
    return {
        "Name": release.name,
        "Revision": release.number,
        "At": shown_time(release.started_at),
        "Outcome": release.outcome,
        "Message": release.message,
        "Reason": release.reason,
        "Author": release.author,
        "Images": release.images,
    }


def rewind_record(state: State, stack: str) -> Json | None:
    """The latest release of a stack, if it has rewound the data or is about to."""
    release = latest_release(state, stack)
    if release is None or not (release.locks_stack or release.has_rewound):
        return None
    return {"At": shown_time(release.created_at), "LocksStack": release.locks_stack}


def _condition(service: Service, problem_kinds: Sequence[str], *, is_short: bool) -> str:
    is_troubled = any(kind not in STARTING_KINDS for kind in problem_kinds)
    if service.job_status is not None:
        return "failing" if is_troubled else "running" if pending_run(service) else "idle"
    if revisions.is_paused(service):
        return "paused"
    if revisions.is_under_way(service):
        if revisions.awaits_promotion(service):
            return "canary"
        return "rolling-back" if revisions.is_rollback(service) else "updating"
    if problem_kinds or is_short:
        return "degraded" if is_troubled else "starting"
    without_tasks = "sleeping" if is_asleep(service) else "stopped"
    return without_tasks if wants_no_tasks(service) else "healthy"


def _actions(service: Service, *, can_roll_back: bool) -> Iterator[str]:
    job = service.job_status
    if job is not None and job.one_off is not None:
        return
    is_paused, has_canaries = revisions.is_paused(service), revisions.awaits_promotion(service)
    has_failed_revision = revisions.current_revision(service).outcome is Outcome.FAILED
    possible = {
        "trigger": job is not None and pending_run(service) is None,
        "promote": has_canaries and not is_paused and bool(service.rollout.canaries_ready_at),
        "pause": job is None and revisions.is_under_way(service),
        "resume": job is None and is_paused,
        "scale": job is None
        and isinstance(service.spec.mode, Replicated)
        and not autoscale_of(service.spec),
        "restart": job is None and not (is_paused or has_canaries),
        "rollback": can_roll_back and (job is None or has_failed_revision),
    }
    yield from (name for name, is_possible in possible.items() if is_possible)
