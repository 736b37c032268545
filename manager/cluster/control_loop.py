"""The control loop: reconciles the keys that committed changes touch, and proposes the decisions.

Events only trigger reconciliation. A controller says which keys a change touches, and each of them is reconciled from
the present state. So missed or duplicate events, refused proposals and a change of leader all lead to the same
result.
"""

import asyncio
import logging
import math
from collections.abc import Callable, Collection, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Generic, Never, Protocol, TypeVar

from common.aio.backoff import backoff_seconds
from common.errors import StaleVersionError, SwarmdError, TooLargeError
from common.system.clock import Clock
from common.system.process_limits import postponed_full_collections
from manager.cluster.work_queue import WorkQueue
from manager.store.changes import Change
from manager.store.decision import Decision, Deferred, NewId
from manager.store.kinds import KIND_OF, StoredObject
from manager.store.state import State
from manager.store.store import MAX_CHANGES_PER_ENTRY, Store
from manager.store.watch import Changed, Watch, WatchLaggedError
from manager.store.weights import WEIGHT_MAX, fitting

Key = TypeVar("Key", bound=Hashable)
TURN_SECONDS = 0.02
"""How long keys are reconciled before the event loop's other tasks run."""
KEYS_PER_TURN_MAX = 256
CHANGES_PER_TURN_MAX = 2000
"""The changes proposed in one turn; the key that reaches the limit is the last."""
WEIGHT_PER_TURN_MAX = 4 * WEIGHT_MAX
SLEEP_SECONDS_MAX = 10.0
"""The longest sleep: unlike scheduled times, it does not count a suspension of the host."""
IDLE_SECONDS_MIN = 0.01
"""The shortest pause before a decision without changes is repeated, so that a bug cannot use up a processor."""
BACKOFF_SECONDS = 0.05
BACKOFF_SECONDS_MAX = 10.0
log = logging.getLogger(__name__)


@dataclass(slots=True)
class Batch(Generic[Key]):
    """Changes proposed together, and the keys they were decided for."""

    keys: list[Key] = field(default_factory=list)
    changes: list[Change] = field(default_factory=list)
    weight: int = 0
    """From ``WEIGHT_MAX`` on it has one key, and is proposed as several entries."""


class Batches(Generic[Key]):
    """Packs the decisions of one turn into entries: small ones share an entry, one that fits is not split."""

    def __init__(self) -> None:
        self.full: list[Batch[Key]] = []
        self._open: Batch[Key] | None = None
        self.changes = self.weight = 0

    @property
    def is_full(self) -> bool:
        """Whether the turn has to end."""
        return self.changes >= CHANGES_PER_TURN_MAX or self.weight >= WEIGHT_PER_TURN_MAX

    def add(self, key: Key, changes: Sequence[Change], *, isolated: bool = False) -> None:
        """Adds the changes of one key; ``isolated`` ones share no entry with other keys, which could be refused."""
        self.changes += len(changes)
        is_alone = isolated or len(changes) > MAX_CHANGES_PER_ENTRY
        for start in range(0, len(changes), MAX_CHANGES_PER_ENTRY):
            part = list(changes[start : start + MAX_CHANGES_PER_ENTRY])
            # Weighing takes time, too: what follows a full turn is weighed when it is proposed.
            weight = fitting(part)[1] if self.weight < WEIGHT_PER_TURN_MAX else WEIGHT_MAX
            self.weight += weight
            if is_alone or weight >= WEIGHT_MAX:
                self.full.append(Batch([key], part, weight))
            else:
                self._share(key, part, weight)

    def _share(self, key: Key, changes: Sequence[Change], weight: int) -> None:
        batch = self._open
        if (
            batch is None
            or len(batch.changes) + len(changes) > MAX_CHANGES_PER_ENTRY
            or batch.weight + weight >= WEIGHT_MAX
        ):
            batch = self._open = Batch()
            self.full.append(batch)
        batch.keys.append(key)
        batch.changes.extend(changes)
        batch.weight += weight


