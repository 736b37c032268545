"""Whether a protected stack would survive the loss of a host now, at what loss, and if not, why.

The drill decides what fails over. This adds the data that has no second copy now.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum

from common.model.protection import Protection
from common.model.standby import Standby
from common.services.service_volumes import node_volumes_of_service, volumes_of_service
from manager.cluster.quorum import why_no_quorum
from manager.cluster.reasons import Code, Reason
from manager.data.protection.checks import placed_groups
from manager.data.protection.preview import Preview
from manager.data.standbys.failover import why_needs_repair
from manager.data.standbys.local import may_be_local
from manager.orchestrator.slots import is_wanted
from manager.services.stacks.history import services_of
from manager.status.problems.drill import loss
from manager.status.problems.drill.report import NodeResult, ServiceResult
from manager.store.state import State
from manager.volumes.claims import has_disappeared, is_node_lost, name_of_node
from manager.volumes.failovers import quoting
from manager.volumes.groups import VolumeGroup
from manager.volumes.host_needs import why_host_unfit
from manager.volumes.protected_services import protection_of
from manager.volumes.standbys import complete_standby, is_available
from manager.volumes.uncovered import uncovered_data


class Survives(StrEnum):
    """Whether a stack would survive."""

    YES = "yes"
    PARTLY = "partly"
    """Its standbys are usable, but some data has none, or it needs the only manager."""
    MANUAL = "manual"
    """Its standbys are usable, and only ``node recover`` switches to them."""
    NO = "no"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True, kw_only=True)
class Survival:
    """The answer for one stack. The times are the worst of any ``ServiceResult``."""

    stack: str
    result: Survives
    reasons: tuple[Reason, ...] = ()
    """For the result, the most serious first."""
    faults: tuple[Reason, ...] = ()
    """Those that fail ``stack protect``. It only warns about the quorum, pulls, local standbys and uncovered data."""
    notes: tuple[Reason, ...] = ()
    failover_after_seconds: float | None = 0.0
    seconds: float = 0.0
    loss_seconds: float = 0.0
    pause_loss_seconds: float = 0.0
    cut_off_loss_seconds: float = 0.0

    @property
    def has_times(self) -> bool:
        """Whether the times apply."""
        return self.result not in (Survives.NO, Survives.UNKNOWN)

    def without_quorum(self) -> "Survival":
        """The answer of a manager that has no leader, and whose state may be old."""
        return Survival(
            stack=self.stack, result=Survives.UNKNOWN, reasons=(Reason(Code.NO_LEADER),)
        )


def survival(state: State, stack: str, nodes: Sequence[NodeResult] | None, now: float) -> Survival:
    """By the results of a drill; None if none is complete. ``state`` is unfiltered."""
    preview = Preview(state, stack, protection_of(state, stack) or Protection(), {})
    groups = placed_groups(preview)
    standbys = [*filter(None, (complete_standby(state, group.copies[0]) for group in groups))]
    ids = {service.id for service in services_of(state, stack)}
    results = [(node, item) for node in nodes or () for item in node.services if item.id in ids]
    failed = [(node, _failure(node, item)) for node, item in results if item.is_failure]
    # The drill would repeat a missing standby for each service.
    faults = [*filter(None, (_why_no_copy(state, group) for group in groups))]
    faults = faults or [reason for node, reason in failed if node.keeps_quorum]
    reasons, gaps = (
        [*(faults or _stranded_services(state, stack)), *_failed_pulls(state, standbys)],
        [*data_without_standby(preview)],
    )
    for node, reason in failed:
        if not node.keeps_quorum:
            has_data = any(group.node_id == node.id for group in groups)
            (gaps if node.is_only_manager and not has_data else reasons).append(reason)
    wait = preview.protection.failover_after_seconds
    why = why_no_quorum(state, [group.node_id for group in groups])
    if wait is None and standbys and why and why.code is Code.DATA_ON_ONLY_MANAGER:
        gaps.append(Reason(Code.LOST_WITH_SWARM, node=why.node))
    if reasons:
        result = Survives.NO
    elif preview.covered and not groups:
        result, reasons = Survives.UNKNOWN, [Reason(Code.VOLUMES_UNUSED)]
    elif nodes is None and wait is not None:
        result, reasons = Survives.UNKNOWN, [Reason(Code.NO_DRILL)]
    else:
        result = Survives.PARTLY if gaps else Survives.MANUAL if wait is None else Survives.YES
    found = Survival(
        stack=stack,
        result=result,
        reasons=(*reasons, *gaps),
        faults=tuple(why for why in faults if why.code is not Code.LOCAL_STANDBY),
        notes=tuple(loss.pair_notes(state, standbys)),
        failover_after_seconds=wait,
    )
    return _with_times(state, found, standbys, [item for _, item in results], now)


def data_without_standby(preview: Preview) -> Iterator[Reason]:
    """What the stack's services write, and no standby gets."""
    yield from uncovered_data(preview, preview.stack)
    for service in sorted(services_of(preview, preview.stack), key=lambda item: item.spec.name):
        volumes = (*volumes_of_service(service, 1), *node_volumes_of_service(service))
        local = {volume.name for volume in volumes if volume.writes and not volume.options_digest}
        if left := tuple(sorted(local.difference(preview.coverage.volumes))):
            yield Reason(Code.VOLUME_NOT_COVERED, services=(service.spec.name,), volumes=left)


