"""Bounds a list of warnings without hiding that there are more."""

from collections.abc import Iterable, Sized
from itertools import islice


def first_warnings(warnings: Iterable[str], limit: int) -> list[str]:
    """At most ``limit`` warnings, and then how many are left out. The rest of an iterator is not computed."""
    found = list(islice(warnings, limit + 1))
    if len(found) > limit:
        count = f"{len(warnings) - limit} " if isinstance(warnings, Sized) else ""
        found[limit] = f"and {count}more such warnings"
    return found
