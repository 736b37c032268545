"""The status of a stack's protection. It has succeeded when a failover has all that it needs."""

from collections.abc import Iterator, Sequence
from typing import Final

from common.model.node import Node
from common.model.service import Service
from common.model.stack import Stack
from common.model.standby import Standby
from common.model.task import Task, TaskState, may_run
from common.model.volume import VolumeCopy, VolumeMove
from common.operation import DRILL, OperationState, Row, Status
from common.services.disconnect import EXTENSION_SECONDS, grantor_of, is_acknowledged, is_leased
from common.services.standby_labels import lease_of
from common.text.spans import exact_span
from common.text.wording import drill_advice, named
from manager.cluster.reasons import Code
from manager.data.moves.colocation import disagreements, plan_colocations
from manager.data.protection.checks import placed_groups, why_too_many_volumes
from manager.data.protection.preview import Preview
from manager.data.standbys import stops, targets
from manager.data.standbys.covers import needed_names
from manager.data.standbys.local import is_single_host, stays_local
from manager.data.standbys.warnings import long_pause, why_untracked
from manager.status.problems.drill.report import NodeResult
from manager.status.problems.drill.survival import Survival, survival
from manager.status.problems.drill.survival_text import sentence, texts
from manager.status.progress.kind import OperationKind, Query
from manager.store.filtered import unfiltered
from manager.store.state import State
from manager.store.watch import Changed
from manager.volumes.claims import active_move, is_node_lost, name_of_node, pinned_volumes
from manager.volumes.groups import VolumeGroup
from manager.volumes.host_needs import unconfirmed
from manager.volumes.protected_services import protection_of
from manager.volumes.standbys import copied_group, is_available, standby_volumes, standbys_of

STALLED_SECONDS: Final = 120.0
"""How long it may wait while nothing is being copied; after that the wait fails, and the leader keeps trying."""
DRILL_RETRY_SECONDS: Final = 20.0
"""A drill's failure may pass this soon, as while the standby's node fetches an image."""
_DONE, _FAILED = OperationState.SUCCEEDED, OperationState.FAILED


def protection_status(state: State, query: Query, now: float) -> Status:
    """Of the stack ``query.id``."""
    status = Status("protection", query.id, OperationState.RUNNING)
    if (protection := protection_of(state, query.id)) is None:
        reason = f"the protection of stack {query.id} was ended"
        return status._replace(state=OperationState.SUPERSEDED, reason=reason)
    preview = Preview(state, query.id, protection, {})
    plans = plan_colocations(preview, preview.covered, now)
    moving = {copy.id for plan in plans for part in plan.moves for copy in part.copies}
    groups = placed_groups(preview)
    if why := why_too_many_volumes(preview, groups):
        return status._replace(state=_FAILED, reason=why)
    rows = [_of_group(preview, one, now, must_move=one.copies[0].id in moving) for one in groups]
    rows += (row for service in preview.covered for row in _of_service(preview, service))
    rows += (
        Row(f"hosts for {why.services[0]}", why.text(state)) for why in unconfirmed(state, query.id)
    )
    status = status._replace(rows=tuple(rows))
    left = [row for row in rows if row.state is not _DONE]
    if not left:
        warnings = [*disagreements(preview, preview.covered, now)]
        warnings += (text for group in groups for text in _about_syncs(preview, group))
        return status._replace(state=_DONE, warnings=tuple(warnings))
    deadline = max([query.since, *(at for one in groups for at in _progress(preview, one, now))])
    deadline += STALLED_SECONDS
    failed = next((row for row in left if row.state is _FAILED or now >= deadline), None)
    if failed is not None:
        return status._replace(
            state=_FAILED, reason=f"{failed.name}: {failed.error or failed.text}"
        )
    return status._replace(look_again_at=deadline)


def with_drill(
    state: State,
    query: Query,
    status: Status,
    nodes: Sequence[NodeResult],
    began_at: float,
    now: float,
) -> Status:
    """A success, judged by a drill of all nodes that began at that time. Without ``nodes`` none is complete yet."""
    found = survival(unfiltered(state), query.id, nodes or None, now)
    reason = "\n".join(texts(state, found.faults))
    if nodes and not reason:
        row, reason = Row(DRILL, "passed", _DONE), ".\n".join(_conclusion(state, found))
        pulls = [why for why in found.reasons if why.code is Code.STANDBY_LACKS_IMAGE]
        status = status._replace(warnings=(*status.warnings, *texts(state, [*pulls, *found.notes])))
    elif nodes and began_at >= query.since + DRILL_RETRY_SECONDS:
        row = Row(DRILL, "failed", _FAILED)
    else:
        row, reason = Row(DRILL, "running"), ""
    return status._replace(state=row.state, reason=reason, rows=(*status.rows, row))


def _conclusion(state: State, found: Survival) -> Iterator[str]:
    if not is_single_host(state):
        yield drill_advice(may_drill=unfiltered(state) is state)
    yield f"It {sentence(state, found)}"
    if found.has_times and (loss := found.cut_off_loss_seconds) > found.pause_loss_seconds:
        yield (
            f"If swarmd itself dies on a running host and stays down, nothing pauses the writers: that loses up to "
            f"{exact_span(loss)} ({exact_span(loss + EXTENSION_SECONDS)} if swarmd is stopped)"
        )


