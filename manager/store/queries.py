"""The queries of volumes, backups and restores: ``State.volumes``, ``State.backup`` and ``State.restore``.

Returned collections are live: read them without awaiting in between.
"""

from collections.abc import Collection
from dataclasses import dataclass

from common.model.backup import CONFIG_ID, Backup, BackupConfig, BackupPart
from common.model.restore import VolumeRestore
from common.model.service import Service
from common.model.volume import VolumeCopy, VolumeMove, VolumeUser, copy_id
from common.services.service_volumes import slot_keys, slot_of_volume
from manager.store.indexes import host_key
from manager.store.kinds import SwarmTables


@dataclass(slots=True)
class VolumeQueries:
    """Volume copies and moves."""

    _tables: SwarmTables

    def copy(self, name: str, node_id: str) -> VolumeCopy | None:
        """The copy of a volume on a node."""
        return self._tables.copies.get(copy_id(name, node_id))

    def named(self, name: str) -> Collection[VolumeCopy]:
        """The copies of a volume."""
        return self._tables.copies_by_name.of(name)

    def on_node(self, node_id: str) -> Collection[VolumeCopy]:
        """The copies on a node, which may be removed already."""
        return self._tables.copies_by_node.of(node_id)

    def on_same_host(self, copy: VolumeCopy) -> list[VolumeCopy]:
        """The other copies of the volume on nodes with the same name."""
        return [one for one in self._tables.copies_by_host.of(host_key(copy)) if one.id != copy.id]

    def of_service(self, name: str) -> Collection[VolumeCopy]:
        """The copies that a service has claimed; it may be removed already."""
        return self._tables.copies_by_service.of(name)

    def claimed(self, name: str, user: VolumeUser) -> VolumeCopy | None:
        """The copy of a volume that a slot has claimed."""
        return self._tables.copies.get(self._tables.claims.copy_ids.get((name, user), ""))

    def services_mounting(self, name: str) -> list[Service]:
        """The services whose specs refer to a volume."""
        mounting = self._tables.services_by_volume
        per_slot = (service for key in slot_keys(name) for service in mounting.of(key))
        return [
            *mounting.of(name),
            *(service for service in per_slot if slot_of_volume(service, name) is not None),
        ]

    def moves_of_node(self, node_id: str) -> Collection[VolumeMove]:
        """The moves from and to a node, including those that have ended."""
        return self._tables.moves_by_node.of(node_id)

    def moves_of(self, name: str) -> Collection[VolumeMove]:
        """The moves of a volume, including those that have ended."""
        return self._tables.moves_by_volume.of(name)


@dataclass(slots=True)
class BackupQueries:
    """The backup settings, backups and their parts."""

    _tables: SwarmTables

    def config(self) -> BackupConfig | None:
        """The settings; None while backups are turned off."""
        return self._tables.backup_configs.get(CONFIG_ID)

    def active(self) -> Backup | None:
        """The backup on which the leader works; there is at most one."""
        return next((one for one in self._tables.backups.values() if one.is_active), None)

    def parts_of(self, backup_id: str) -> Collection[BackupPart]:
        """The parts of a backup."""
        return self._tables.parts_by_backup.of(backup_id)

    def assigned_to(self, node_id: str) -> Collection[BackupPart]:
        """The parts on which the agent of a node works now."""
        return self._tables.parts_by_assigned_node.of(node_id)


@dataclass(slots=True)
class RestoreQueries:
    """The volumes of restores."""

    _tables: SwarmTables

    def volumes_of(self, restore_id: str) -> Collection[VolumeRestore]:
        """The volumes of a restore."""
        return self._tables.volume_restores_by_restore.of(restore_id)

    def named(self, name: str) -> Collection[VolumeRestore]:
        """The restores into volumes of this name, including those that have ended."""
        return self._tables.volume_restores_by_name.of(name)

    def assigned_to(self, node_id: str) -> Collection[VolumeRestore]:
        """The volumes on which the agent of a node works now."""
        return self._tables.volume_restores_by_assigned_node.of(node_id)

    def of_service(self, name: str) -> Collection[VolumeRestore]:
        """The restores of a service's volumes, including those that have ended."""
        return self._tables.volume_restores_by_service.of(name)
