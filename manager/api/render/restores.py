"""Restores as JSON. No key and no storage credential is ever shown."""

from typing import Any

from common.model.restore import Restore, VolumeRestore
from common.restic.storage import public_location
from manager.cluster.clock.display import shown_date
from manager.data.restores.missing_images import missing_images
from manager.data.restores.queries import may_have_changed, restarted_services, shown_phase
from manager.store.state import State
from manager.volumes.claims import name_of_node


def render_restore(state: State, restore: Restore) -> dict[str, Any]:
    """A restore with its volumes."""
    lost = {one.id: one.name for one in restore.lost_nodes}
    volumes = sorted(
        state.restore.volumes_of(restore.id),
        key=lambda one: (one.name, lost.get(one.lost_node_id, ""), one.id),
    )
    return {
        "ID": restore.id,
        "BackupID": restore.backup_id,
        "Repository": public_location(restore.repository),
        "Swarm": restore.is_swarm,
        "State": "running" if restore.is_active else "failed" if restore.error else "complete",
        "Error": restore.error,
        "StartedAt": shown_date(restore.created_at),
        "EndedAt": shown_date(restore.ended_at),
        "NodeWaitSeconds": restore.node_wait_seconds,
        "MissingImages": [image.shown_name for image in missing_images(state, restore)],
        "LostNodes": [
            {
                "Name": one.name,
                "Role": one.role.value,
                "Labels": dict(one.labels),
                "Successor": one.successor_id and name_of_node(state, one.successor_id),
            }
            for one in restore.lost_nodes
        ],
        "Volumes": [
            _volume(state, restore, one, lost.get(one.lost_node_id, "")) for one in volumes
        ],
    }


def _volume(state: State, restore: Restore, volume: VolumeRestore, lost: str) -> dict[str, Any]:
    source = volume.source
    total = source.size_bytes if source else 0
    return {
        "ID": volume.id,
        "Name": volume.name,
        "SavedName": source.volume if source else volume.name,
        "BackupID": source.backup_id if source else "",
        "Node": volume.node_id and name_of_node(state, volume.node_id),
        "LostNode": lost,
        "Services": list(volume.services),
        "RestartedServices": restarted_services(state, volume),
        "Phase": shown_phase(restore, volume),
        "WaitsFor": volume.waits_for,
        "Blocked": volume.is_blocked,
        "MayHaveChanged": may_have_changed(volume),
        "BytesDone": min(volume.progress.bytes_done, total),
        "BytesTotal": total,
    }
