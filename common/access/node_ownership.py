"""Which volume and image names belong to the stacks of a caller, as far as a node can tell. Pure."""

from common.access.caller import Caller
from common.images.reference import Reference


def own_stack_of(caller: Caller, name: str, separators: str = "_") -> str:
    """The caller's stack that a name begins with; "" if there is none, or another stack's name is longer."""
    known = (*caller.rights.stacks, *caller.scope.other_stacks)
    matching = (stack for stack in known for mark in separators if name.startswith(stack + mark))
    owner = max(matching, key=len, default="")
    return owner if owner in caller.rights.stacks else ""


def owns_repository(caller: Caller, name: Reference) -> bool:
    """Whether a repository is named ``STACK-…`` or ``STACK_…``, and no other stack uses it."""
    repository = name.familiar_name
    return (
        name.is_plain
        and repository not in caller.scope.other_images
        and bool(own_stack_of(caller, repository, "-_"))
    )
