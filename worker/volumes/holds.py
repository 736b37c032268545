"""The interface for holding volumes still. The agent implements it, because it knows the containers."""

from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import Protocol


@dataclass(frozen=True, slots=True, kw_only=True)
class HoldLimits:
    """The time limits of a hold."""

    wait_seconds: float
    """For another hold, and for writers that are starting or stopping. Nothing is held meanwhile."""
    seconds: float
    """Until it expires."""
    expiry_hint: str
    is_stopped: bool = False
    """The leader has stopped the writers and limits that itself, so the hold expires only if it freezes others."""


class Holds(Protocol):
    """Freezes the writers of volumes, and keeps new ones from starting."""

    async def wait(self, names: Sequence[str], limits: HoldLimits) -> bool:
        """Waits until a hold could begin; returns whether it had to.

        Raises:
            ConflictError: that took too long.
        """
        ...

    def hold(
        self, names: Sequence[str], limits: HoldLimits, on_thawed: Callable[[float], None]
    ) -> AbstractAsyncContextManager[None]:
        """The volumes do not change while the context is open. ``on_thawed`` gets the seconds of a freeze, if any.

        Raises:
            SwarmdError: the hold could not begin, or did not last until the end of the context.
        """
        ...
