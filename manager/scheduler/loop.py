"""The scheduler's loop: observes committed changes and proposes assignments."""

import asyncio
import logging
from collections.abc import Collection, Iterator, Sequence
from typing import Never

from common.aio.isolated_task import run_isolated
from common.errors import ConflictError, NotFoundError, UnavailableError
from common.model.node import Node
from common.model.task import Task
from common.system.clock import Clock
from manager.scheduler.scheduler import Decision, Scheduler
from manager.scheduler.volume_tasks import VOLUME_KINDS
from manager.store.changes import Change, ExplainTask
from manager.store.state import State
from manager.store.store import MAX_CHANGES_PER_ENTRY, Store
from manager.store.watch import Committed, Watch
from manager.volumes.locks import LOCK_KINDS

SLICE_SECONDS = 0.01
"""How long the scheduler runs before the event loop's other tasks.

A timer of another task may need three slices to fire.
"""
SLICE_DECISIONS = 400
"""Decisions per proposal."""
LOADED_AT_ONCE = 200
"""Objects processed between two checks of the time, at the start."""
RETRY_SECONDS = 0.5
"""The pause after the store was unavailable."""
REFUSED_SECONDS = 0.05
"""The pause after the claims of a task were refused twice in a row."""

log = logging.getLogger(__name__)


async def run_scheduler(store: Store, clock: Clock) -> Never:
    """Schedules tasks while this manager leads."""
    while True:
        try:
            await run_isolated(_follow(store, clock))
        except* UnavailableError as errors:
            log.warning("restarting the scheduler: %s", errors.exceptions[0])
        await clock.sleep(RETRY_SECONDS)


async def _follow(store: Store, clock: Clock) -> Never:
    """Runs one scheduler from its first load of the state until the watch or the store fails."""
    scheduler, turn = Scheduler(store.state), _Turn(clock)
    async with store.watch(Node, Task, *VOLUME_KINDS, *LOCK_KINDS) as watch:
        seen = await _load_all(scheduler, store.state, turn)
        refused: set[str] = set()
        while True:
            for committed in await _next_commits(watch, scheduler, clock):
                if committed.index > seen:
                    for changed in committed.changed:
                        scheduler.observe(changed.old, changed.new)
                await turn.yield_when_over()
            decisions = _decisions(scheduler, clock, turn)
            again, refused = refused, await _propose_decisions(store, scheduler, decisions, refused)
            if again & refused:
                await clock.sleep(REFUSED_SECONDS)
            await _propose_explanations(store, scheduler.next_explanations(clock.now()))
            await turn.yield_when_over()


class _Turn:
    """Yields to other tasks of the event loop after ``SLICE_SECONDS``."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._ends = clock.monotonic() + SLICE_SECONDS

    @property
    def is_over(self) -> bool:
        return self._clock.monotonic() >= self._ends

    async def yield_when_over(self) -> None:
        if self.is_over:
            await asyncio.sleep(0)
            self._ends = self._clock.monotonic() + SLICE_SECONDS


async def _load_all(scheduler: Scheduler, state: State, turn: _Turn) -> int:
    """Loads all nodes, then all tasks; commits in between wait in the watch."""
    index = state.index
    objects: list[Node | Task] = [*state.nodes.values(), *state.tasks.values()]
    for start in range(0, len(objects), LOADED_AT_ONCE):
        for item in objects[start : start + LOADED_AT_ONCE]:
            scheduler.observe(None, item)
        await turn.yield_when_over()
    return index


async def _next_commits(watch: Watch, scheduler: Scheduler, clock: Clock) -> Sequence[Committed]:
    """The commits since the last call; without work it waits for one, or until explanations are outdated."""
    if scheduler.has_work:
        return watch.waiting()
    look_again_at = scheduler.look_again_at()
    if look_again_at is None:
        commits = await watch.take()
        while all(scheduler.ignores(one.new or one.old) for its in commits for one in its.changed):
            commits = await watch.take()
        return commits
    async with asyncio.TaskGroup() as group:
        taking = group.create_task(watch.take())
        sleeping = group.create_task(clock.sleep(look_again_at - clock.now()))
        await asyncio.wait((taking, sleeping), return_when=asyncio.FIRST_COMPLETED)
        taking.cancel()
        sleeping.cancel()
    return [] if taking.cancelled() else taking.result()


def _decisions(scheduler: Scheduler, clock: Clock, turn: _Turn) -> list[Decision]:
    """As many decisions as fit into this slice."""
    made: list[Decision] = []
    while len(made) < SLICE_DECISIONS:
        made.extend(scheduler.next_decisions(clock.now()))
        if turn.is_over or not scheduler.is_deciding or scheduler.awaits_commit:
            break
    return made


async def _propose_decisions(
    store: Store, scheduler: Scheduler, decisions: Sequence[Decision], isolated: Collection[str]
) -> set[str]:
    """Proposes entries concurrently; the decisions of a refused entry are reverted.

    Returns the refused tasks that had claims. As ``isolated`` they get entries of their own, and hold up no other task.
    """
    refused: set[str] = set()

    async def propose(entry: Sequence[Decision]) -> None:
        changes: list[Change] = [decision.change for decision in entry]
        changes += [claim for decision in entry for claim in decision.claims]
        try:
            await store.propose(changes)
        except (ConflictError, NotFoundError) as refusal:
            log.debug("rescheduling %d assignments: %s", len(entry), refusal)
            for decision in entry:
                scheduler.refused(decision, store.state.tasks.get(decision.task.id))
            refused.update(decision.task.id for decision in entry if decision.claims)

    async with asyncio.TaskGroup() as group:
        for entry in _entries([one for one in decisions if one.task.id not in isolated]):
            group.create_task(propose(entry))
        for decision in decisions if isolated else ():
            if decision.task.id in isolated:
                group.create_task(propose((decision,)))
    return refused


def _entries(decisions: Sequence[Decision]) -> Iterator[Sequence[Decision]]:
    """Splits decisions into entries; an assignment stays with its claims."""
    start = changes = 0
    for end, decision in enumerate(decisions):
        size = 1 + len(decision.claims) if decision.claims else 1
        if changes + size > MAX_CHANGES_PER_ENTRY:
            yield decisions[start:end]
            start, changes = end, 0
        changes += size
    if changes:
        yield decisions[start:]


async def _propose_explanations(store: Store, changes: Sequence[ExplainTask]) -> None:
    """Proposes explanations of unchanged tasks; after a refusal the next refresh repeats them."""
    tasks = store.state.tasks
    current = [
        change
        for change in changes
        if (task := tasks.get(change.task_id)) is not None and task.version == change.basis
    ]
    try:
        await store.propose(current)
    except (ConflictError, NotFoundError) as refusal:
        log.debug("postponing the status update of %d pending tasks: %s", len(current), refusal)
