"""Handles ``pause``, ``resume`` and ``limit`` requests, and removes cgroups of containers that have ended."""

from worker.kernel.cgroup.interface import Limits
from worker.runtime import wire
from worker.shim.errors import CONFLICT, NOT_FOUND, Refusal
from worker.shim.eventloop import EventLoop, after_ms

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

    from worker.kernel.cgroup.interface import Cgroups
    from worker.shim.connections import Request, Verb


class Pause:
    """Handlers of these requests. They keep no state: the kernel does."""

    def __init__(self, cgroups: "Cgroups", check_running: "Callable[[str], object]") -> None:
        self._cgroups = cgroups
        self._check_running = check_running
        """Raises a refusal for a container that does not run."""

    def verbs(self) -> "dict[str, Verb]":
        """The handlers by verb."""
        return {wire.PAUSE: self._pause, wire.RESUME: self._resume, wire.LIMIT: self._limit}

    def _pause(self, request: "Request", container_id: "Any") -> None:  # noqa: ANN401 - from the wire
        """Freezes the cgroup; answers whether all processes are frozen: the client repeats the request until then."""
        self._check_running(container_id)
        request.answer(self._cgroups.freeze(container_id))

    def _resume(self, request: "Request", container_id: "Any") -> None:  # noqa: ANN401
        self._check_running(container_id)
        self._cgroups.thaw(container_id)
        request.answer()

    def _limit(self, request: "Request", arguments: "Any") -> None:  # noqa: ANN401
        container_id, limits = arguments
        self._check_running(container_id)
        try:
            self._cgroups.update(container_id, Limits(limits))
        except FileNotFoundError as error:
            if self._cgroups.processes(container_id):
                raise
            raise Refusal(NOT_FOUND, f"container {container_id} is not running") from error
        request.answer()

    def check_moving(self, container_id: str) -> None:
        """Refuses an exec in a paused container, where it could not start.

        Raises:
            Refusal: the container is paused.
        """
        if self._cgroups.is_frozen(container_id):
            words = f"container {container_id} is paused, unpause the container before exec"
            raise Refusal(CONFLICT, words)


LEFTOVER_TRIES_MAX = 500
_AGAIN_MS = 20


class StaleCgroups:
    """Cgroups that are still busy: removal is tried again later."""

    def __init__(self, cgroups: "Cgroups", loop: EventLoop, log: "Callable[[str], None]") -> None:
        self._cgroups = cgroups
        self._loop = loop
        self._log = log
        self._tries: dict[str, int] = {}

    def remove(self, container_id: str) -> bool:
        """Removes a container's cgroup, now or after a retry."""
        if self._cgroups.remove(container_id):
            self._tries.pop(container_id, None)
            return True
        tries = self._tries.get(container_id, 0) + 1
        self._tries[container_id] = tries
        if tries > LEFTOVER_TRIES_MAX:
            self._log(f"the control group of {container_id} is still busy; cleanup will be retried")
            del self._tries[container_id]
        self._loop.call_at("leftovers", after_ms(_AGAIN_MS), self.remove_all)
        return False

    def remove_all(self) -> None:
        """Tries to remove all stale cgroups."""
        for container_id in list(self._tries):
            self.remove(container_id)

    def forget(self, container_id: str) -> None:
        """Cancels the removal: the container starts again, in a cgroup of the same name."""
        self._tries.pop(container_id, None)
