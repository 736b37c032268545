"""Host checks: whether a node has the binds, devices and ports that the services of protected stacks need."""

from dataclasses import dataclass
from enum import StrEnum
from hashlib import sha256


class CheckKind(StrEnum):
    """What a check looks at."""

    PATH = "path"
    DATA = "data"
    """A path, and whether it has files."""
    DEVICE = "device"
    GPUS = "gpus"
    PORT = "port"


class CheckResult(StrEnum):
    """The result of a check."""

    PRESENT = "present"
    """For ``DATA``: a socket or a device, which stores nothing."""
    MISSING = "missing"
    UNREADABLE = "unreadable"
    IN_USE = "in use"
    EMPTY = "empty"
    FILES = "files"
    USED_FILES = "used files"
    """Files that a task has had mounted. Only the leader sets it."""


@dataclass(frozen=True, slots=True)
class HostCheck:
    """One thing to look at."""

    kind: CheckKind
    subject: str
    """A path, a CDI name, a value of ``--gpus``, or ``[ADDRESS:]PORT/PROTOCOL``."""

    @property
    def key(self) -> str:
        """Identifies its result, and is short for any path."""
        return sha256(f"{self.kind} {self.subject!a}".encode()).hexdigest()[:24]
