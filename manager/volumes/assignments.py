"""What each agent is sent about its volumes and moves."""

from collections.abc import Iterable, Iterator

from common.features import PROTECTION, is_enabled
from common.model.backup import BackupPart
from common.model.cluster import Cluster
from common.model.node import Node, share_address
from common.model.read_check import ReadCheck
from common.model.recovery import Recovery
from common.model.restore import VolumeRestore
from common.model.rewind import PointArchive
from common.model.service import Service
from common.model.stack import Release
from common.model.standby import Standby
from common.model.task import Task, keeps_running
from common.model.volume import MovePhase, Staleness, StaleReason, VolumeCopy, VolumeMove
from common.protocol.volume_messages import (
    MOVE_REPORTS_MAX,
    AssignedComparison,
    AssignedMove,
    AssignedReadCheck,
    AssignedVolume,
    Leftovers,
    MoveImage,
    VolumeAssignments,
)
from common.services.service_labels import PULL
from common.services.service_volumes import (
    follows_volumes,
    mounts_volumes,
    volume_keys,
    volumes_of_task,
)
from common.services.task_image import task_image
from manager.store.state import State
from manager.store.watch import Changed
from manager.volumes.claims import (
    has_options,
    is_discarded,
    is_lossless,
    is_outdated,
    live_users,
    tasks_mounting,
)
from manager.volumes.deletion import is_due, judge
from manager.volumes.history_notes import assigned_history_note
from manager.volumes.locks import is_being_deleted, running_users
from manager.volumes.needs import copies_with_changed_needs, needs_of
from manager.volumes.readers import belongs_to_readers, unpinned_services
from manager.volumes.seals import seal_of
from manager.volumes.set_aside import name_after_move, set_aside_at, set_aside_name
from manager.volumes.sleeping_services import (
    nodes_of_changed_sleeping_service,
    sleeping_services_on,
)
from manager.volumes.standbys import source_copies

SERVICES_MAX = 8
"""The services that are named with each volume."""


def volume_assignments(state: State, node_id: str) -> VolumeAssignments:
    """The volumes of a node that are needed, stale or have had a standby, its moves and its sleeping services."""
    copies = [*state.volumes.on_node(node_id)]
    volumes = (_volume(state, copy) for copy in copies)
    moves = state.volumes.moves_of_node(node_id)
    return VolumeAssignments(
        volumes=tuple(one for one in volumes if one.services or one.stale or one.is_claimed),
        moves=tuple(
            _move(state, move, node_id)
            for move in moves
            if move.is_active or move.target_id == node_id
        ),
        sleeping_services=sleeping_services_on(state, node_id),
        read_checks=_read_checks(state, node_id),
        comparisons={copy.id: job for copy in copies if (job := assigned_comparison(state, copy))},
    )


def assigned_comparison(state: State, copy: VolumeCopy) -> AssignedComparison | None:
    """For the old copy of a failover without loss, until its node has reported the result."""
    digest = copy.stale.activated_digest if copy.stale and not copy.stale.comparison else ""
    if not (digest and is_lossless(copy) and copy.facts) or copy.facts.is_missing:
        return None
    from manager.volumes.lossless import synced_at  # noqa: PLC0415 - only after a failover

    created_at, at = copy.facts.created_at, synced_at(state, copy)
    return AssignedComparison(name=copy.name, created_at=created_at, digest=digest, synced_at=at)


def _read_checks(state: State, node_id: str) -> tuple[AssignedReadCheck, ...]:
    unanswered = (one for one in state.read_checks_by_node.of(node_id) if one.result is None)
    oldest = sorted(unanswered, key=lambda one: one.version)[:MOVE_REPORTS_MAX]
    if not oldest:
        return ()
    from manager.volumes.lossless import unchanged_since  # noqa: PLC0415 - only with read checks

    return tuple(
        AssignedReadCheck(
            id=check.id, volumes=check.volumes, unchanged_since=unchanged_since(state, check)
        )
        for check in oldest
    )


def stale_text(name: str, stale: Staleness) -> str:  # noqa: C901, PLR0911 - one for each reason
    """Why a copy is stale, for users."""
    match stale.reason:
        case StaleReason.MOVED:
            return f"it was moved to {stale.successor}"
        case StaleReason.ABANDONED:
            return (
                f"its node was abandoned, and its service started without it on {stale.successor}"
            )
        case StaleReason.REPLACED if stale.given_up_at:
            return "it was given up, and is deleted once its node is up and the current copy is confirmed"
        case StaleReason.REPLACED:
            return f"the copy on {stale.successor} was chosen instead"
        case StaleReason.INHERITED:
            return "it was replaced before its host joined the swarm"
        case StaleReason.STANDBY if stale.is_damaged:
            return "it was a damaged or incomplete standby, and may be the last copy of its data"
        case StaleReason.DISCARDED:
            return "its clone no longer needs it, and it is deleted once the original data is confirmed"
        case StaleReason.LEFTOVER:
            return "a failed move has left it here, and it may be the last copy of its data"
        case StaleReason.STANDBY:
            return "it was a standby, and may be the last copy of its data"
        case StaleReason.RECOVERED if set_aside_at(name) and not stale.failover:
            return "it was set aside when other data replaced it"
        case StaleReason.RECOVERED:
            return f"a {'failover' if stale.failover else 'recovery'} replaced it with the copy on {stale.successor}"


