"""The address and credentials of a restic repository."""

from collections.abc import Mapping
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True, kw_only=True)
class Repository:
    """All that restic needs to open one repository. Every field may contain a secret."""

    location: str = field(repr=False)
    password: str = field(repr=False)
    environment: Mapping[str, str] = field(default_factory=dict, repr=False)
    """The credentials of the storage, as restic's environment variables."""
