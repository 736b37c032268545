"""Lists of names in messages."""

from collections.abc import Sequence

NAMED_MAX = 4
"""The most names that a message lists."""


def and_more(names: Sequence[str]) -> str:
    """``a``, ``a and b``, ``a, b and c``, ``a, b, c, d and 2 more``."""
    shown = list(names[:NAMED_MAX])
    if len(names) > NAMED_MAX:
        shown.append(f"{len(names) - NAMED_MAX} more")
    return " and ".join(filter(None, (", ".join(shown[:-1]), *shown[-1:])))
