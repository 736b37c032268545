"""A discrete-event simulation of a leader: its control loops and its scheduler, on a private state, in virtual time.

Work is done by generators that yield after each small step, so that a caller can share the event loop.
"""

import math
from collections.abc import Container, Hashable, Iterable, Iterator, Sequence
from itertools import count
from typing import Any, Final

from common.errors import SwarmdError
from common.ids import id_from_number
from common.model.task import TaskState
from manager.cluster.control_loop import IDLE_SECONDS_MIN, Loop
from manager.cluster.work_queue import WorkQueue
from manager.scheduler.scheduler import Scheduler
from manager.status.problems.drill.state_copy import StateCopy
from manager.store.apply import effects
from manager.store.changes import Change, Entry
from manager.store.decision import Decision, Deferred, soonest
from manager.store.kinds import KIND_OF
from manager.store.watch import Changed

RETRY_SECONDS: Final = 1.0
"""The pause after the store has refused a decision."""
Work = tuple[str, Hashable]
"""The name of a loop, and one of its keys."""


class VirtualClock:
    """A ``Clock`` that only the simulation advances."""

    def __init__(self, now: float) -> None:
        self.at = now

    def now(self) -> float:
        """The virtual time."""
        return self.at

    def monotonic(self) -> float:
        """The same: this clock is never set back."""
        return self.at

    async def sleep(self, seconds: float) -> None:
        """Passes at once."""
        self.at += seconds


class Simulation:
    """One run. ``undo`` restores the state, which is cheaper than another copy."""

    def __init__(self, copy: StateCopy, clock: VirtualClock) -> None:
        self._copy, self.state, self.clock = copy, copy.state, clock
        self.log: list[Changed] = []
        """Every change so far."""
        self._ids = map(id_from_number, count(1))
        self._queues: list[tuple[Loop[Any], WorkQueue[Any]]] = []
        self._by_kind: dict[type, list[tuple[Loop[Any], WorkQueue[Any]]]] = {}
        self._scheduler = Scheduler(self.state, copy.cluster)

    def start(self, loops: Sequence[Loop[Any]], at_rest: Container[Work] = ()) -> Iterator[None]:
        """Begins a leader epoch. Keys that are ``at_rest`` are reconciled only once a change touches them."""
        for loop, keys in map(self._copy.started, loops):
            queue: WorkQueue[Any] = WorkQueue()
            queue.mark(key for key in keys if (loop.name, key) not in at_rest)
            self._queues.append((loop, queue))
            yield
        self._by_kind = {
            kind: [one for one in self._queues if kind in one[0].kinds] for kind in KIND_OF
        }
        for task in self.state.tasks.values():  # the cluster has the load of the others
            if task.status.state is TaskState.PENDING or task.replacement is not None:
                self._scheduler.observe(task, task)
        yield

    def decide(self, loop: Loop[Any], key: Hashable) -> Decision:
        """The decision of a loop now; it is not applied."""
        decision = loop.reconcile(self.state, key, self.clock.at, self._ids.__next__)
        return decision.then(decision.decide()) if isinstance(decision, Deferred) else decision

    def commit(self, changes: Iterable[Change]) -> None:
        """Applies an entry as the store does, and notifies the loops.

        Raises:
            SwarmdError: the store refuses it.
        """
        state, now = self.state, self.clock.at
        found = effects(state, Entry(at=now, changes=tuple(changes)), state.index + 1)
        state.put(state.index + 1, found)
        self.log += found
        for changed in found:
            for loop, queue in self._by_kind.get(type(changed.new or changed.old), ()):
                queue.mark(loop.touched(state, changed))
            self._scheduler.observe(changed.old, changed.new)

    def settle(self) -> Iterator[None]:
        """Does everything that is due now. Loops that contradict each other never end: the caller counts the steps."""
        for _, queue in self._queues:
            queue.mark_due(self.clock.at)
        while True:
            while busy := [one for one in self._queues if one[1].has_dirty]:
                for loop, queue in busy:
                    keys = []
                    while queue.has_dirty:
                        keys.append(queue.pop())
                    for key in keys:
                        self._reconcile(loop, queue, key)
                        yield
            logged = len(self.log)
            yield from self._schedule()
            if logged == len(self.log):
                return

    @property
    def next_at(self) -> float:
        """When something is due next; infinity if nothing is."""
        own = self._scheduler.look_again_at()
        due = soonest(own, *(queue.next_at for _, queue in self._queues))
        return math.inf if due is None else max(due, self.clock.at + IDLE_SECONDS_MIN)

    def undo(self) -> Iterator[None]:
        """Restores the state. The simulation must not be used afterwards."""
        self._scheduler.close()
        yield from self._copy.undo(self.log)

    def _reconcile(self, loop: Loop[Any], queue: WorkQueue[Any], key: Hashable) -> None:
        decision = self.decide(loop, key)
        queue.schedule(key, decision.look_again_at)
        if decision.changes and not self._accepts(decision.changes):
            queue.schedule(key, self.clock.at + RETRY_SECONDS)

    def _schedule(self) -> Iterator[None]:
        scheduler, now = self._scheduler, self.clock.at
        while True:
            for one in scheduler.next_decisions(now):
                if not self._accepts((one.change, *one.claims)):
                    scheduler.refused(one, self.state.tasks.get(one.task.id))
            if not scheduler.is_deciding:
                for change in scheduler.next_explanations(now):
                    self._accepts((change,))
            yield
            if not scheduler.has_work:
                return

    def _accepts(self, changes: Iterable[Change]) -> bool:
        """A refusal is no failure: as on a leader, the decision is made again."""
        try:
            self.commit(changes)
        except SwarmdError:
            return False
        return True
