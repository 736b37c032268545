"""The interface for freezing the writers of volumes. The agent implements it, because it knows the containers."""

from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import Protocol


@dataclass(frozen=True, slots=True, kw_only=True)
class FreezeLimits:
    """The time limits of a freeze."""

    wait_seconds: float
    """For another freeze, and for writers that are starting or stopping. Nothing is frozen meanwhile."""
    seconds: float
    """Until it expires."""
    expiry_hint: str
    is_stopped: bool = False
    """The leader has stopped the writers and limits that itself, so it expires only if it freezes others."""


class VolumeFreezer(Protocol):
    """Freezes the writers of volumes, and keeps new ones from starting."""

    async def wait(self, names: Sequence[str], limits: FreezeLimits) -> bool:
        """Waits until a freeze could begin; returns whether it had to.

        Raises:
            ConflictError: that took too long.
        """
        ...

    def freeze(
        self, names: Sequence[str], limits: FreezeLimits, on_thawed: Callable[[float], None]
    ) -> AbstractAsyncContextManager[None]:
        """The volumes do not change while the context is open. ``on_thawed`` gets the seconds of a freeze, if any.

        Raises:
            SwarmdError: the freeze could not begin, or did not last until the end of the context.
        """
        ...