def _about_syncs(state: State, group: VolumeGroup) -> Iterator[str]:
    """Without change tracking, the pauses of an idle database say little about those under load."""
    pause, untracked = long_pause(state, group), why_untracked(state, group)
    name = named("volume", group.names)
    if error := next(filter(None, (standby.error for standby in _standbys(state, group))), ""):
        yield f"{name}: the last sync failed and will be retried: {error}"
    elif pause or untracked:
        pause = pause or "writes to large files may increase the pauses, interval and data loss"
        yield "; ".join(filter(None, (f"{name}: {pause}", untracked)))


def _of_group(state: State, group: VolumeGroup, now: float, *, must_move: bool) -> Row:
    name = named("volume", group.names)
    if is_node_lost(state, group.node_id):
        return Row(name, f"node {name_of_node(state, group.node_id)} is down")
    if move := active_move(state, group.copies[0]):
        return Row(name, f"moving to {name_of_node(state, move.target_id)}")
    if must_move:
        return Row(name, "waiting for the move")
    if not any(copy.is_created for copy in group.copies):
        return Row(name, "waiting for the first task")
    return _of_standby(state, group, name, now)


def _of_standby(state: State, group: VolumeGroup, name: str, now: float) -> Row:
    standbys = _standbys(state, group)
    if not standbys:
        why = targets.why_no_source if stays_local(state, group) else targets.why_unplaced
        return Row(name, "waiting for a standby", error=why(state, group))
    whole = (one for one in standbys if is_available(state, one) and _is_whole(group, one))
    if best := next(whole, None):
        source, target = (name_of_node(state, one) for one in (group.node_id, best.target_id))
        if best.needs_repair:
            return Row(name, f"repairing the standby on {target}", error=best.error)
        if stops.unsynced_services(stops.noted(state, best, now)):
            return Row(name, f"syncing the last writes to {target}", error=best.error)
        place = "the same host" if best.is_local else target
        return Row(name, f"on {source}, standby on {place}", _DONE)
    first = standbys[0]
    return Row(name, f"copying to {name_of_node(state, first.target_id)}", error=first.error)


def _standbys(state: State, group: VolumeGroup) -> list[Standby]:
    found = {one.id: one for copy in group.copies for one in standbys_of(state, copy)}.values()
    wanted = (standby for standby in found if not standby.is_local or stays_local(state, group))
    return [one for one in wanted if one.source_id == group.node_id and copied_group(state, one)]


def _is_whole(group: VolumeGroup, standby: Standby) -> bool:
    """By name: a volume that has just been moved is not among the ``standby_volumes`` until its node reports it."""
    names = needed_names(group) | {volume.name for volume in standby_volumes(group)}
    return standby.is_complete and names <= set(standby.names)


def _progress(state: State, group: VolumeGroup, now: float) -> Iterator[float]:
    """When it last got further. A move or a first copy that has not failed may take as long as it needs."""
    yield from (copy.chosen_at for copy in group.copies)
    for standby in _standbys(state, group):
        is_lost = any(is_node_lost(state, one) for one in (group.node_id, standby.target_id))
        if not (_is_whole(group, standby) or standby.failures or standby.avoided or is_lost):
            yield now
    if active_move(state, group.copies[0]):
        yield now


def _of_service(preview: Preview, service: Service) -> Iterator[Row]:
    name, stored = f"service {service.spec.name}", preview.stored(service)
    tasks = [one for one in preview.tasks_of_service(service.id) if may_run(one)]
    if stored is None or stored.protection is None:
        yield Row(name, "waiting for the leader")
    elif pending := _first_task(preview, service):
        yield Row(name, "waiting for its first task", error=pending.status.err)
    elif lease_of(service) and any(map(_awaits_lease, tasks)):
        yield Row(name, "waiting for its lease")
    elif lease_of(service) and any(one.status.state is TaskState.RUNNING for one in tasks):
        yield Row(name, "has its lease", _DONE)


def _awaits_lease(task: Task) -> bool:
    """A running task neither pauses nor outlasts the quorum until its node knows of the grantor."""
    is_paired = grantor_of(task) is not None and task.status.state is TaskState.RUNNING
    return not is_leased(task) or (is_paired and not is_acknowledged(task))


def _first_task(state: State, service: Service) -> Task | None:
    """One that will create the service's volumes, once it has a node."""
    if state.volumes.of_service(service.spec.name):
        return None
    tasks = state.tasks_of_service(service.id)
    wanted = (one for one in tasks if one.desired_state <= TaskState.RUNNING and not one.node_id)
    return next((one for one in wanted if pinned_volumes(service, one)), None)


def _is_affected(state: State, _query: Query, changed: Changed) -> bool:
    item = changed.new or changed.old
    service = state.services.get(item.service_id) if isinstance(item, Task) else None
    return service is None or service.protection is not None


KIND: Final = OperationKind(
    status=protection_status,
    reads=(Node, Service, Stack, Task, VolumeCopy, VolumeMove, Standby),
    allows_deploy_role=True,
    is_affected=_is_affected,
    can_drill=True,
)
