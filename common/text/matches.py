"""Lists the objects that an ambiguous name or id prefix matches, for the error message."""

from collections.abc import Sequence
from itertools import islice

MATCHES_MAX = 5
"""The most objects that a message lists."""
_ID_LENGTH = 12


def listed(matches: Sequence[tuple[str, str]]) -> str:
    """Pairs of an id and a description, as ``9mlvf7mj057a (m1, down), 4r9wbov8vpu8 (m1, ready)``."""
    shown = [
        f"{object_id[:_ID_LENGTH]} ({words})" for object_id, words in islice(matches, MATCHES_MAX)
    ]
    return ", ".join([*shown, "…"] if len(matches) > MATCHES_MAX else shown)
