"""Which names of services, volumes and images belong to the stacks of a caller. Pure."""

from collections.abc import Callable
from functools import lru_cache
from typing import Final

from common.access.caller import Caller
from common.images.reference import Reference

_STACK_CHARACTERS_MAX: Final = 63
_REPOSITORIES_REMEMBERED: Final = 256
IsStack = Callable[[str], bool]
"""Whether another stack has a name. A manager answers from its state; a node has only the caller's scope."""


def own_stack_of(
    caller: Caller, name: str, is_stack: IsStack | None = None, separator: str = "_"
) -> str:
    """The caller's stack that a name begins with; "" if there is none, or another stack's name is longer.

    A stack's name is followed by ``_`` or by ``separator``.
    """
    stack, longer = _stack_prefixes(caller.rights.stacks, name, separator)
    return "" if longer and _is_taken(caller, longer, is_stack) else stack


def is_own_repository(caller: Caller, name: Reference, is_stack: IsStack | None = None) -> bool:
    """Whether a repository is named ``STACK-…`` or ``STACK_…``."""
    stack, longer = _repository_prefixes(caller.rights.stacks, name.domain, name.path)
    return bool(stack) and not (longer and _is_taken(caller, longer, is_stack))


def _is_taken(caller: Caller, stacks: tuple[str, ...], is_stack: IsStack | None) -> bool:
    return any(map(is_stack or caller.scope.other_stacks.__contains__, stacks))


def _stack_prefixes(
    stacks: tuple[str, ...], name: str, separator: str
) -> tuple[str, tuple[str, ...]]:
    """The longest of the stacks that a name begins with, and its longer prefixes, which other stacks might have."""
    longer: tuple[str, ...] = ()
    if name.startswith(stacks):
        text, end = name.replace(separator, "_"), _STACK_CHARACTERS_MAX + 1
        while (end := text.rfind("_", 0, end)) > 0:
            if (prefix := name[:end]) in stacks:
                return prefix, longer
            longer += (prefix,)
    return "", ()


@lru_cache(maxsize=_REPOSITORIES_REMEMBERED)
def _repository_prefixes(
    stacks: tuple[str, ...], domain: str, path: str
) -> tuple[str, tuple[str, ...]]:
    name = Reference(domain=domain, path=path)
    return _stack_prefixes(stacks, name.familiar_name, "-") if name.is_plain else ("", ())