def is_copied_to(state: State, task: Task, node_id: str) -> bool:
    """Whether a move or a standby copies the task's volumes to that node, which may then pull its image."""
    for standby in state.standbys_by_target.of(node_id):
        if any(one.id == task.id for one in tasks_of_standby(state, standby)):
            return True
    return any(
        move.phase is MovePhase.COPYING
        and (move.source_id, move.target_id) == (task.node_id, node_id)
        and _follows(state, task, move)
        for move in state.volumes.moves_of_node(node_id)
    )


def affected_nodes(state: State, changed: Changed) -> Iterable[str]:  # noqa: PLR0911 - one for each kind
    """The nodes whose volume assignments a change may affect. Called for every change."""
    old, new = changed.old, changed.new
    match new or old:
        case Task(node_id=node_id, spec=spec) if state.moves or state.standbys or state.read_checks:
            moves = (move for move in state.volumes.moves_of_node(node_id) if move.is_active)
            standbys = state.standbys_by_source.of(node_id) if mounts_volumes(spec) else ()
            deletes = (
                state.read_checks
                and mounts_volumes(spec)
                and any(map(is_due, state.volumes.on_node(node_id)))
            )
            return [
                *(move.target_id for move in moves),
                *(one.target_id for one in standbys),
                *((node_id,) if deletes else ()),
            ]
        case VolumeCopy() as copy:
            others = state.volumes.named(copy.name) if copy.stale else ()
            return (copy.node_id, *(other.node_id for other in others if other.users))
        case VolumeMove() as move:
            is_progress = (
                isinstance(old, VolumeMove) and new is not None and old.phase is move.phase
            )
            return () if is_progress and move.is_active else (move.source_id, move.target_id)
        case PointArchive(node_id=node_id, stack=stack):
            return node_id, *(standby.target_id for standby in state.standbys_by_stack.of(stack))
        case Node() as node if isinstance(old, Node) and old.status.state is not node.status.state:
            return [standby.target_id for standby in state.standbys_by_source.of(node.id)]
        case ReadCheck() as check:
            return check.node_id, check.subject_node_id
        case Service() | Release():
            copies = copies_with_changed_needs(state, changed) if state.copies else ()
            return {copy.node_id for copy in copies} | nodes_of_changed_sleeping_service(changed)
        case Cluster(features=features) if isinstance(old, Cluster) and old.features != features:
            return list(state.nodes)
        case _:
            is_about_standbys = isinstance(new or old, (Standby, Recovery))
            return (
                _nodes_of_standbys(state, changed) if is_about_standbys else _nodes_at_work(changed)
            )


def _nodes_of_standbys(state: State, changed: Changed) -> set[str]:
    if isinstance(recovery := changed.new or changed.old, Recovery):  # for activations and seals
        standbys = state.standbys_by_source.of(recovery.node_id)
        targets = {group.target_id for group in recovery.groups if group.failover}
        return targets | {standby.target_id for standby in standbys}
    versions = [one for one in (changed.old, changed.new) if isinstance(one, Standby)]
    orders = [
        (
            one.source_id,
            one.sync_id,
            one.activation,
            one.has_last_writes,
            one.volumes,
            one.joining,
            one.point_terms,
            one.rewind,
            one.pair and (one.pair.terms, one.pair.status.is_linked),
        )
        for one in versions
    ]
    if len(orders) > 1 and orders[0] == orders[1]:
        return set()
    return {key for one in versions for key in (one.source_id, one.target_id)}


def _nodes_at_work(changed: Changed) -> set[str]:
    """The nodes that work on a part or a restore before or after a change, unless it is a report of progress."""
    versions = [
        one for one in (changed.old, changed.new) if isinstance(one, (BackupPart, VolumeRestore))
    ]
    if len(versions) > 1:
        old, new = versions
        if old.phase is new.phase and old.progress != new.progress and old.node_id == new.node_id:
            return set()
    return {one.node_id for one in versions if one.is_assigned}


def copies_of_changed_service(state: State, changed: Changed) -> Iterator[VolumeCopy]:
    """The copies that a service referred to or refers to now, if its spec or its protection has changed."""
    if not state.copies:
        return
    services = [one for one in (changed.old, changed.new) if isinstance(one, Service)]
    if (
        len(services) > 1
        and services[0].spec is services[1].spec
        and services[0].protection == services[1].protection
    ):
        return
    for service in services:
        yield from state.volumes.of_service(service.spec.name)
        for name in volume_keys(service):
            yield from state.volumes.named(name)


