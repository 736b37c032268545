"""What a kind of operation declares, and the table of all kinds."""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from importlib import import_module
from typing import Final

from common.errors import InvalidInputError
from common.operation import Status
from manager.store.kinds import StoredObject
from manager.store.state import State
from manager.store.watch import Changed

MODULES: Final = {
    "rollout": "rollouts",
    "run": "runs",
    "one-off": "one_offs",
    "release": "releases",
    "drain": "drains",
    "reboot": "reboots",
    "volume-move": "volume_moves",
    "backup": "backups",
    "restore": "restores",
    "recovery": "recoveries",
    "encryption": "encryption",
    "ca-rotation": "ca_rotations",
    "rebalance": "rebalances",
    "service-removal": "service_removals",
    "stack-removal": "stack_removals",
    "protection": "protections",
}
"""By the kind's name in the API: the module of this package that defines its ``KIND``. It is loaded on first use."""
_DIGITS_MAX: Final = 18


@dataclass(frozen=True, slots=True)
class Query:
    """The operation that a client asks about."""

    id: str
    since: float
    """The managers' time of the client's first request. Deadlines that the store does not record count from it."""
    parameters: Mapping[str, str] = field(default_factory=dict)

    def number(self, name: str) -> int | None:
        """A parameter that is a whole number; None if it is absent."""
        text = self.parameters.get(name)
        if text is None:
            return None
        if not (text.isascii() and text.isdigit() and len(text) <= _DIGITS_MAX):
            raise InvalidInputError(f"invalid value {text[:100]!r} for parameter {name}")
        return int(text)


@dataclass(frozen=True, slots=True)
class Deployed:
    """Services whose success the nodes have to confirm."""

    service_ids: tuple[str, ...]
    version: int
    """Only a confirmation from after this version of the store counts."""
    is_due: bool
    """The status reports a success. Until then, the nodes are not asked."""
    needs_images: bool = False
    """A node must have the image of each service, even if it starts no task."""


def _always(_state: State, _query: Query, _changed: Changed) -> bool:
    return True


@dataclass(frozen=True, slots=True, kw_only=True)
class OperationKind:
    """One kind of operation."""

    status: Callable[[State, Query, float], Status]
    """From the state that the client may see, and the time. It may raise ``NotFoundError``."""
    reads: tuple[type[StoredObject], ...]
    """The classes whose changes can change the status."""
    allows_deploy_role: bool
    """Whether a ``deploy`` credential may ask; it sees only its stacks. The role ``view`` may always ask."""
    is_affected: Callable[[State, Query, Changed], bool] = _always
    """Whether one such change can, so that changes elsewhere in the swarm cost no computation."""
    deployed: Callable[[State, Query, Status], Deployed | None] | None = None
    routed: Callable[[State, Query], Iterable[str]] | None = None
    """The ids of the services whose routes have to be served before a success is reported."""
    can_drill: bool = False
    """Its id is a stack, and with ``drill=1`` it succeeds only if a drill of that stack does."""


def kind_named(name: str) -> OperationKind | None:
    """The kind with this name, if there is one."""
    if name not in MODULES:
        return None
    kind: OperationKind = import_module(f"{__package__}.{MODULES[name]}").KIND
    return kind
