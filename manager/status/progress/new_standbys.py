"""A drain takes standbys away: those on its node, and those that its moves turn into the volumes."""

from collections.abc import Iterable, Iterator
from typing import Final

from common.model.node import Node
from common.model.standby import Standby
from common.model.volume import MovePhase, VolumeCopy, VolumeMove
from common.operation import OperationState, Status
from common.text.warning_lists import first_warnings
from common.text.wording import named
from manager.data.standbys import targets
from manager.store.state import State
from manager.volumes.claims import is_node_lost, name_of_node
from manager.volumes.groups import VolumeGroup, group_of
from manager.volumes.standbys import is_available, source_copies, standbys_of, wanted_interval

EXPLAINED_MAX: Final = 100
"""The most groups that a status names."""
PLACEMENT_SECONDS: Final = 15.0
"""How long a drain waits for a new standby to be created."""
RECHECK_SECONDS: Final = 1.0


def after_new_standbys(
    state: State, status: Status, node: Node, moves: Iterable[VolumeMove], since: float, now: float
) -> Status:
    """Holds a success back while a protected stack gets its first copy elsewhere; warns about any other gap."""
    if status.state is not OperationState.SUCCEEDED:
        return status
    done = [one for one in moves if one.phase is MovePhase.DONE]
    is_early = now < max((since, *(one.ended_at for one in done))) + PLACEMENT_SECONDS
    waits, warnings = [], []
    for group in _exposed(state, node, done):
        names, new = named("volume", group.names), _elsewhere(state, group.copies[0], node)
        is_protected = any(one.protection for one in group.services)
        why = _why_not_copied(state, group, new)
        if is_protected and not why and (new or is_early):
            waits.append(f"the first copy of {names} to a new standby")
        else:
            why = why or "the first copy is not complete; `swarmctl status` shows when it is"
            warnings.append(f"no active node has a complete standby of {names}: {why}")
    status = status._replace(warnings=(*status.warnings, *first_warnings(warnings, EXPLAINED_MAX)))
    if not waits:
        return status
    return status._replace(
        state=OperationState.RUNNING,
        reason="",
        waits_for=tuple(waits[:EXPLAINED_MAX]),
        look_again_at=now + RECHECK_SECONDS,
    )


def _exposed(state: State, node: Node, moves: Iterable[VolumeMove]) -> Iterator[VolumeGroup]:
    kept = (
        copy for one in state.standbys_by_target.of(node.id) for copy in source_copies(state, one)
    )
    moved = (state.volumes.copy(name, one.target_id) for one in moves for name in one.volumes)
    seen: set[str] = set()
    for copy in filter(None, (*kept, *moved)):
        if copy.id in seen or copy.stale or copy.node_id not in state.nodes:
            continue
        group = group_of(state, copy)
        seen.update(one.id for one in group.copies)
        is_safe = all(
            any(is_available(state, standby) for standby in _elsewhere(state, one, node))
            for one in group.copies
            if one.is_created
        )
        if group.users and wanted_interval(group) and not is_safe:
            yield group


def _elsewhere(state: State, copy: VolumeCopy, node: Node) -> list[Standby]:
    return [one for one in standbys_of(state, copy) if one.target_id not in (node.id, copy.node_id)]


def _why_not_copied(state: State, group: VolumeGroup, new: list[Standby]) -> str:
    if is_node_lost(state, group.node_id):
        return f"node {name_of_node(state, group.node_id)} is down"
    if not new:
        return targets.why_no_target(state, group)
    for standby in new:
        if is_node_lost(state, standby.target_id):
            return f"node {name_of_node(state, standby.target_id)} is down"
    return next((f"the first copy has failed: {one.error}" for one in new if one.error), "")
