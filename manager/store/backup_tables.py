"""The tables of backups and their parts, with their indexes."""

from collections.abc import Collection, Mapping

from common.model.backup import CONFIG_ID, Backup, BackupConfig, BackupPart
from manager.store.indexes import ObjectsByKey


class BackupTables:
    """Part of ``State``. Returned collections are live: read them without awaiting in between."""

    def __init__(self, configs: Mapping[str, BackupConfig], backups: Mapping[str, Backup]) -> None:
        self._configs, self._backups = configs, backups
        self._by_backup: ObjectsByKey[BackupPart] = ObjectsByKey(lambda part: part.backup_id)
        self._assigned: ObjectsByKey[BackupPart] = ObjectsByKey(
            lambda part: part.node_id if part.is_assigned else ""
        )

    def config(self) -> BackupConfig | None:
        """The settings; None while backups are turned off."""
        return self._configs.get(CONFIG_ID)

    def active(self) -> Backup | None:
        """The backup on which the leader works; there is at most one."""
        return next((backup for backup in self._backups.values() if backup.is_active), None)

    def parts_of(self, backup_id: str) -> Collection[BackupPart]:
        """The parts of a backup."""
        return self._by_backup.of(backup_id)

    def assigned_to(self, node_id: str) -> Collection[BackupPart]:
        """The parts on which the agent of a node works now."""
        return self._assigned.of(node_id)

    def note_part(self, old: BackupPart | None, new: BackupPart | None) -> None:
        """Takes in a created, changed or deleted part."""
        self._by_backup.note(old, new)
        self._assigned.note(old, new)
