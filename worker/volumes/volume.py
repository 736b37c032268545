"""A volume's record, and the rules for its name and for paths in it."""

import hashlib
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from posixpath import normpath

from common.errors import ForbiddenError, InvalidInputError
from common.model.clone import CLONE_LABEL
from common.model.meta import is_client_id
from common.model.stack import STACK_LABEL
from common.model.volume import VolumeGuard

ANONYMOUS_LABEL = "com.docker.volume.anonymous"


@dataclass(frozen=True, slots=True, kw_only=True)
class Volume:
    """A volume's record."""

    name: str
    created_at: float
    is_anonymous: bool = False
    """It was created without a name."""
    labels: Mapping[str, str] = field(default_factory=dict)
    options: Mapping[str, str] = field(default_factory=dict)
    """Of the local driver: "type", "device" and "o" (``options.py``)."""
    is_kept: bool = False
    """It is anonymous and stays all the same: it was made by itself, or its container went without it."""
    move_id: str = ""
    """The move that installed it, until the outcome of that move is known. Until then nothing may use it."""
    service_id: str = ""
    """The service that keeps this anonymous volume for the tasks of a slot."""
    slot_key: str = ""
    """``SlotVolumes.key`` of that slot and mount."""
    restore_id: str = ""
    """The ``VolumeRestore`` or the standby that installed it."""
    is_imported: bool = False
    """``volume import`` installed it."""
    standby_id: str = ""
    """With ``move_id``: the standby that it was taken from, and returns to if the move fails."""
    is_damaged: bool = False
    """It was a standby that was damaged or incomplete."""
    activated_digest: str = ""

    @property
    def clone_id(self) -> str:
        """The clone that it was copied for; "" for any other volume."""
        return _clone_id(self.labels)

    @property
    def shown_labels(self) -> Mapping[str, str]:
        """The labels, with Docker's label for anonymous volumes."""
        return {**self.labels, ANONYMOUS_LABEL: ""} if self.is_anonymous else self.labels


@dataclass(frozen=True, slots=True, kw_only=True)
class SlotVolumes:
    """Gives a task the anonymous volumes of its slot (``swarmd.volume.keep-anonymous``)."""

    service_id: str
    slot: int
    labels: Mapping[str, str] = field(default_factory=dict)
    """Added to the volumes."""
    previous: Mapping[str, str] = field(default_factory=dict)
    """The volumes of the slot's previous container by target. An ordinary anonymous one is taken over."""

    def key(self, target: str) -> str:
        """The identity of the slot's volume at a target, and the name of a new one."""
        text = f"{self.service_id}\0{self.slot}\0{normpath(target)}"
        return hashlib.sha256(text.encode(errors="surrogateescape")).hexdigest()


_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]+")
NAME_LENGTH_MAX = 255


def check_name(name: str) -> None:
    """Refuses an invalid volume name.

    Raises:
        InvalidInputError: in the words of Docker.
    """
    if len(name) == 1:
        raise InvalidInputError(
            "volume name is too short, names should be at least two alphanumeric characters"
        )
    if not _NAME.fullmatch(name) or len(name) > NAME_LENGTH_MAX:
        raise InvalidInputError(
            f'"{name}" includes invalid characters for a local volume name, only "[a-zA-Z0-9][a-zA-Z0-9_.-]" '
            "are allowed. If you intended to pass a host directory, use absolute path"
        )


def check_labels(labels: Mapping[str, str]) -> Mapping[str, str]:
    """Returns the labels that a client has asked for, or raises ``InvalidInputError``."""
    if _clone_id(labels):
        raise InvalidInputError(
            f"an ID in the volume label {CLONE_LABEL} is reserved for clones of stacks",
            hint="use another label, or a value that is not 16 to 64 letters and digits",
        )
    return labels


def _clone_id(labels: Mapping[str, str]) -> str:
    """Any value other than an id is the user's: the label had no meaning before 0.4.0."""
    value = labels.get(CLONE_LABEL, "")
    return value if is_client_id(value) else ""


def check_guard(guard: VolumeGuard, existing: Volume, options: Mapping[str, str]) -> None:
    """Refuses an existing volume that would lead a ``deploy`` credential's task to the host or to another stack.

    ``options`` are the driver options of the task's mount.

    Raises:
        ForbiddenError: names the grant that allows it.
    """
    if any(fnmatchcase(existing.name, pattern) for pattern in guard.granted):
        return
    stack = existing.labels.get(STACK_LABEL)
    if stack is not None and stack not in guard.stacks:
        reason = "belongs to another stack"
    elif existing.options and existing.options != options and not guard.allows_options:
        reason = "has driver options"
    else:
        return
    raise ForbiddenError(
        f"volume {existing.name} on this node {reason}",
        hint=f"deploy the service with a credential that has the grant --allow-volume {existing.name}",
    )


def subpath_fault(subpath: str) -> str:
    """Why a subpath is invalid; "" for a valid one."""
    if subpath.startswith("/") or ".." in subpath.split("/") or "\0" in subpath:
        return "subpath must be a relative path within the volume"
    return ""


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumePlace:
    """A volume's name and the directory of the host that holds its content."""

    name: str
    path: str
