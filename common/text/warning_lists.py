"""Bounds a list of warnings without hiding that there are more."""

from collections.abc import Sequence


def first_warnings(warnings: Sequence[str], limit: int) -> list[str]:
    """At most ``limit`` warnings, and then how many are left out."""
    more = len(warnings) - limit
    return [*warnings[:limit], f"and {more} more such warnings"] if more > 0 else [*warnings]
