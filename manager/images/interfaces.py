"""The part of the store that image sharing needs."""

from collections.abc import Sequence
from typing import Protocol

from manager.store.changes import Change
from manager.store.state import State


class LeaderStore(Protocol):
    """The store of a leader epoch (``manager.store.store.Store``)."""

    @property
    def state(self) -> State:
        """The present state."""
        ...

    async def propose(self, changes: Sequence[Change]) -> int:
        """Commits the changes, all or none."""
        ...

    async def up_to_date(self) -> None:
        """Returns once ``state`` holds everything that was committed before this call."""
        ...
