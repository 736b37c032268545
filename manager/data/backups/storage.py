"""Opens the restic repositories of the backup settings on a manager."""

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from common.errors import InvalidInputError
from common.model.backup import BackupSpec
from common.restic import layout
from common.restic.client import Restic
from common.restic.errors import Failure, ResticError
from common.restic.storage import check_storage
from manager.data.backups.environment import possible_environments
from manager.store.state import State

PROBE_SECONDS_MAX: Final = 30.0
"""For each reading of an ambiguous storage environment."""


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class ResticStorage:
    """A ``Storage``."""

    location: str
    password: str
    root_key: bytes
    cache: Path
    environment: Mapping[str, str] = field(default_factory=dict)

    def repository(self, series: str = "") -> Restic:
        """The repository of a series; for "" that of the state."""
        if series:
            found = layout.volume_repository(
                self.location, series, self.key(series), self.environment
            )
        else:
            found = layout.state_repository(self.location, self.password, self.environment)
        return Restic(found, self.cache)

    def key(self, series: str) -> str:
        """The password of the repository of a series."""
        return layout.volume_key(self.root_key, series)


async def open_storage(cache: Path, state: State, spec: BackupSpec) -> ResticStorage:
    """An ``OpenStorage``, once restic's cache directory is bound."""
    password = layout.parse_password(_secret(state, spec.password_secret_id))
    environment, *others = possible_environments(state, spec)
    storage = ResticStorage(
        location=spec.repository,
        password=password,
        root_key=await asyncio.to_thread(layout.derive_root_key, password),
        cache=cache,
        environment=environment,
    )
    if others:
        storage = await _accepted([storage, *(replace(storage, environment=one) for one in others)])
    check_storage(spec.repository, storage.environment)
    return storage


async def _accepted(candidates: Sequence[ResticStorage]) -> ResticStorage:
    """The first that opens the repository, or else may look for it. If none does, using the first reports why."""
    admitted = []
    for storage in candidates:
        try:
            check_storage(storage.location, storage.environment)
            async with asyncio.timeout(PROBE_SECONDS_MAX):
                await storage.repository().snapshots()
        except (InvalidInputError, ResticError, TimeoutError) as error:
            if isinstance(error, ResticError) and error.failure is Failure.NO_REPOSITORY:
                admitted.append(storage)
        else:
            return storage
    return (admitted or candidates)[0]


def _secret(state: State, secret_id: str) -> bytes:
    secret = state.secrets.get(secret_id)
    if secret is None:
        raise InvalidInputError(f"secret not found: {secret_id}")
    return secret.spec.data
