"""Opens the restic repositories of the backup settings on a manager."""

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from common.errors import InvalidInputError
from common.model.backup import BackupSpec
from common.restic import layout
from common.restic.client import Restic
from common.restic.storage import check_storage, parse_environment
from manager.store.state import State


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
    environment = (
        parse_environment(_secret(state, spec.env_secret_id)) if spec.env_secret_id else {}
    )
    check_storage(spec.repository, environment)
    return ResticStorage(
        location=spec.repository,
        password=password,
        root_key=await asyncio.to_thread(layout.derive_root_key, password),
        cache=cache,
        environment=environment,
    )


def _secret(state: State, secret_id: str) -> bytes:
    secret = state.secrets.get(secret_id)
    if secret is None:
        raise InvalidInputError(f"secret not found: {secret_id}")
    return secret.spec.data
