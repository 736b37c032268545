"""What ``swarmctl cluster reboot`` waits for before and after the reboot of a node, and what it warns of."""

from collections.abc import Iterator
from itertools import chain, islice
from typing import Final

from common.errors import InvalidInputError
from common.model.node import Node, node_name
from common.model.policies import RestartCondition
from common.model.service import Service
from common.model.task import is_serving, keeps_running, may_run
from common.operation import OperationState, Row, Status
from common.text.warning_lists import first_warnings
from common.text.wording import named
from manager.data.standbys.archives import missing_points
from manager.data.standbys.targets import why_no_target
from manager.orchestrator.restart import policy_of
from manager.orchestrator.slots import is_wanted
from manager.status.problems.services import ServiceCheck
from manager.status.problems.standbys import StandbyCheck
from manager.status.progress.kind import Deployed, OperationKind, Query
from manager.store.state import State
from manager.volumes.anonymous import shown_path
from manager.volumes.groups import groups_on
from manager.volumes.host_needs import why_host_unfit
from manager.volumes.standbys import is_available, standbys_of, wanted_interval
from manager.volumes.uncovered import uncovered_mounts

STABLE_SECONDS: Final = 5.0
"""How long a task must have run: one without a healthcheck also runs just before it crashes."""
RECHECK_SECONDS: Final = 1.0
EXPLAINED_MAX: Final = 20
_STANDBY_KINDS: Final = ("standby-missing", "standby-late", "standby-unusable")


def reboot_status(state: State, query: Query, now: float) -> Status:
    """Of the node ``query.id``. It covers the whole swarm: a service may depend on one that was on the node."""
    node = state.find_node(query.id)
    done = Status("reboot", node.id, OperationState.SUCCEEDED)
    match query.parameters.get("step", "ready"):
        case "plan":
            rows = tuple(_bound_volumes(state, node))
            warnings = [*(row.text for row in rows), *_risks(state, node)]
            return done._replace(rows=rows, warnings=tuple(first_warnings(warnings, EXPLAINED_MAX)))
        case "leave":
            moving = (copy.name for copy in state.volumes.on_node(node.id) if copy.move_id)
            waits = chain(
                (f"the move of volume {name}" for name in moving),
                _services(state, now, may_be_pending=True),
                _new_standbys(state, node),
            )
        case "drain":
            waits = chain(_movable_tasks(state, node))
        case "ready" if "points" in query.parameters:  # earlier releases refuse another step
            stacks = sorted({archive.stack for archive in state.archives.values()})
            missing = [points for stack in stacks for points in missing_points(state, stack)]
            warnings = first_warnings([points.text for points in missing], EXPLAINED_MAX)
            done = done._replace(warnings=tuple(warnings))
            is_busy = any(points.kind == "transferring" for points in missing)
            waits = chain(["the transfer of restore points"] * is_busy)
        case "ready":
            waits = chain(_services(state, now, may_be_pending=False), _standbys(state, now))
        case step:
            raise InvalidInputError(
                f"invalid value {step[:100]!r} for parameter step",
                hint="use plan, leave, drain or ready",
            )
    if not (waits_for := tuple(islice(waits, EXPLAINED_MAX))):
        return done
    return done._replace(
        state=OperationState.RUNNING, waits_for=waits_for, look_again_at=now + RECHECK_SECONDS
    )


def _bound_volumes(state: State, node: Node) -> Iterator[Row]:
    """Those whose services need a bind, a device or a port that the standby's host lacks."""
    for group in groups_on(state, node.id):
        for standby in standbys_of(state, group.copies[0])[:1]:
            target = None if standby.is_local else state.nodes.get(standby.target_id)
            if target and (why := why_host_unfit(state, group, target)):
                for name in group.names:
                    yield Row(name, f"volume {name} cannot be handed over: {why.text(state)}")


def _risks(state: State, node: Node) -> Iterator[str]:
    tasks = {
        task.service_id: task
        for task in state.tasks_of_node(node.id)
        if task.slot and keeps_running(task)
    }
    for service in (service for service in _long_running(state) if service.id in tasks):
        name = f"service {service.spec.name}"
        for mount in uncovered_mounts(state, service):
            if mount.is_data:
                yield f"{name} writes to the {mount.kind} at {shown_path(mount.target)}, whose data does not move"
        if policy_of(tasks[service.id]).condition == RestartCondition.NONE:
            yield f"{name} has the restart condition none, so it may not start again"


def _movable_tasks(state: State, node: Node) -> Iterator[str]:
    """A task whose replacement finds no node would stay until the drain's deadline. A job may use that time."""
    staying = {task.service_id for task in state.tasks_of_node(node.id) if may_run(task)}
    for service in filter(None, map(state.services.get, sorted(staying))):
        is_stuck = any(
            is_wanted(task) and not task.node_id and task.status.err
            for task in state.tasks_of_service(service.id)
        )
        if service.job_status is not None or not is_stuck:
            yield f"service {service.spec.name} to leave node {node_name(node)}"


def _long_running(state: State) -> list[Service]:
    return [service for service in state.services.values() if service.job_status is None]


def _services(state: State, now: float, *, may_be_pending: bool) -> Iterator[str]:
    """While the node takes no tasks, those that need it stay pending."""
    for service in _long_running(state):
        check, tasks = ServiceCheck(service, state, now), state.tasks_of_service(service.id)
        list(check.steps())
        serving = [task for task in tasks if is_serving(task, state.nodes)]
        # With all replicas up, a problem is about the past, such as the crashes while a database was away.
        for problem in check.problems() if len(serving) < check.desired else ():
            if problem.kind == "starting":  # its reason changes every second
                yield f"service {problem.name} to start"
            elif not (may_be_pending and problem.kind == "pending"):
                yield f"service {problem.name} ({problem.reasons[0]})"
        if any(0 <= now - task.running_at < STABLE_SECONDS for task in serving):
            yield f"service {service.spec.name} to keep running"


def _standbys(state: State, now: float) -> Iterator[str]:
    check = StandbyCheck(state, now)
    for service in state.services.values():
        for problem in check.service_problems(service):
            if problem.kind in _STANDBY_KINDS:
                yield f"the standby of volume {problem.name} ({problem.reasons[0]})"


def _new_standbys(state: State, node: Node) -> Iterator[str]:
    """Volumes stay protected during the reboot, unless no third node can keep their standby."""
    for group in (
        group for other in state.nodes if other != node.id for group in groups_on(state, other)
    ):
        is_kept = any(
            standby.target_id not in (node.id, group.node_id) and is_available(state, standby)
            for standby in standbys_of(state, group.copies[0])
        )
        if wanted_interval(group) and not is_kept and not why_no_target(state, group):
            yield f"a standby of {named('volume', group.names)} on a node other than {node_name(node)}"


def _checked_services(state: State, query: Query) -> tuple[str, ...]:
    is_ready_step = (
        query.parameters.get("step", "ready") == "ready" and "points" not in query.parameters
    )
    return tuple(service.id for service in _long_running(state)) if is_ready_step else ()


def _deployed(state: State, query: Query, status: Status) -> Deployed | None:
    if status.state is not OperationState.SUCCEEDED or not (ids := _checked_services(state, query)):
        return None
    return Deployed(ids, state.find_node(query.id).spec_version, is_due=True)


KIND: Final = OperationKind(
    status=reboot_status,
    reads=(Node,),
    allows_deploy_role=False,
    deployed=_deployed,
    routed=_checked_services,
)
