"""Validates names and labels of services."""

import difflib
import re
from collections.abc import Mapping

from common.depends_on import LABEL as DEPENDS_ON
from common.disconnect import REPLACE_LABEL, STOP_AFTER_LABEL
from common.errors import InvalidInputError
from common.service_labels import CLIENT_ADDRESS, DRAIN, PULL, STICKY, is_client_address_label
from common.volume_labels import KEEP_ANONYMOUS, PIN

NAME_MAX_CHARACTERS = 63
"""A service's name must be one label of a DNS name."""
OWN_LABEL_PREFIX = "swarmd."
OWN_LABELS: frozenset[str] = frozenset(
    {
        STOP_AFTER_LABEL,
        REPLACE_LABEL,
        STICKY,
        DRAIN,
        CLIENT_ADDRESS,
        PULL,
        DEPENDS_ON,
        PIN,
        KEEP_ANONYMOUS,
    }
)
"""Labels for swarmd's extensions of Docker; docs/ describes each."""

_DNS_NAME = re.compile(r"[a-zA-Z0-9](?:[-_]*[A-Za-z0-9]+)*")


def check_name(name: str) -> None:
    """Validates the name of a service.

    Raises:
        InvalidInputError: in Docker's words.
    """
    if not name:
        raise InvalidInputError("meta: name must be provided")
    if len(name) > NAME_MAX_CHARACTERS:
        raise InvalidInputError(f"name must be {NAME_MAX_CHARACTERS} characters or fewer")
    if not _DNS_NAME.fullmatch(name):
        raise InvalidInputError("name must be valid as a DNS name component")


def check_labels(labels: Mapping[str, str]) -> None:
    """Refuses unknown labels with our own prefix, so that a typo is not ignored.

    Raises:
        InvalidInputError: names the label, and the nearest known one.
    """
    for label in labels:
        is_ours = label in OWN_LABELS or is_client_address_label(label)
        if label.startswith(OWN_LABEL_PREFIX) and not is_ours:
            near = difflib.get_close_matches(label, OWN_LABELS, n=1)
            known = f"labels of ours are: {', '.join(sorted(OWN_LABELS))}"
            hint = f"did you mean {near[0]}?" if near else known
            raise InvalidInputError(f"unknown label {label}", hint=hint)
