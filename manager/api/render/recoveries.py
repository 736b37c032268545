"""Plans of recoveries, and the histories of a volume, as JSON."""

import math
from typing import Any

from common.model.recovery import RecoveredGroup, RecoveredVolume, SourceKind
from manager.cluster.clock.display import shown_date
from manager.data.recovery.plan import Plan, migrations_to_repeat
from manager.store.state import State
from manager.volumes.claims import host_of, name_of_node
from manager.volumes.inventory import HistoryData, OnNode, VolumeData

Json = dict[str, Any]


def render_plan(state: State, plan: Plan, recovery_id: str) -> Json:
    """``recovery_id`` is "" unless the plan is being carried out."""
    volumes = [_volume(state, group, one) for group in plan.groups for one in group.volumes]
    targets = {group.volumes[0].name: group.target_id for group in plan.groups}
    return {
        "ID": recovery_id,
        "Node": plan.node_name,
        "NodeID": plan.node_id,
        "Confirm": {"Digest": plan.digest, "Targets": targets},
        "Remaining": plan.remaining,
        "Volumes": sorted(volumes, key=lambda one: one["Name"]),
        "Migrations": migrations_to_repeat(state, plan.groups),
        "Warnings": list(plan.warnings),
    }


def _volume(state: State, group: RecoveredGroup, volume: RecoveredVolume) -> Json:
    is_copy = volume.source in (SourceKind.COPY, SourceKind.STANDBY)
    return {
        "Name": volume.name,
        "Services": sorted(
            {one.service for one in volume.users if state.service_named(one.service)}
        ),
        "Source": volume.source.value,
        "BackupID": "" if is_copy else volume.source_id,
        "FromNode": name_of_node(state, volume.source_id) if is_copy else "",
        "DataAt": _time(volume.data_at),
        "InPlace": bool(group.switched_at),
        "To": name_of_node(state, group.target_id),
    }


def render_histories(state: State, volume: VolumeData) -> Json:
    """The newest history first."""
    found = sorted(volume.histories.values(), key=lambda one: -one.history.began_at)
    return {
        "Histories": [_history(state, data) for data in found],
        "NeededBy": [
            {"Service": one.service.spec.name, "Kind": one.kind.value} for one in volume.needs
        ],
    }


def _history(state: State, data: HistoryData) -> Json:
    history = data.history
    is_kept = (
        data.last_backup
        or data.standbys
        or data.undecided_copies
        or any(not one.copy.stale for one in data.copies)
    )
    available = [one.data_at for one in data.copies if one.is_available]
    available += (one.data_at for one in data.standbys if one.is_available)
    return {
        "ID": history.id,
        "Origin": history.origin.value,
        "BeganAt": _time(history.began_at),
        "Node": history.node_name,
        "ParentID": history.parent_id,
        "BranchedAt": _time(history.branched_at),
        "State": "current" if data.is_current else "ended" if is_kept else "given up",
        "DataAt": _time(max((0.0, *available, *(one.data_at for one in data.backups)))),
        "Copies": [_copy(state, one) for one in data.copies],
        "Standbys": [
            {"Node": name_of_node(state, one.standby.target_id), "DataAt": _time(one.data_at)}
            for one in data.standbys
        ],
        "Backups": [{"ID": one.backup.id, "DataAt": _time(one.data_at)} for one in data.backups],
    }


def _copy(state: State, found: OnNode) -> Json:
    node = state.nodes.get(found.copy.node_id)
    return {
        "Node": host_of(state, found.copy),
        "NodeState": "removed" if node is None else node.status.state.value,
        "DataAt": _time(found.data_at),
    }


def _time(moment: float) -> str:
    return shown_date(moment) if 0 < moment < math.inf else ""