class Loop(Protocol[Key]):
    """A controller: its keys, and the decision about one of them."""

    name: str
    settle_seconds: float
    """How long changes are collected before reconciling; 0: until the next turn of the event loop."""

    @property
    def kinds(self) -> Collection[type[StoredObject]]:
        """The classes of objects whose changes ``touched`` is called for."""
        ...

    def keys(self, state: State) -> Iterable[Key]:
        """All keys that may need reconciliation: called at the start and after missed changes."""
        ...

    def touched(self, state: State, changed: Changed) -> Iterable[Key]:
        """The keys that a change may affect. Called for every change of such an object, so it must be cheap."""
        ...

    def reconcile(self, state: State, key: Key, now: float, new_id: NewId) -> Decision | Deferred:
        """Decides about one key. Has no side effects outside of the controller."""
        ...


class Gate(Protocol):
    """Holds back changes that depend on more than the store (``success_gate``)."""

    def review(
        self,
        state: State,
        decision: Decision,
        now: float,
        waiter: Hashable,
        wake: Callable[[], None],
    ) -> Decision:
        """The decision to carry out. ``wake`` has the key reconciled again; ``waiter`` identifies it."""
        ...


async def run_together(
    loops: Iterable[Loop[Any]], store: Store, clock: Clock, new_id: NewId, gate: Gate | None = None
) -> Never:
    """Runs controllers while this manager leads. They share one watch: each of a commit's readers costs time."""
    runners = [_Runner(loop, store, clock, new_id, gate) for loop in loops]
    async with store.watch() as watch, asyncio.TaskGroup() as group:
        for runner in runners:
            group.create_task(runner.work())
        group.create_task(_listen(watch, store.state, runners, clock))
    raise AssertionError("they run until they are cancelled")


async def _listen(
    watch: Watch, state: State, runners: Sequence["_Runner[Any]"], clock: Clock
) -> Never:
    """Marks all keys, then those that committed changes touch."""
    by_kind: Mapping[type | None, Sequence[_Runner[Any]]] = {
        kind: [runner for runner in runners if kind in runner.kinds] for kind in KIND_OF
    }
    offset = state.time.offset_seconds
    await _mark_all(runners)
    while True:
        try:
            commits = await watch.take()
        except WatchLaggedError:
            log.warning("the control loops missed changes: reconciling all objects")
            await _mark_all(runners)
            continue
        if offset != state.time.offset_seconds:  # schedules and certificates follow the calendar
            offset = state.time.offset_seconds
            for runner in runners:
                runner.mark_waiting()
        ends = clock.monotonic() + TURN_SECONDS
        for committed in commits:
            for changed in committed.changed:
                for runner in by_kind[type(changed.new or changed.old)]:
                    if committed.index > runner.seen and (keys := runner.touched(state, changed)):
                        runner.mark(keys)
            if clock.monotonic() >= ends:
                await asyncio.sleep(0)
                ends = clock.monotonic() + TURN_SECONDS


async def _mark_all(runners: Iterable["_Runner[Any]"]) -> None:
    for runner in runners:
        runner.mark_all()
        await asyncio.sleep(0)


