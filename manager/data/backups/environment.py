"""The storage environment of the backup settings. Pure.

Release 0.2.0 read a value to the end of its line, and 0.3.0 cut it at `` #``. A secret does not record which release
stored it, but both stored the settings only after the storage had accepted them, so the storage can decide.
"""

from contextlib import suppress

from common.errors import InvalidInputError
from common.model.backup import BackupSpec
from common.restic.storage import parse_environment
from manager.store.state import State


def environment_of(state: State, spec: BackupSpec) -> dict[str, str]:
    """The variables for restic, read as the settings say.

    Raises:
        InvalidInputError: the secret is invalid.
    """
    return parse_environment(_data(state, spec), has_comments=spec.env_has_comments)


def possible_environments(state: State, spec: BackupSpec) -> list[dict[str, str]]:
    """``environment_of``, and then the other release's reading if that is valid and differs."""
    first = environment_of(state, spec)
    with suppress(InvalidInputError):
        other = parse_environment(_data(state, spec), has_comments=not spec.env_has_comments)
        if other != first:
            return [first, other]
    return [first]


def _data(state: State, spec: BackupSpec) -> bytes:
    secret = state.secrets.get(spec.env_secret_id)
    return secret.spec.data if secret else b""
