"""The storage environment of the backup settings. Pure.

Release 0.2.0 read a value to the end of its line, and 0.3.0 cut it at `` #``. A secret does not record which release
stored it, but both stored the settings only after the storage had accepted them, so the storage can decide.
"""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace

from common.errors import InvalidInputError
from common.model.backup import BackupSpec
from common.restic.storage import QUOTING_HINT, ambiguous_lines, parse_environment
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


def as_accepted(state: State, spec: BackupSpec, accepted: Mapping[str, str]) -> BackupSpec:
    """The settings with which nodes get the one of ``possible_environments`` that the storage has accepted."""
    if accepted == environment_of(state, spec):
        return spec
    return replace(spec, env_has_comments=not spec.env_has_comments)


def ambiguity_hint(state: State, spec: BackupSpec) -> str:
    """For a storage that has accepted no reading; "" if there is only one."""
    lines = ambiguous_lines(_data(state, spec))
    if not lines:
        return ""
    return f"line {lines[0]} of the storage environment has a # that may be a comment: in a new secret, {QUOTING_HINT}"


def _data(state: State, spec: BackupSpec) -> bytes:
    secret = state.secrets.get(spec.env_secret_id)
    return secret.spec.data if secret else b""