class _Runner(Generic[Key]):
    def __init__(
        self, loop: Loop[Key], store: Store, clock: Clock, new_id: NewId, gate: Gate | None
    ) -> None:
        self._gate = gate
        self._loop, self._store, self._clock, self._new_id = loop, store, clock, new_id
        self.kinds, self.touched = loop.kinds, loop.touched
        self._queue: WorkQueue[Key] = WorkQueue()
        self._wakeup = asyncio.Event()
        self._isolated: set[Key] = set()
        """Keys whose last proposal was refused: the next one shares its entry with no other key."""
        self._failures: dict[Key, int] = {}
        self.seen = 0
        """The commits up to this index were in the state when all keys were marked."""

    def mark_all(self) -> None:
        """Marks all keys as dirty."""
        self.seen = self._store.state.index
        self.mark(self._loop.keys(self._store.state))

    def mark_waiting(self) -> None:
        """Marks the keys that wait for a time. Unlike ``mark_all``, it leaves the loop what it has measured."""
        self._queue.mark_due(math.inf)
        self._wakeup.set()

    def mark(self, keys: Iterable[Key]) -> None:
        """Marks these keys as dirty."""
        self._queue.mark(keys)
        self._wakeup.set()

    async def work(self) -> Never:
        """Reconciles dirty keys in turns."""
        while True:
            await self._until_dirty()
            if self._loop.settle_seconds:
                await self._clock.sleep(self._loop.settle_seconds)
            batches = await self._turn()
            if batches.full:
                async with asyncio.TaskGroup() as group:
                    for batch in batches.full:
                        if batch.weight >= WEIGHT_MAX:
                            await self._propose(batch)
                            continue
                        group.create_task(self._propose(batch))
                        await asyncio.sleep(0)  # encodes one entry at a time between other tasks
            else:
                await asyncio.sleep(0)

    async def _until_dirty(self) -> None:
        while True:
            now = self._clock.now()
            self._queue.mark_due(now)
            if self._queue.has_dirty:
                return
            self._wakeup.clear()
            due = self._queue.next_at
            if due is None:
                await self._wakeup.wait()
                continue
            async with asyncio.TaskGroup() as group:
                alarm = group.create_task(self._ring_after(min(due - now, SLEEP_SECONDS_MAX)))
                await self._wakeup.wait()
                alarm.cancel()

    async def _ring_after(self, seconds: float) -> None:
        await self._clock.sleep(seconds)
        self._wakeup.set()

    async def _turn(self) -> Batches[Key]:
        batches: Batches[Key] = Batches()
        ends = self._clock.monotonic() + TURN_SECONDS
        for _ in range(KEYS_PER_TURN_MAX):
            if not self._queue.has_dirty or batches.is_full:
                break
            key = self._queue.pop()
            decision, was_deferred = await self._decide(key)
            if decision is not None:
                self._schedule(key, decision)
                batches.add(key, decision.changes, isolated=key in self._isolated)
            self._isolated.discard(key)
            # Meanwhile a key of this turn may be dirty again: its changes must be committed before its next decision.
            if was_deferred or self._clock.monotonic() >= ends:
                break
        return batches

    async def _decide(self, key: Key) -> tuple[Decision | None, bool]:
        """The decision, or None after an error; and whether other tasks ran meanwhile."""
        is_deferred = False
        try:
            decision = self._loop.reconcile(self._store.state, key, self._clock.now(), self._new_id)
            if isinstance(decision, Deferred):
                is_deferred = True
                with postponed_full_collections():
                    decision = decision.then(await asyncio.to_thread(decision.decide))
            if self._gate is not None and decision.changes:
                state, now, wake = self._store.state, self._clock.now(), partial(self.mark, (key,))
                decision = self._gate.review(state, decision, now, (self, key), wake)
        except Exception:  # an error for one key must not stop the others
            log.exception("%s failed to reconcile %s", self._loop.name, key)
            self._back_off(key)
            return None, is_deferred
        return decision, is_deferred

    def _schedule(self, key: Key, decision: Decision) -> None:
        at = decision.look_again_at
        if not decision.changes:
            self._failures.pop(key, None)
            at = None if at is None else max(at, self._clock.now() + IDLE_SECONDS_MIN)
        self._queue.schedule(key, at)

    async def _propose(self, batch: Batch[Key]) -> None:
        try:
            changes = batch.changes
            while changes:
                count = fitting(changes)[0] if batch.weight >= WEIGHT_MAX else len(changes)
                await self._propose_in_parts(changes[:count], may_split=len(batch.keys) == 1)
                changes = changes[count:]
        except StaleVersionError:
            self._isolated.update(batch.keys)
            self._queue.mark(batch.keys)
        except SwarmdError as error:
            log.warning("%s will retry: %s", self._loop.name, error)
            for key in batch.keys:
                self._back_off(key)
            self._isolated.update(batch.keys)
        else:
            for key in batch.keys:
                self._failures.pop(key, None)

    async def _propose_in_parts(self, changes: Sequence[Change], *, may_split: bool) -> None:
        """Halves the changes of one key until they fit into entries: a retry would be refused again."""
        try:
            await self._store.propose(changes)
        except TooLargeError:
            if not may_split or len(changes) == 1:
                raise
            middle = len(changes) // 2
            for part in (changes[:middle], changes[middle:]):
                await asyncio.sleep(0)
                await self._propose_in_parts(part, may_split=True)

    def _back_off(self, key: Key) -> None:
        """Retries the key after an exponential backoff."""
        failures = self._failures.get(key, 0)
        self._failures[key] = failures + 1
        pause = backoff_seconds(BACKOFF_SECONDS, BACKOFF_SECONDS_MAX, failures)
        self._queue.schedule(key, self._clock.now() + pause)
