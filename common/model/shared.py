"""Caches work on the immutable parts that the tasks of a service share: its spec and labels."""

from collections.abc import Callable
from typing import Final, TypeVar, TypeVarTuple

RESULTS_MAX: Final = 8
Arguments = TypeVarTuple("Arguments")
Result = TypeVar("Result")


def cached_by_identity(work: Callable[[*Arguments], Result]) -> Callable[[*Arguments], Result]:
    """Remembers the last few results. The cache holds their arguments, so these ids are not reused."""
    known: dict[tuple[int, ...], tuple[object, Result]] = {}

    def cached(*arguments: *Arguments) -> Result:
        key = tuple(map(id, arguments))
        found = known.get(key)
        if found is None:
            if len(known) >= RESULTS_MAX:
                known.clear()
            found = known[key] = arguments, work(*arguments)
        return found[1]

    return cached
