"""Classifies the failures of restic. Pure.

restic 0.14 exits with 1 for nearly everything, so the text of its messages decides.
"""

import re
from enum import StrEnum
from typing import Final

from common.errors import SystemFailureError


class Failure(StrEnum):
    """Why a restic command failed."""

    NOT_INSTALLED = "not-installed"
    NO_REPOSITORY = "no-repository"
    ALREADY_EXISTS = "already-exists"
    WRONG_PASSWORD = "wrong-password"  # noqa: S105 - not a password
    LOCKED = "locked"
    FULL = "full"
    SERVER_ERROR = "server-error"
    DENIED = "denied"
    UNREACHABLE = "unreachable"
    NO_SNAPSHOT = "no-snapshot"
    INCOMPLETE = "incomplete"
    DAMAGED = "damaged"
    OTHER = "other"


class ResticError(SystemFailureError):
    """A restic command failed. The message contains no secret."""

    def __init__(self, failure: Failure, location: str = "", detail: str = "") -> None:
        summary, hint = _MESSAGES[failure]
        message = summary.format(location)
        super().__init__(f"{message}: {detail}" if detail else message, hint=hint)
        self.failure = failure


_MESSAGES: Final = {
    Failure.NOT_INSTALLED: (
        "restic 0.14 or newer is not installed",
        "install the package restic on this node",
    ),
    Failure.NO_REPOSITORY: (
        "there is no repository at {}",
        "check the address; a directory must be shared, and mounted on all nodes",
    ),
    Failure.ALREADY_EXISTS: ("repository {} already exists", None),
    Failure.WRONG_PASSWORD: (
        "wrong password for repository {}",
        "use the password that the repository was created with",
    ),
    Failure.LOCKED: (
        "repository {} is locked",
        (
            "the lock of a process that has died expires after 30 minutes; "
            "if nothing uses the repository, run `swarmctl backup unlock`"
        ),
    ),
    Failure.FULL: (
        "no space left while using repository {}",
        "free space in the storage or on the node, or keep fewer backups",
    ),
    Failure.SERVER_ERROR: (
        "the server of repository {} reported an error",
        "it may be full: check its free space and its log",
    ),
    Failure.DENIED: (
        "access to repository {} was denied",
        "check the storage credentials and their permissions",
    ),
    Failure.UNREACHABLE: (
        "repository {} is unreachable",
        "check its address, its certificate and the network of the node",
    ),
    Failure.NO_SNAPSHOT: ("snapshot or file not found in repository {}", None),
    Failure.INCOMPLETE: ("some files could not be read for repository {}", None),
    Failure.DAMAGED: (
        "repository {} is damaged",
        "run restic check on it, and see the troubleshooting page of restic's manual",
    ),
    Failure.OTHER: ("restic failed on repository {}", None),
}
_EXIT_CODES: Final = {3: Failure.INCOMPLETE, 11: Failure.LOCKED, 12: Failure.WRONG_PASSWORD}
_PATTERNS: Final = (  # the first match counts: restic also suggests a missing repository when it is unreachable
    (Failure.WRONG_PASSWORD, r"wrong password or no key found"),
    (Failure.LOCKED, r"repository is already locked"),
    (Failure.ALREADY_EXISTS, r"config file already exists|already initialized|already contains"),
    (
        Failure.FULL,
        (
            r"no space left|quota exceeded|quotaexceeded|insufficient storage|storage ?full|cap.exceeded"
            r"|minimum free (disk|drive)"
        ),
    ),
    (
        Failure.UNREACHABLE,
        (
            r"dial tcp|no such host|connection re(fused|set)|i/o timeout|x509:|tls:|server gave http"
            r"|bad gateway|service unavailable|gateway time"
        ),
    ),
    (
        Failure.DENIED,
        (
            r"access ?denied|permission denied|forbidden|unauthorized|signature|access ?key"
            r"|read-only file system|response \(40[13]\)"
        ),
    ),
    (
        Failure.NO_REPOSITORY,
        (
            r"repository does not exist|specified bucket does not exist"
            r"|unable to open config file.*(no such file|not exist|404)"
        ),
    ),
    (
        Failure.DAMAGED,
        (
            r"repository contains errors|ciphertext verification failed|invalid data returned"
            r"|hash does not match|not found in (index|repository)|is damaged|unexpected content"
        ),
    ),
    (Failure.SERVER_ERROR, r"internal ?(server )?error"),
    (Failure.NO_SNAPSHOT, r"no matching id|no snapshot found|not found in snapshot"),
)


def is_outage(message: str) -> bool:
    """Whether the text of a ``ResticError``, as a node has reported it, says that the storage is unreachable.

    A part's stored progress has only this text, so the summary of ``UNREACHABLE`` must keep its wording.
    """
    return bool(re.match(_MESSAGES[Failure.UNREACHABLE][0].format(r"\S+"), message))


def classify(output: str, exit_code: int = 1) -> Failure:
    """The failure that restic's error output and exit code describe."""
    if exit_code in _EXIT_CODES:
        return _EXIT_CODES[exit_code]
    text = output.lower()
    return next((kind for kind, pattern in _PATTERNS if re.search(pattern, text)), Failure.OTHER)
