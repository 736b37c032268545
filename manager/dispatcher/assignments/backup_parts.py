"""The parts of a backup that an agent is sent, each with the keys of its own volumes only."""

import asyncio
from dataclasses import dataclass

from common.errors import InvalidInputError
from common.model.backup import BackupPart
from common.model.task import may_run
from common.protocol.volume_messages import AssignedPart
from common.restic.layout import derive_root_key, parse_password, volume_key, volume_repository
from common.services.backup_labels import FREEZE_SECONDS, freeze_seconds
from manager.data.backups.environment import environment_of
from manager.store.state import State
from manager.volumes.claims import tasks_mounting


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class _Storage:
    location: str
    password: str
    environment: dict[str, str]


class PartAssigner:
    """Computes the parts of one session."""

    def __init__(self) -> None:
        self._password, self._root_key = "", b""

    def is_prepared(self, state: State) -> bool:
        """Whether ``parts`` can be called."""
        storage = _storage(state)
        return storage is None or storage.password == self._password

    async def prepare(self, state: State) -> None:
        """Derives the root key, which is slow on purpose."""
        if (storage := _storage(state)) is not None:
            self._root_key = await asyncio.to_thread(derive_root_key, storage.password)
            self._password = storage.password

    def parts(self, state: State, node_id: str) -> tuple[AssignedPart, ...]:
        """The parts on which the node works now."""
        storage = _storage(state)
        return tuple(self._part(state, part, storage) for part in state.backup.assigned_to(node_id))

    def _part(self, state: State, part: BackupPart, storage: _Storage | None) -> AssignedPart:
        names = [volume.name for volume in part.volumes]
        tasks = filter(may_run, tasks_mounting(state, part.node_id, names))
        services = filter(None, (state.services.get(task.service_id) for task in tasks))
        limits = (freeze_seconds(one.spec.labels) for one in services if one.id not in part.stops)
        repositories = {
            one.name: volume_repository(
                storage.location,
                one.series,
                volume_key(self._root_key, one.series),
                storage.environment,
            )
            for one in part.volumes
            if storage is not None
        }
        return AssignedPart(
            id=part.id,
            backup_id=part.backup_id,
            phase=part.phase,
            repositories=repositories,
            stops=part.stops,
            dumps=part.dumps,
            freeze_seconds=min(limits, default=FREEZE_SECONDS),
        )


def _storage(state: State) -> _Storage | None:
    """None if the settings have become unusable while the backup runs; the agent then fails its part."""
    config, backup = state.backup.config(), state.backup.active()
    if config is None or backup is None or backup.repository != config.spec.repository:
        return None
    password = state.secrets.get(config.spec.password_secret_id)
    try:
        return _Storage(
            location=config.spec.repository,
            password=parse_password(password.spec.data if password else b""),
            environment=environment_of(state, config.spec),
        )
    except InvalidInputError:
        return None
