"""The store: read the state, propose changes, watch commits."""

import asyncio
import random  # noqa: TID251 - only named as a type
from collections.abc import Awaitable, Callable, Iterator, Sequence

from common.encoding.codec import encode
from common.errors import (
    ConflictError,
    NoLeaderError,
    OutcomeUnknownError,
    TooLargeError,
    UnavailableError,
)
from common.features import is_enabled
from common.system.clock import Clock
from manager.raft.log import REQUEST_ID_BYTES, Applied, Apply, Log, LogPausedError, check_size
from manager.store.changes import Change, Create, Entry, Update
from manager.store.kinds import KIND_OF, StoredObject
from manager.store.replica import Replica, raise_if_refused
from manager.store.state import State
from manager.store.watch import Watch

MAX_CHANGES_PER_ENTRY = 200
"""The most changes in one proposal; callers split longer lists."""
PROPOSE_AGAIN_SECONDS_MAX = 12.0
"""How long a proposal whose outcome is unknown is proposed again, so that its proposer learns what became of it.

More than twice a leader's time to answer (`manager.raft.forwarding`), so that an answer lost with a link is repeated.
"""
PROPOSE_AGAIN_PAUSE_SECONDS = 0.05
_SESSION_BYTES = 8


class Store:
    """The interface to this manager's replica and to the log that replicates it."""

    def __init__(
        self,
        replica: Replica,
        log: Log,
        clock: Clock,
        rng: random.Random,
        *,
        epoch: int = 0,
    ) -> None:
        self._replica, self._log, self._clock, self._rng = replica, log, clock, rng
        self.state: State = replica.state
        """The present state; read it without awaiting in between."""
        self._epoch = epoch
        self._session = rng.randbytes(_SESSION_BYTES)
        self._requests = 0
        self.until_clock_set: Callable[[], Awaitable[None]] | None = None
        """Awaited before a request reads the time, and before an entry gets it."""

    def now(self) -> float:
        """The time of an entry that is proposed now."""
        return self._clock.now()

    def watch(self, *kinds: type[StoredObject]) -> Watch:
        """Watches commits from the moment when the context is entered: those that change such objects, or all."""
        return Watch(self._replica.watchers, kinds)

    def snapshot(self) -> Iterator[bytes]:
        """The whole state in parts; iterate in a thread."""
        return self._replica.snapshot()

    async def up_to_date(self) -> None:
        """Returns once ``state`` holds everything that was committed anywhere before this call.

        Raises:
            NoLeaderError: too few managers are there to know.
        """
        await self._log.up_to_date()
        if self.until_clock_set:
            await self.until_clock_set()

    @property
    def is_current_epoch(self) -> bool:
        """Whether no later leader epoch has begun, by ``state``; always True for a store without an epoch."""
        return self._epoch in (0, self.state.epoch)

    async def begin_epoch(self) -> "Store":
        """Begins a leader epoch; gives a store for the leader's loops that is valid for this epoch only.

        What is proposed through it is refused (``ReignOverError``) once another manager has begun to lead: however
        late it arrives, by whatever way, it cannot meet what the new leader has decided meanwhile.

        Raises:
            NoLeaderError, OutcomeUnknownError: as ``propose``, but without retries: a manager that lost
                leadership meanwhile must not take it from the next leader.
        """
        entry = Entry(at=self._clock.now(), changes=(), begins_epoch=True)
        epoch = (await self._log.propose(encode(entry), self._next_request())).index
        return Store(self._replica, self._log, self._clock, self._rng, epoch=epoch)

    async def propose(self, changes: Sequence[Change], *, only_this_epoch: bool = False) -> int:
        """Commits the changes, all or none; returns the index once they are applied here, too.

        A follower forwards them to the leader. What a leader has decided ``only_this_epoch`` is refused once another
        manager leads: then ``state`` need not be brought ``up_to_date`` before.

        Raises:
            StaleVersionError: an object was changed since: look again, decide again.
            ReignOverError: the leader epoch is over.
            ConflictError: a name or id is taken, or the feature of a new object is not enabled.
            NotFoundError: an object is gone.
            TooLargeError: too many changes or bytes for one entry.
            NoLeaderError: there is no leader; nothing was changed.
            UnavailableError: nothing was changed: this manager is not running, or too much is under way.
            OutcomeUnknownError: a leader was lost meanwhile, and for long: the changes may or may not be applied.
        """
        if not changes:
            return self.state.index
        if len(changes) > MAX_CHANGES_PER_ENTRY:
            raise TooLargeError(
                f"{len(changes)} changes at once; at most {MAX_CHANGES_PER_ENTRY} are allowed"
            )
        self._check_kinds(changes)
        epoch = self._epoch or (self.state.epoch if only_this_epoch else 0)
        if self.until_clock_set:
            await self.until_clock_set()
        entry = Entry(at=self._clock.now(), changes=tuple(changes), epoch=epoch)
        return await self._propose(entry)

    def _check_kinds(self, changes: Sequence[Change]) -> None:
        """A manager stops at an entry that it cannot decode or apply, so none may reach the log.

        The state machine cannot check features: managers of release 0.2.0 would give another answer.
        """
        for change in changes:
            if type(change) is Create or type(change) is Update:
                kind = KIND_OF[type(change.object)]
                feature = kind.feature if type(change) is Create else None
                if feature and not is_enabled(self.state.cluster(), feature):
                    raise ConflictError(
                        f"table {kind.table} needs the feature {feature}, which this swarm has not enabled yet"
                    )

    async def _propose(self, entry: Entry) -> int:
        request_id = self._next_request()
        data = encode(entry)
        self._replica.expect(request_id, entry)
        try:
            applied = await self._applied(data, request_id)
        finally:
            self._replica.forget(request_id)
        raise_if_refused(applied.answer)
        return applied.index

    async def _applied(self, data: bytes, request_id: bytes) -> Applied:
        """Proposes, and repeats the same proposal while the outcome is unknown: it is applied at most once."""
        ends = self._clock.monotonic() + PROPOSE_AGAIN_SECONDS_MAX
        unknown: OutcomeUnknownError | None = None
        while True:
            try:
                return await self._log.propose(data, request_id)
            except OutcomeUnknownError as error:
                unknown = error
            except LogPausedError as error:  # waiting would not help
                if unknown is None:
                    raise
                message = f"{error.message}; the change may still be applied"
                raise OutcomeUnknownError(message, hint=error.hint) from error
            except NoLeaderError:
                if unknown is None:
                    raise
            except UnavailableError as error:
                if unknown is None:
                    raise
                raise unknown from error  # stopped, or the log has moved on too far to detect the repetition
            if self._clock.monotonic() >= ends:
                raise unknown
            await self._clock.sleep(PROPOSE_AGAIN_PAUSE_SECONDS)

    def _next_request(self) -> bytes:
        self._requests += 1
        return self._session + self._requests.to_bytes(REQUEST_ID_BYTES - _SESSION_BYTES, "big")


def memory_store(clock: Clock, rng: random.Random) -> Store:
    """A store without a disk, for tests, benchmarks and simulation."""
    replica = Replica()
    return Store(replica, MemoryLog(replica.apply), clock, rng)


class MemoryLog:
    """A log of one manager in memory, for tests, benchmarks and simulation."""

    def __init__(self, apply: Apply) -> None:
        self._apply = apply
        self._index = 0

    async def propose(self, entry: bytes, request_id: bytes) -> Applied:
        """Applies the entry at once."""
        check_size(entry)
        self._index += 1
        applied = Applied(self._index, self._apply(self._index, request_id, entry))
        await asyncio.sleep(0)  # lets watchers run before the next proposal
        return applied

    async def up_to_date(self) -> None:
        """Does nothing: everything is applied at once."""
