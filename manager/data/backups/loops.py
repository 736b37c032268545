"""The controllers of backups. There is at most one running backup, so each has a single key."""

from collections.abc import Iterable
from typing import Final

from common.model.backup import CONFIG_ID, Backup, BackupConfig, BackupPart
from common.model.node import Node
from common.model.service import Service
from common.model.stack import Release
from common.model.standby import Standby
from common.model.task import Task
from common.model.volume import VolumeCopy
from common.services.service_volumes import mounts_volumes
from manager.store.decision import Decision, NewId
from manager.store.state import State
from manager.store.watch import Changed

_KEYS: Final = (CONFIG_ID,)


class BackupScheduleLoop:
    """Starts scheduled backups."""

    name = "backup schedule"
    kinds = (BackupConfig, Backup)
    settle_seconds = 0.0

    def keys(self, state: State) -> Iterable[str]:
        """The settings, if there are any."""
        return list(state.backup_configs)

    def touched(self, state: State, changed: Changed) -> Iterable[str]:  # noqa: ARG002 - a Loop's
        """The settings, if there are any."""
        return self.keys(state)

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:  # noqa: ARG002 - a Loop's
        """Starts a backup if one is due."""
        from manager.data.backups.schedule import start_when_due  # noqa: PLC0415 - only with backups

        return start_when_due(state, now, new_id)


class BackupPartLoop:
    """Advances the parts of the running backup."""

    name = "backup parts"
    kinds = (Backup, BackupPart, Node, Release, Service, Standby, Task, VolumeCopy)
    settle_seconds = 0.02

    def keys(self, state: State) -> Iterable[str]:
        """The key, if there are backups or parts."""
        return _KEYS if state.backups or state.backup_parts else ()

    def touched(self, state: State, changed: Changed) -> Iterable[str]:
        """A backup or a part; while there are parts, also whatever they may wait for."""
        item = changed.new or changed.old
        if not state.backup_parts:
            return _KEYS if isinstance(item, Backup) else ()
        return () if isinstance(item, Task) and not mounts_volumes(item.spec) else _KEYS

    def reconcile(self, state: State, key: str, now: float, new_id: NewId) -> Decision:  # noqa: ARG002 - a Loop's
        """Decides about all parts."""
        from manager.data.backups.transitions import advance  # noqa: PLC0415 - only with backups

        return advance(state, now, new_id)
