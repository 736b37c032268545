"""The status of a recovery. It has succeeded when the services run with their data and their schema."""

import shlex
from collections.abc import Iterator
from typing import Final

from common.errors import NotFoundError
from common.features import PROTECTION, is_enabled
from common.model.node import Node, Role, node_name
from common.model.recovery import RecoveredGroup, Recovery
from common.model.restore import Restore, VolumeRestore
from common.model.service import Service
from common.model.standby import Standby
from common.model.task import Task
from common.model.volume import VolumeMove
from common.operation import OperationState, Row, Status
from common.services.disconnect import lease_wait
from common.services.jobs import pending_run
from common.text.wording import named
from manager.data.recovery import switch
from manager.data.recovery.transitions import awaited_services, goal_of
from manager.orchestrator.convergence import tasks_of_last_run
from manager.status.progress import services
from manager.status.progress.kind import Deployed, OperationKind, Query
from manager.status.progress.restores import restore_rows
from manager.status.progress.volume_moves import progress_row
from manager.store.state import State
from manager.volumes.claims import is_node_lost, name_of_node
from manager.volumes.grants import may_be_renewed
from manager.volumes.inventory import Inventory
from manager.volumes.losses import unrecovered
from manager.volumes.migrations import is_undone
from manager.volumes.standbys import has_lost_source

SERVICES_MAX: Final = 200
"""That get a row."""


def recovery_status(state: State, query: Query, now: float) -> Status:
    """The recovery with the id ``query.id``."""
    recovery = _find(state, query)
    rows = [row for group in recovery.groups for row in _volume_rows(state, recovery, group)]
    for service in awaited_services(state, recovery)[:SERVICES_MAX]:
        is_job = service.job_status is not None
        rows.append(
            _migration_row(state, recovery, service)
            if is_job
            else _service_row(state, recovery, service, now)
        )
    notes = tuple(_set_aside(state, recovery))
    status = Status("recovery", recovery.id, OperationState.RUNNING, rows=tuple(rows), notes=notes)
    if recovery.is_active:
        return status
    if recovery.error:
        again = f"Once that is resolved, run `swarmctl node recover {recovery.node_name}` again."
        return status._replace(state=OperationState.FAILED, reason=f"{recovery.error}\n{again}")
    return status._replace(state=OperationState.SUCCEEDED, reason=_summary(state, recovery))


def _find(state: State, query: Query) -> Recovery:
    recovery = state.recoveries.get(query.id)
    if recovery is None:
        raise NotFoundError(f"recovery {query.id[:100]} not found")
    return recovery


def _volume_rows(state: State, recovery: Recovery, group: RecoveredGroup) -> list[Row]:
    is_due = group.is_open and not switch.is_restoring(state, group)
    task = next(switch.writers(state, recovery, group), None) if is_due else None
    if group.is_open and group.restore_id in state.restores and not task:
        return restore_rows(state, state.restores[group.restore_id])
    if (move := state.moves.get(group.move_id)) is not None and move.is_active:
        return [progress_row(state, move)]
    if group.is_open:
        text = f"waiting for {task.service_name} to stop" if task else "switching"
        if task and is_node_lost(state, task.node_id):
            renewed = ", until its standby has stopped renewing its lease"
            text += renewed if may_be_renewed(state, task) else lease_wait((task,))
        shown = OperationState.RUNNING
    elif group.error:
        text, shown = "not recovered", OperationState.FAILED
    else:
        text, shown = "in place" if group.target_id else "released", OperationState.SUCCEEDED
    where = group.target_id and f" on {name_of_node(state, group.target_id)}"
    return [Row(volume.name + where, text, shown) for volume in group.volumes]


def _service_row(state: State, recovery: Recovery, service: Service, now: float) -> Row:
    name, goal = service.spec.name, goal_of(state, recovery)
    done, total, details = services.replica_progress(state, service, goal, name, now)
    row = Row(name, f"{done}/{total} running", OperationState.SUCCEEDED)
    if done >= total:
        return row
    return row._replace(
        state=OperationState.FAILED if recovery.error else OperationState.RUNNING,
        error=next((one.error for one in details if one.error), ""),
        log_tasks=services.log_tasks(services.troubled_tasks(state, service, goal)),
    )


def _migration_row(state: State, recovery: Recovery, migration: Service) -> Row:
    name = migration.spec.name
    if not is_undone(migration):
        return Row(name, "completed", OperationState.SUCCEEDED)
    if pending_run(migration) is not None:
        return Row(name, "running")
    if name not in recovery.migrations:
        return Row(name, "waiting to run again")
    logs = services.log_tasks(tasks_of_last_run(state, migration))
    return Row(name, "failed", OperationState.FAILED, log_tasks=logs)


def _set_aside(state: State, recovery: Recovery) -> Iterator[str]:
    for group in recovery.groups:
        for volume in state.restore.volumes_of(group.restore_id):
            if state.volumes.copy(volume.keeps_as, volume.node_id) is not None:
                host = name_of_node(state, volume.node_id)
                yield f"The previous data of {volume.name} on {host} is kept as volume {volume.keeps_as}."


def _summary(state: State, recovery: Recovery) -> str:
    """A removed node must join again before its data can be read, so the removal is the last step."""
    node, inventory = state.nodes.get(recovery.node_id), Inventory(state)
    if losses := unrecovered(state, inventory, recovery.node_id):
        left = named("volume", sorted(one.copy.name for one in losses))
        return f"Recovered some volumes of node {recovery.node_name}. Keep the node: {left} must still be recovered."
    if recovery.returned and not recovery.groups:
        return (
            f"Node {recovery.node_name} has returned, and keeps its volumes. No writes were lost."
        )
    text = f"Recovered the volumes of node {recovery.node_name}."
    if node is None or not is_node_lost(state, node.id):
        return text
    is_unique = sum(node_name(one) == node_name(node) for one in state.nodes.values()) == 1
    name = shlex.quote(node_name(node)) if is_unique else node.id
    demote = f"`swarmctl node demote {name}` and " if node.spec.role is Role.MANAGER else ""
    removal = f"with {demote}`swarmctl node rm {name}`."
    if is_enabled(state.cluster(), PROTECTION):
        removal += f" `swarmctl node forget {name}` deletes its old copies."
    if not (names := sorted(set(_only_on(state, inventory, node.id)))):
        return f"{text} Remove the node {removal}"
    return (
        f"{text} It may still have the only copy of writes to {named('volume', names)}. Keep the "
        f"node until you have exported those, or the host is lost for good. Then remove it {removal}"
    )


def _only_on(state: State, inventory: Inventory, node_id: str) -> Iterator[str]:
    """The volumes of which the node may have data that exists nowhere else."""
    for copy in state.volumes.on_node(node_id):
        if inventory.of(copy.name).is_last_copy(copy):
            yield copy.name
    for standby in state.standbys_by_target.of(node_id):
        yield from standby.names if has_lost_source(state, standby) else ()


def _deployed(state: State, query: Query, found: Status) -> Deployed | None:
    if found.state is not OperationState.SUCCEEDED:
        return None
    recovery = _find(state, query)
    ids = tuple(one.id for one in awaited_services(state, recovery) if one.job_status is None)
    return Deployed(ids, recovery.version, is_due=True) if ids else None


KIND: Final = OperationKind(
    status=recovery_status,
    reads=(Node, Service, Task, VolumeMove, Restore, VolumeRestore, Recovery, Standby),
    allows_deploy_role=False,
    deployed=_deployed,
)
