"""Waits for a container's exit or removal (``docker wait``)."""

import asyncio
from dataclasses import dataclass
from enum import StrEnum

from common.errors import UnavailableError
from worker.containers.record import Container, ContainerState

WAITS_MAX = 1024
"""Of one container at a time."""
_ENDED = (ContainerState.CREATED, ContainerState.EXITED, ContainerState.DEAD)


class WaitCondition(StrEnum):
    """The condition to wait for (Engine API ``condition``)."""

    NOT_RUNNING = "not-running"
    NEXT_EXIT = "next-exit"
    REMOVED = "removed"


@dataclass(frozen=True, slots=True, kw_only=True)
class Ended:
    """Result of a wait."""

    exit_code: int
    error: str = ""
    """Why it could not be started, or not be removed in full."""


class Waits:
    """Pending waits of one container."""

    def __init__(self) -> None:
        self._for_end: set[asyncio.Future[Ended]] = set()
        self._for_removal: set[asyncio.Future[Ended]] = set()
        self._for_run: set[asyncio.Future[bool]] = set()

    def wait(self, container: Container, condition: WaitCondition) -> asyncio.Future[Ended]:
        """Returns a future; an exit after this call is never missed.

        Raises:
            UnavailableError: too many wait already.
        """
        future: asyncio.Future[Ended] = asyncio.get_running_loop().create_future()
        if condition is WaitCondition.NOT_RUNNING and container.state in _ENDED:
            future.set_result(_ended(container))
            return future
        if len(self._for_end) + len(self._for_removal) >= WAITS_MAX:
            raise UnavailableError(f"too many waits on this container (maximum {WAITS_MAX})")
        waiting = self._for_removal if condition is WaitCondition.REMOVED else self._for_end
        waiting.add(future)
        future.add_done_callback(waiting.discard)
        return future

    def run(self) -> asyncio.Future[bool]:
        """A future for the current or next run: True after its exit, False if it does not take place."""
        future: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self._for_run.add(future)
        future.add_done_callback(self._for_run.discard)
        return future

    def end(self, container: Container) -> None:
        """Resolves waits for the exit."""
        _answer(self._for_end, container)
        self._resolve_run(has_run=True)

    def start_failed(self) -> None:
        """Resolves waits for the run; waits for an exit stay pending."""
        self._resolve_run(has_run=False)

    def _resolve_run(self, *, has_run: bool) -> None:
        for future in list(self._for_run):
            if not future.done():
                future.set_result(has_run)

    def gone(self, container: Container) -> None:
        """Resolves all waits: the container was removed."""
        _answer(self._for_end, container)
        _answer(self._for_removal, container)
        self._resolve_run(has_run=False)


def _ended(container: Container) -> Ended:
    return Ended(exit_code=container.exit_code, error=container.error)


def _answer(waiting: set[asyncio.Future[Ended]], container: Container) -> None:
    for future in list(waiting):
        if not future.done():
            future.set_result(_ended(container))
