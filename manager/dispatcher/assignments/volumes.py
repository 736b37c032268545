"""The assignment kind of volumes: their claims, moves, backup parts, restores and standbys."""

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from common.protocol.volume_messages import (
    INVENTORY_MAX,
    MOVE_REPORTS_MAX,
    PROTOCOL_OF_VOLUMES,
    AssignedPart,
    MoveReports,
    PairReports,
    VolumeAssignments,
    VolumeInventory,
)
from common.system.clock import Clock
from manager.data.restores.assignments import restore_assignments
from manager.data.standbys.assignments import standby_assignments
from manager.dispatcher.assignments.exchange import AssignmentKind, ReportKind
from manager.dispatcher.status_writer import StatusUpdate
from manager.dispatcher.volume_reports import (
    comparison_updates,
    inventory_updates,
    leftover_updates,
    read_check_updates,
)
from manager.store.state import State
from manager.volumes.assignments import affected_nodes, volume_assignments
from manager.volumes.claims import tracks_volumes

if TYPE_CHECKING:
    from manager.dispatcher.assignments.backup_parts import PartAssigner


class _Assigner:
    """Keeps the root key of backups for one session."""

    _part_assigner: "PartAssigner | None" = None

    async def __call__(self, state: State, node_id: str) -> VolumeAssignments | None:
        if not tracks_volumes(state):
            return None
        # First, since the state may change while the key is derived.
        parts = await self._parts(state, node_id) if state.backup.assigned_to(node_id) else ()
        restores, standbys = (
            restore_assignments(state, node_id),
            standby_assignments(state, node_id),
        )
        found = volume_assignments(state, node_id)
        if state.archives:
            from manager.data.standbys.archives import archive_assignments  # noqa: PLC0415 - only with protection

            found = replace(found, archives=tuple(archive_assignments(state, node_id)))
        return replace(found, parts=parts, restores=restores, standbys=standbys)

    async def _parts(self, state: State, node_id: str) -> tuple[AssignedPart, ...]:
        from manager.dispatcher.assignments.backup_parts import PartAssigner  # noqa: PLC0415 - rarely needed

        self._part_assigner = assigner = self._part_assigner or PartAssigner()
        while not assigner.is_prepared(state):
            await assigner.prepare(state)
        return assigner.parts(state, node_id)


def _pair_updates(
    clock: Clock, state: State, node_id: str, reports: PairReports
) -> list[StatusUpdate]:
    from manager.dispatcher.pair_updates import take_pair_reports  # noqa: PLC0415 - only with protection

    return take_pair_reports(state, node_id, reports.pairs, clock.now())


def _work_updates(state: State, node_id: str, reports: MoveReports) -> list[StatusUpdate]:
    if not _work_entries(reports):
        return leftover_updates(state, node_id, ())
    from manager.dispatcher import backup_reports, progress_reports  # noqa: PLC0415 - rarely needed

    return [
        *progress_reports.move_updates(state, node_id, reports.moves),
        *backup_reports.part_updates(state, node_id, reports.parts),
        *progress_reports.restore_updates(state, node_id, reports.restores),
        *progress_reports.standby_updates(state, node_id, reports.standbys, reports.local_sources),
        *read_check_updates(state, node_id, reports.read_checks),
        *comparison_updates(state, node_id, reports.comparisons),
        *leftover_updates(state, node_id, reports.leftovers),
    ]


def _work_entries(reports: MoveReports) -> int:
    work = (reports.moves, reports.parts, reports.restores, reports.standbys, reports.comparisons)
    return max(map(len, (*work, reports.read_checks, reports.leftovers, reports.local_sources)))


def volume_kind(clock: Clock) -> AssignmentKind:
    """The kind, for a dispatcher with this clock."""
    return AssignmentKind(
        protocol=PROTOCOL_OF_VOLUMES,
        affected_nodes=affected_nodes,
        assigner=_Assigner,
        reports=(
            # The inventory comes first: the switch of a move must not overtake an older one.
            ReportKind(
                message=VolumeInventory,
                entries=lambda inventory: len(inventory.volumes),
                entries_max=INVENTORY_MAX,
                updates=inventory_updates,
            ),
            ReportKind(
                message=MoveReports,
                entries=_work_entries,
                entries_max=MOVE_REPORTS_MAX,
                updates=_work_updates,
            ),
            ReportKind(
                message=PairReports,
                entries=lambda reports: len(reports.pairs),
                entries_max=MOVE_REPORTS_MAX,
                updates=partial(_pair_updates, clock),
            ),
        ),
    )
