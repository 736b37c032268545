"""Writes the status updates of all sessions to the store, in batches."""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Final, Never, Protocol

from common.errors import ConflictError, NotFoundError, NotLeaderError, SwarmdError, TooLargeError
from manager.store.changes import Change
from manager.store.state import State
from manager.store.store import MAX_CHANGES_PER_ENTRY

ATTEMPTS_MAX: Final = 20
"""Retries of a batch after conflicting writes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StatusUpdate:
    """An update of one object: ``change`` computes it from the present state; None: nothing to write."""

    key: str
    """The id of the object; a batch holds one update for each."""
    change: Callable[[State], Change | None]


class WritableStore(Protocol):
    """The part of the store that the writer needs."""

    @property
    def state(self) -> State:
        """The state of the store."""
        ...

    async def propose(self, changes: Sequence[Change]) -> int:
        """Commits the changes, all or none."""
        ...


class _Write:
    """The updates of one ``write`` call, which returns after the last of them."""

    def __init__(self, left: int) -> None:
        self.left = left
        self.done: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def one_is_done(self) -> None:
        self.left -= 1
        if self.left == 0 and not self.done.done():
            self.done.set_result(None)

    def fail(self, error: SwarmdError) -> None:
        if not self.done.done():
            self.done.set_exception(error)


class StatusWriter:
    """Commits updates while it runs. A session waits for its own, so at most one report of each is queued."""

    def __init__(self, store: WritableStore) -> None:
        self._store = store
        self._waiting: deque[tuple[StatusUpdate, _Write]] = deque()
        self._filled = asyncio.Event()
        self._runs = False

    async def write(self, updates: Sequence[StatusUpdate]) -> None:
        """Returns once all of it is committed.

        Raises:
            NotLeaderError: this manager does not lead.
            SwarmdError: what the store refused it with.
        """
        if not self._runs:
            raise NotLeaderError("this manager is not the leader")
        if not updates:
            return
        write = _Write(len(updates))
        self._waiting.extend((update, write) for update in updates)
        self._filled.set()
        await write.done

    async def run(self) -> Never:
        """Commits batches until it is cancelled; then waiting callers fail."""
        self._runs = True
        batch: list[tuple[StatusUpdate, _Write]] = []
        try:
            while True:
                await self._filled.wait()
                batch = self._next_batch()
                await self._commit(batch)
                batch = []
        finally:
            self._runs = False
            for _, write in (*batch, *self._waiting):
                write.fail(NotLeaderError("this manager is no longer the leader"))
            self._waiting.clear()

    def _next_batch(self) -> list[tuple[StatusUpdate, _Write]]:
        batch: dict[str, tuple[StatusUpdate, _Write]] = {}
        while self._waiting and len(batch) < MAX_CHANGES_PER_ENTRY:
            if self._waiting[0][0].key in batch:
                break
            update, write = self._waiting.popleft()
            batch[update.key] = (update, write)
        if not self._waiting:
            self._filled.clear()
        return list(batch.values())

    async def _commit(self, batch: Sequence[tuple[StatusUpdate, _Write]]) -> None:
        try:
            await self._propose([update for update, _ in batch])
        except TooLargeError as error:
            if len(batch) == 1:
                batch[0][1].fail(error)
                return
            middle = len(batch) // 2
            await self._commit(batch[:middle])
            await self._commit(batch[middle:])
        except SwarmdError as error:
            for _, write in batch:
                write.fail(error)
        else:
            for _, write in batch:
                write.one_is_done()

    async def _propose(self, updates: Iterable[StatusUpdate]) -> None:
        updates = list(updates)
        for attempt in range(1, ATTEMPTS_MAX + 1):
            decided = (update.change(self._store.state) for update in updates)
            try:
                await self._store.propose([change for change in decided if change is not None])
            except (ConflictError, NotFoundError):  # stale: compute the changes again
                if attempt == ATTEMPTS_MAX:
                    raise
            else:
                return