def _stranded_services(state: State, stack: str) -> Iterator[Reason]:
    """No further loss affects them, so a drill does not list them."""
    for service in services_of(state, stack):
        tasks = (
            [] if service.job_status else [*filter(is_wanted, state.tasks_of_service(service.id))]
        )
        if tasks and all(
            is_node_lost(state, task.node_id) if task.node_id else task.status.err for task in tasks
        ):
            yield Reason(Code.DOWN_ALREADY, services=(service.spec.name,))


def _failure(node: NodeResult, result: ServiceResult) -> Reason:
    return Reason(Code.WOULD_FAIL, services=(result.name,), node=node.name, cause=result.reason)


def _why_no_copy(state: State, group: VolumeGroup) -> Reason | None:
    """Why the volumes are not on two hosts that could run their services."""
    host, standby = name_of_node(state, group.node_id), complete_standby(state, group.copies[0])
    if is_node_lost(state, group.node_id) or any(map(has_disappeared, group.copies)):
        return Reason(Code.SOURCE_LOST, volumes=group.names, node=host)
    if standby is None and may_be_local(state, group):
        return Reason(Code.LOCAL_STANDBY, volumes=group.names)
    if standby is None or not is_available(state, standby):
        return Reason(Code.ONLY_COPY, volumes=group.names, node=host)
    target = state.nodes[standby.target_id]
    return why_needs_repair(state, standby) or why_host_unfit(state, group, target)


def _failed_pulls(state: State, standbys: Iterable[Standby]) -> Iterator[Reason]:
    """Not faults, because a failover pulls again. The drill finds an image that only the lost node has."""
    for standby in standbys:
        if error := standby.target.image_error:
            yield quoting(state, Code.STANDBY_LACKS_IMAGE, error, standby.names)


def _with_times(
    state: State,
    found: Survival,
    standbys: Iterable[Standby],
    results: Sequence[ServiceResult],
    now: float,
) -> Survival:
    """A drill is reused while syncs vary a little, so the age of the data is taken from the present state."""
    age = max((loss.worst_age(state, standby, now) for standby in standbys), default=0.0)
    until_paused = (item.pause_loss_seconds - item.loss_seconds for item in results)
    until_stopped = (item.cut_off_loss_seconds - item.loss_seconds for item in results)
    return replace(
        found,
        seconds=max((item.seconds for item in results if item.is_interrupted), default=0.0),
        loss_seconds=age,
        pause_loss_seconds=age + max(until_paused, default=0.0),
        cut_off_loss_seconds=age + max(until_stopped, default=0.0),
    )