def _volume(state: State, copy: VolumeCopy) -> AssignedVolume:
    services = [need.service.spec.name for need in needs_of(state, copy.name, copy.node_id)]
    stale = copy.stale
    is_protected = copy.has_had_standby and not (stale or has_options(copy))
    is_claimed = is_protected or (bool(services) and any(live_users(state, copy)))
    may_delete = is_due(copy) and judge(state, copy).may_delete and not _awaits_readers(state, copy)
    clone_id = copy.facts.clone_id if is_discarded(copy) and copy.facts else ""
    return AssignedVolume(
        name=copy.name,
        services=tuple(services[:SERVICES_MAX]),
        is_claimed=is_claimed,
        stale="" if stale is None else stale_text(copy.name, stale),
        is_replaceable=stale is not None and stale.reason is StaleReason.MOVED,
        is_expired=may_delete and not clone_id,
        removed_clone_id=clone_id if may_delete else "",
        restated_at=copy.restated_at or copy.created_at,
        is_outdated=is_outdated(copy),
        is_unconfirmed=copy.facts is not None and copy.facts.is_unconfirmed,
        history_note=assigned_history_note(state, copy)
        if services or stale or is_claimed
        else None,
        admits_readers=stale is not None and bool(unpinned_services(state, copy, writes=False)),
        sealed_at=seal_of(state, copy)[0],
    )


def _awaits_readers(state: State, copy: VolumeCopy) -> bool:
    """The lock of its deletion stops them. The node would kill them."""
    return is_being_deleted(state, copy) and bool(running_users(state, copy.node_id, (copy.name,)))


def _move(state: State, move: VolumeMove, node_id: str) -> AssignedMove:
    source = state.nodes.get(move.source_id) if move.is_active else None
    pulls = move.phase is MovePhase.COPYING and move.target_id == node_id
    tasks = tasks_mounting(state, move.source_id, move.volumes) if pulls else ()
    return AssignedMove(
        id=move.id,
        volumes=move.volumes,
        phase=move.phase,
        source_id=move.source_id,
        target_id=move.target_id,
        source_address="" if source is None else share_address(source),
        images=images_of(task for task in tasks if _follows(state, task, move)),
        standby_id=move.standby_id,
        leftovers=_leftovers(state, move),
        keeps_as=_keeps_as(state, move) if move.is_active and move.target_id == node_id else {},
    )


def _keeps_as(state: State, move: VolumeMove) -> dict[str, str]:
    copies = filter(None, (state.volumes.copy(name, move.target_id) for name in move.volumes))
    names = {
        copy.name: set_aside_name(copy.name, move.created_at)
        if belongs_to_readers(state, copy)
        else name_after_move(copy)
        for copy in copies
    }
    return {name: kept for name, kept in names.items() if kept}


def _leftovers(state: State, move: VolumeMove) -> Leftovers:
    """Without the feature, the target's report of its leftovers is not recorded."""
    if move.phase is not MovePhase.FAILED:
        return Leftovers.WAIT
    if not is_due(move):
        return Leftovers.WAIT if is_enabled(state.cluster(), PROTECTION) else Leftovers.KEEP
    confirmation = judge(state, move)
    if confirmation.may_delete:
        return Leftovers.DELETE
    return Leftovers.KEEP if confirmation.must_keep else Leftovers.WAIT


def tasks_of_standby(state: State, standby: Standby) -> Iterator[Task]:
    """The tasks on its source of the services that would run on its target."""
    names = {user.service for copy in source_copies(state, standby) for user in copy.users}
    for service in filter(None, map(state.service_named, sorted(names))):
        tasks = state.tasks_of_service(service.id)
        yield from (task for task in tasks if task.node_id == standby.source_id)


def images_of(tasks: Iterable[Task]) -> tuple[MoveImage, ...]:
    """The images of those tasks that run."""
    images: dict[str, MoveImage] = {}
    for task in tasks:
        container = task.spec.container_spec
        if keeps_running(task) and container is not None:
            image = task_image(task)
            images[image] = MoveImage(
                task_id=task.id,
                image=image,
                registry_auth=container.registry_auth,
                pull_policy=task.service_labels.get(PULL, ""),
            )
    return tuple(images.values())


def _follows(state: State, task: Task, move: VolumeMove) -> bool:
    """Whether the task's slot will run on the target."""
    service = state.services.get(task.service_id)
    return (
        service is not None
        and follows_volumes(service)
        and service.spec.name not in move.staying
        and any(volume.name in move.volumes for volume in volumes_of_task(task))
    )
