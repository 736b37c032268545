"""Error codes: what programs decide on, so that no decision depends on the wording of a message.

Every error response has its code in a header, which leaves the body as Docker's clients know it.
"""

import re
from enum import StrEnum
from typing import Final

CODE_HEADER: Final = "X-Swarmd-Error"


class ErrorCode(StrEnum):
    """The values are part of the API: add new ones, and never change one."""

    OTHER = "other"
    """The status code is all that is known; also stands for a code of a later release."""
    UNKNOWN_ENDPOINT = "unknown-route"
    """Released clients compare the value, which says route for endpoint."""
    NOT_A_MANAGER = "not-a-manager"
    NO_LEADER = "no-leader"
    OUT_OF_SEQUENCE = "out-of-sequence"
    NAME_TAKEN = "name-taken"
    NAME_INVALID = "name-invalid"
    NAME_TOO_LONG = "name-too-long"
    PORT_IN_USE = "port-in-use"
    ROUTE_IN_USE = "route-in-use"
    MODE_CHANGE = "mode-change"
    ONLY_LABELS = "only-labels"
    UNKNOWN_LABEL = "unknown-label"
    NO_SUCH_IMAGE = "no-such-image"
    DOCKERFILE_INVALID = "dockerfile-invalid"
    NO_CREDENTIAL = "no-credential"
    BACKUP_RUNNING = "backup-running"
    RELEASE_ENDED = "release-ended"
    REGISTRY_UNAVAILABLE = "registry-unavailable"
    ONLY_CACHED = "only-cached"


_LEGACY_MESSAGES: Final = {
    ErrorCode.UNKNOWN_ENDPOINT: r"^page not found$",
    ErrorCode.NOT_A_MANAGER: r"^This node is not a swarm manager\.",
    ErrorCode.NO_LEADER: r"^The swarm does not have a leader\.",
    ErrorCode.RELEASE_ENDED: r"^(the release|release \d+ of stack \S+) is no longer active: ",
    ErrorCode.NO_SUCH_IMAGE: r"(?i)^no such image",
    ErrorCode.DOCKERFILE_INVALID: r"(?i)dockerfile parse error (on )?line \d",
    ErrorCode.OUT_OF_SEQUENCE: r"update out of sequence",
    ErrorCode.NAME_TAKEN: r"already exists",
    ErrorCode.NAME_INVALID: r"valid as a DNS name",
    ErrorCode.NAME_TOO_LONG: r"characters or fewer",
    ErrorCode.PORT_IN_USE: r"is already in use by service",
    ErrorCode.MODE_CHANGE: r"mode change is not allowed",
    ErrorCode.ONLY_LABELS: r"only updates to Labels are allowed",
    ErrorCode.UNKNOWN_LABEL: r"unknown label swarmd\.",
    ErrorCode.NO_CREDENTIAL: r"^this connection uses no credential",
    ErrorCode.BACKUP_RUNNING: r"^backup \S+ is still running",
}
"""The messages of dockerd and of releases 0.1.0 and 0.2.0, which send no codes. The first match counts."""


def received_code(sent: str | None, message: str) -> ErrorCode:
    """The code of an error from a daemon. The message counts only if the daemon has sent no code."""
    if sent is not None:
        return next((code for code in ErrorCode if code == sent), ErrorCode.OTHER)
    matches = (code for code, pattern in _LEGACY_MESSAGES.items() if re.search(pattern, message))
    return next(matches, ErrorCode.OTHER)
