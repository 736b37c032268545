"""What a control loop decides: changes, and when to look again."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from manager.store.changes import Change

NewId = Callable[[], str]
"""Generates the id of a new object."""

NEVER = float("inf")
"""Never: only a change triggers the next decision."""
INLINE_TASKS_MAX = 2500
"""A decision about more tasks is ``Deferred``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Decision:
    """The changes to propose, and when to reconcile the same key again."""

    changes: tuple[Change, ...] = ()
    look_again_at: float | None = None
    """Seconds since the epoch; None: only a change triggers the next decision."""


@dataclass(frozen=True, slots=True)
class Deferred:
    """A decision that takes too long for the event loop: it is made in a thread, from a copy of the state."""

    decide: Callable[[], Decision]
    then: Callable[[Decision], Decision] = lambda decision: decision
    """Called in the event loop with the result."""


def soonest(*moments: float | None) -> float | None:
    """The earliest of several moments."""
    known = [moment for moment in moments if moment is not None]
    return min(known) if known else None


def merged(decisions: Iterable[Decision]) -> Decision:
    """The changes of all decisions in their order, and the earliest time to look again."""
    parts = list(decisions)
    return Decision(
        changes=tuple(change for part in parts for change in part.changes),
        look_again_at=soonest(*(part.look_again_at for part in parts)),
    )
