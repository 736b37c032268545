"""Runs one task for each piece of assigned work, such as a move, until the assignment is withdrawn."""

import asyncio
from collections.abc import Callable, Mapping
from itertools import islice
from typing import Generic, Never, Protocol, TypeVar

from common.aio.broadcast import Broadcast
from common.protocol.volume_messages import MOVE_REPORTS_MAX

A = TypeVar("A")


class Attempt(Protocol[A]):
    """The work on one assignment."""

    assigned: A

    async def run(self) -> None:
        """Does the work; it records errors instead of raising them."""
        ...


W = TypeVar("W", bound=Attempt)  # type: ignore[type-arg]  # a bound cannot be generic


class Attempts(Generic[A, W]):
    """The attempts of one kind by id. A finished one is kept, so that each session can report its outcome."""

    def __init__(self, begin: Callable[[A], W]) -> None:
        self._begin = begin
        self._assigned: Mapping[str, A] = {}
        self.by_id: dict[str, W] = {}

    def assign(self, assigned: Mapping[str, A]) -> None:
        """Replaces the assignments; notify the broadcast of ``run`` afterwards."""
        self._assigned = assigned
        for key, attempt in self.by_id.items():
            attempt.assigned = assigned.get(key, attempt.assigned)

    def active(self) -> dict[str, W]:
        """The attempts that are still assigned, as many as a report can hold."""
        found = (item for item in self.by_id.items() if item[0] in self._assigned)
        return dict(islice(found, MOVE_REPORTS_MAX))

    async def run(self, changed: Broadcast) -> Never:
        """Follows the assignments until cancelled. A withdrawn attempt has ended before another begins."""
        tasks: dict[str, asyncio.Task[None]] = {}
        try:
            async with asyncio.TaskGroup() as group:
                while True:
                    await changed.until(lambda: tasks.keys() != self._assigned.keys())
                    if ended := tasks.keys() - self._assigned.keys():
                        for key in ended:
                            del self.by_id[key]
                            tasks[key].cancel()
                        await asyncio.wait([tasks.pop(key) for key in ended])
                        continue
                    for key in self._assigned.keys() - tasks.keys():
                        self.by_id[key] = self._begin(self._assigned[key])
                        tasks[key] = group.create_task(self.by_id[key].run())
                    changed.notify()
        finally:
            self._assigned = {}
            self.by_id.clear()
        raise AssertionError("unreachable: runs until cancelled")
