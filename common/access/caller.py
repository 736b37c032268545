"""The client of a request, its rights, and the errors that refuse it. Pure."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from common.access.grants import Grant
from common.errors import ForbiddenError
from common.model.access import AccessRole, Rights

if TYPE_CHECKING:
    from common.access.needed_grants import MissingGrantError


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeScope:
    """What a node must know of the swarm's state to confine a ``deploy`` credential. A manager computes it."""

    tasks: Mapping[str, bool] = field(default_factory=dict)
    """The ids of the caller's tasks on the node; True if the caller's rights cover the task's whole spec."""
    other_stacks: tuple[str, ...] = ()
    """Other stacks whose names begin with the name of one of the caller's, such as shop_eu beside shop."""
    other_images: tuple[str, ...] = ()
    """Repositories that are named after the caller's stacks, but are used by services outside of them."""
    other_volumes: tuple[str, ...] = ()
    """Volumes that are named after the caller's stacks, but have the label of another stack on some node."""
    undecided_volumes: tuple[str, ...] = ()
    """Those of the caller's volumes on the node that are kept until an administrator runs ``volume forget``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Caller:
    """An authenticated client."""

    rights: Rights
    name: str = ""
    """Of its credential; "" on the socket and the listeners of ``--host``."""
    credential_id: str = ""
    claims: Mapping[str, str] = field(default_factory=dict)
    """As ``Credential.claims``."""
    scope: NodeScope = field(default_factory=NodeScope)
    """Set for the role ``deploy`` in requests to a node's engine."""
    rehearsals: tuple[str, ...] = ()
    """Those of ``rights.stacks`` that it has only for now, because they are rehearsals of the others."""

    @property
    def lasting_stacks(self) -> tuple[str, ...]:
        """Its stacks without the rehearsals."""
        return tuple(one for one in self.rights.stacks if one not in self.rehearsals)

    @property
    def is_admin(self) -> bool:
        """Whether nothing is restricted."""
        return self.rights.role is AccessRole.ADMIN

    @property
    def is_confined(self) -> bool:
        """Whether it is restricted to some stacks."""
        return self.rights.role is AccessRole.DEPLOY


ROOT: Final = Caller(rights=Rights(role=AccessRole.ADMIN))
"""The client of the socket or of a listener of ``--host``."""


def needs_grant(caller: Caller, what: str, grant: Grant, value: str) -> "MissingGrantError":
    """The refusal of a field or an object, with the flag that would allow it."""
    from common.access.needed_grants import MissingGrantError  # noqa: PLC0415 - only with credentials

    message = f"credential {caller.name} is not allowed to use {what}"
    return MissingGrantError(message, caller.name, ((grant, value),))


def needs_stack(caller: Caller, stack: str) -> ForbiddenError:
    """The refusal of a stack that is not the caller's, with the command that adds it."""
    from common.access.needed_grants import stack_advice  # noqa: PLC0415 - only with credentials

    return ForbiddenError(
        f"credential {caller.name} is not allowed to use the stack {stack[:100]}",
        hint=f"its role is {caller.rights.role}{stack_advice(caller.name, stack)}",
    )


def needs_admin(caller: Caller, what: str) -> ForbiddenError:
    """The refusal of something that no grant allows."""
    return ForbiddenError(
        f"credential {caller.name} is not allowed to use {what}",
        hint=f"its role is {caller.rights.role}",
    )
