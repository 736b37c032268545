"""The state machine behind the log: applies entries to the state and notifies watchers."""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass

from common.encoding.codec import decode, encode
from common.error_codes import received_code
from common.errors import (
    ConflictError,
    InvalidInputError,
    NotFoundError,
    NotLeaderError,
    StaleVersionError,
    SwarmdError,
)
from manager.raft.log import REQUESTS_REMEMBERED
from manager.store.apply import effects
from manager.store.changes import Entry
from manager.store.snapshot import Copies, pack_snapshot, unpack_snapshot
from manager.store.state import State
from manager.store.watch import Committed, Watchers

ACCEPTED = b""
"""The answer to an applied entry."""


class ReignOverError(NotLeaderError):
    """The proposal was decided by a manager that no longer leads."""


REFUSALS: dict[str, type[SwarmdError]] = {
    kind.__name__: kind
    for kind in (
        StaleVersionError,
        ConflictError,
        NotFoundError,
        InvalidInputError,
        ReignOverError,
    )
}
"""The errors with which an entry can be refused. Snapshots store the names of these classes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Refusal:
    """The answer to a refused entry."""

    kind: str
    message: str
    hint: str | None = None


class Replica:
    """One manager's replica of the state."""

    def __init__(self) -> None:
        self.state = State()
        self.watchers = Watchers()
        self._own: dict[bytes, Entry] = {}
        self._answered: dict[bytes, bytes] = {}
        self._oldest: deque[bytes] = deque()
        """Remembered requests in their order: the first item of a dict would have to be searched for."""

    def expect(self, request_id: bytes, entry: Entry) -> None:
        """Keeps an entry proposed here, so that it need not be decoded when it is applied."""
        self._own[request_id] = entry

    def forget(self, request_id: bytes) -> None:
        """Drops an entry proposed here."""
        self._own.pop(request_id, None)

    def apply(self, index: int, request_id: bytes, data: bytes) -> bytes:
        """Applies a committed entry completely, or returns the reason for its refusal.

        A repeated proposal is not applied again: it gets the first answer.
        """
        entry = self._own.pop(request_id, None)
        answer = self._answered.get(request_id)
        if answer is None:
            answer = self._answer(index, entry or decode(Entry, data))
            self._remember(request_id, answer)
        self.state.index = index
        return answer

    def snapshot(self) -> Iterator[bytes]:
        """The whole state in parts. Call it in the event loop; iterate in a thread."""
        copies = Copies(
            index=self.state.index,
            epoch=self.state.epoch,
            objects=self.state.objects(),
            requests=[*self._oldest],
            answers=[*self._answered.values()],
        )
        return pack_snapshot(copies)

    def restore(self, parts: Iterable[bytes]) -> Callable[[], None]:
        """Restores a snapshot, in a thread. The returned function, called in the event loop, activates the state.

        Watchers then have to read the whole state again.

        Raises:
            SnapshotUnreadableError: it is damaged, or of another version.
        """
        contents = unpack_snapshot(parts)
        oldest = deque(contents.answered)

        def become() -> None:
            self.state.become(contents.state)
            self._answered, self._oldest = contents.answered, oldest
            self.watchers.miss()

        return become

    def _remember(self, request_id: bytes, answer: bytes) -> None:
        self._answered[request_id] = answer
        self._oldest.append(request_id)
        if len(self._oldest) > REQUESTS_REMEMBERED:
            del self._answered[self._oldest.popleft()]

    def _answer(self, index: int, entry: Entry) -> bytes:
        try:
            if entry.epoch not in (0, self.state.epoch):
                raise ReignOverError("another manager has become the leader")
            changed = effects(self.state, entry, index)
        except tuple(REFUSALS.values()) as refused:
            return encode(
                Refusal(kind=type(refused).__name__, message=refused.message, hint=refused.hint)
            )
        self.state.put(index, changed)
        if entry.begins_epoch:
            self.state.epoch = index
        if changed:
            self.watchers.notify(Committed(index, entry.at, changed))
        return ACCEPTED


def raise_if_refused(answer: bytes) -> None:
    """Raises what an answer of ``Replica.apply`` says, when it says that the entry was refused."""
    if answer != ACCEPTED:
        refusal = decode(Refusal, answer)
        code = received_code(None, refusal.message)  # answers keep the format of release 0.2.0
        raise REFUSALS[refusal.kind](refusal.message, hint=refusal.hint, code=code)
