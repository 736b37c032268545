"""Which names of services, volumes and images belong to the stacks of a caller. Pure."""

from collections.abc import Callable
from typing import Final

from common.access.caller import Caller
from common.images.reference import Reference

_STACK_CHARACTERS_MAX: Final = 63
IsStack = Callable[[str], bool]
"""Whether another stack has a name. A manager answers from its state; a node has only the caller's scope."""


def own_stack_of(
    caller: Caller, name: str, is_stack: IsStack | None = None, separators: str = "_"
) -> str:
    """The caller's stack that a name begins with; "" if there is none, or another stack's name is longer."""
    stacks = caller.rights.stacks
    longer: list[str] = []
    if name.startswith(stacks):
        for end in range(min(len(name) - 1, _STACK_CHARACTERS_MAX), 0, -1):
            if name[end] not in separators:
                continue
            if name[:end] in stacks:
                is_taken = any(map(is_stack or caller.scope.other_stacks.__contains__, longer))
                return "" if is_taken else name[:end]
            longer.append(name[:end])
    return ""


def is_own_repository(caller: Caller, name: Reference, is_stack: IsStack | None = None) -> bool:
    """Whether a repository is named ``STACK-…`` or ``STACK_…``."""
    return name.is_plain and bool(own_stack_of(caller, name.familiar_name, is_stack, "-_"))
